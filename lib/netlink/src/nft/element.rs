//! Elements of sets and maps.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use netlink_packet_core::{
    DecodeError, DefaultNla, NLA_F_NESTED, NlaBuffer, NlasIterator, Parseable,
};
use netlink_packet_netfilter::nftables::{
    DataAttribute, ListAttribute, SetElementAttribute, SetElementFlags, SetElementList, Verdict,
    VerdictAttribute,
};

use super::message::{
    Attributes, GET_ELEMENT, Table, attribute, body, comment, find_user_data, message, read_comment,
};
use super::rule::find;
use super::set::Key;
use crate::error::{Error, Result};
use crate::request::emit;
use crate::socket::Socket;

/// `NFTA_SET_ELEM_LIST_ELEMENTS`.
const ELEMENTS: u16 = 3;
/// The type of a note in an element's user data. libnftnl does not define it, so `nft` ignores it.
const NOTE: u8 = 0x80;
/// What remains of `NFT_USERDATA_MAXLEN` beside the longest comment.
const MAX_NOTE: u8 = 120;

/// An element of a set or map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Element {
    /// Key.
    pub key: Key,
    /// Value in a map; `None` in a set.
    pub value: Option<Value>,
    /// Comment of at most 127 bytes, the limit of the `nft` program.
    pub comment: Option<String>,
}

/// The value of a map element.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Jump to a chain.
    Jump(String),
    /// Destination address for NAT.
    Address(IpAddr),
    /// Destination address and port for NAT.
    AddressPort(IpAddr, u16),
    /// The packets that the `counter` of an element of a dynamic set has counted. Only the kernel sets it.
    Packets(u64),
}

impl From<Key> for Element {
    /// An element without value and comment: for a set, or to delete an element of a map.
    fn from(key: Key) -> Self {
        Self {
            key,
            value: None,
            comment: None,
        }
    }
}

/// The attributes for encoded elements.
pub(super) fn attributes(table: Table, set: &str, elements: &[Vec<u8>]) -> Vec<SetElementList> {
    vec![
        SetElementList::Table(table.name.to_owned()),
        SetElementList::Set(set.to_owned()),
        SetElementList::Other(DefaultNla::new(ELEMENTS | NLA_F_NESTED, elements.concat())),
    ]
}

/// Encodes the elements of a set of networks: the first address of each network, and the first one behind it.
pub(super) fn intervals(networks: &[IpNetwork]) -> Vec<Vec<u8>> {
    let elements = networks.iter().flat_map(|network| {
        let start = Some((Key::from(network.network()), SetElementFlags::empty()));
        let behind = address_behind(*network);
        let end = behind.map(|address| (address.into(), SetElementFlags::IntervalEnd));
        start.into_iter().chain(end)
    });
    elements
        .map(|(Key(key), flags)| {
            let attributes = vec![
                SetElementAttribute::Key(DataAttribute::Value(key)),
                SetElementAttribute::Flags(flags),
            ];
            emit(&ListAttribute::Element(attributes))
        })
        .collect()
}

/// `None` if the network ends with the last address of its family.
fn address_behind(network: IpNetwork) -> Option<IpAddr> {
    match network.broadcast() {
        IpAddr::V4(last) => u32::from(last)
            .checked_add(1)
            .map(|next| Ipv4Addr::from(next).into()),
        IpAddr::V6(last) => u128::from(last)
            .checked_add(1)
            .map(|next| Ipv6Addr::from(next).into()),
    }
}

pub(super) fn encode(element: &Element) -> Vec<u8> {
    encode_with_note(element, None)
}

/// Encodes each nesting level once. The packet crate computes the lengths of all inner attributes again at each level.
pub(super) fn encode_with_note(element: &Element, note: Option<&[u8]>) -> Vec<u8> {
    let mut attributes = vec![SetElementAttribute::Key(DataAttribute::Value(
        element.key.0.clone(),
    ))];
    let value = element.value.as_ref().and_then(|value| match value {
        Value::Jump(chain) => Some(DataAttribute::Verdict(vec![
            VerdictAttribute::Code(Verdict::Jump),
            VerdictAttribute::Chain(chain.clone()),
        ])),
        Value::Address(address) => Some(DataAttribute::Value(Key::from(*address).0)),
        Value::AddressPort(address, port) => {
            let mut bytes = Key::from(*address).0;
            bytes.extend(port.to_be_bytes());
            bytes.extend([0, 0]);
            Some(DataAttribute::Value(bytes))
        }
        Value::Packets(_) => None,
    });
    attributes.extend(value.map(SetElementAttribute::Data));
    let mut user_data = element.comment.as_deref().map(comment);
    if let Some(note) = note
        && let Ok(length @ ..=MAX_NOTE) = u8::try_from(note.len())
    {
        let bytes = user_data.get_or_insert_default();
        bytes.extend([NOTE, length]);
        bytes.extend(note);
    }
    attributes.extend(user_data.map(SetElementAttribute::UserData));
    emit(&ListAttribute::Element(attributes))
}

pub(super) fn get(
    socket: &mut Socket,
    table: Table,
    set: &str,
    key: &Key,
) -> Result<Option<Element>> {
    let found = get_with(socket, table, set, key, parse)?;
    Ok(found.and_then(|elements| elements.into_iter().next()))
}

pub(super) fn comment_and_note(
    socket: &mut Socket,
    table: Table,
    set: &str,
    key: &Key,
) -> Result<Option<(String, Vec<u8>)>> {
    /// `NFTA_LIST_ELEM`, and in it `NFTA_SET_ELEM_USERDATA`.
    const ELEMENT: u16 = 1;
    const USER_DATA: u16 = 6;
    let user_data = get_with(socket, table, set, key, |payload| {
        let element = find(&find(body(payload), ELEMENTS), ELEMENT);
        Ok(find(&element, USER_DATA))
    })?
    .unwrap_or_default();
    Ok(read_comment(&user_data).zip(find_user_data(&user_data, NOTE).map(<[u8]>::to_vec)))
}

pub(super) fn value_bytes(
    socket: &mut Socket,
    table: Table,
    map: &str,
    key: &Key,
) -> Result<Option<Vec<u8>>> {
    /// `NFTA_LIST_ELEM`, in it `NFTA_SET_ELEM_DATA`, and in that `NFTA_DATA_VALUE`.
    const PATH: [u16; 4] = [ELEMENTS, 1, 2, 1];
    get_with(socket, table, map, key, |payload| {
        Ok(PATH.into_iter().fold(body(payload), attribute).to_vec())
    })
}

fn get_with<T>(
    socket: &mut Socket,
    table: Table,
    set: &str,
    key: &Key,
    parse: fn(&[u8]) -> Result<T>,
) -> Result<Option<T>> {
    let wanted = encode(&key.clone().into());
    let query = message(
        table.family,
        &Attributes(&attributes(table, set, &[wanted])),
    );
    let object = || format!("an element of {set}");
    socket.get(GET_ELEMENT, &query, object, parse)
}

pub(super) fn first(socket: &mut Socket, table: Table, set: &str) -> Result<Vec<Element>> {
    let found = socket.start_of_dump(GET_ELEMENT, &list_query(table, set), parse)?;
    Ok(found.unwrap_or_default())
}

fn list_query(table: Table, set: &str) -> Vec<u8> {
    let of_set = [
        SetElementList::Table(table.name.to_owned()),
        SetElementList::Set(set.to_owned()),
    ];
    message(table.family, &Attributes(&of_set))
}

pub(super) fn list(socket: &mut Socket, table: Table, set: &str) -> Result<Vec<Element>> {
    let query = list_query(table, set);
    let found = socket.dump(GET_ELEMENT, &query, "elements", |_, payload| {
        parse(payload).map(Some)
    });
    match found {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        found => Ok(found?.into_iter().flatten().collect()),
    }
}

/// Parses the lists here, because `VecListAttribute` of the packet crate encodes the whole list for each of its
/// elements.
pub(crate) fn parse(payload: &[u8]) -> Result<Vec<Element>> {
    let malformed = || Error::decode("a set's elements");
    let mut elements = Vec::new();
    for list in NlasIterator::new(body(payload)) {
        let list = list.map_err(malformed())?;
        if list.kind() != ELEMENTS {
            continue;
        }
        for element in NlasIterator::new(list.value()) {
            let element = element.map_err(malformed())?;
            if !is_whole(element.value()) {
                let why = DecodeError::from("an element's key or value is cut short".to_owned());
                return Err(malformed()(why));
            }
            let decoded = decode(ListAttribute::parse(&element).map_err(malformed())?);
            elements.extend(decoded.map(|mut decoded| {
                decoded.value = decoded.value.or_else(|| packets(element.value()));
                decoded
            }));
        }
    }
    Ok(elements)
}

/// The count of an element's `counter`.
fn packets(element: &[u8]) -> Option<Value> {
    /// `NFTA_SET_ELEM_EXPR`; in it `NFTA_EXPR_NAME` and `NFTA_EXPR_DATA`, which contains `NFTA_COUNTER_PACKETS`.
    const EXPRESSION: u16 = 7;
    const NAME: u16 = 1;
    const DATA: u16 = 2;
    const PACKETS: u16 = 2;
    let expression = find(element, EXPRESSION);
    if find(&expression, NAME) != b"counter\0" {
        return None;
    }
    let bytes = find(&find(&expression, DATA), PACKETS).try_into().ok()?;
    Some(Value::Packets(u64::from_be_bytes(bytes)))
}

/// Whether the nested attributes of an element's key and value have valid lengths, which the packet crate does not
/// check.
fn is_whole(element: &[u8]) -> bool {
    /// `NFTA_SET_ELEM_KEY`, `NFTA_SET_ELEM_DATA`, `NFTA_SET_ELEM_EXPR`, `NFTA_SET_ELEM_KEY_END`.
    const NESTED: [u16; 4] = [1, 2, 7, 10];
    NlasIterator::new(element).all(|attribute| {
        attribute.is_ok_and(|attribute| {
            !NESTED.contains(&attribute.kind()) || NlaBuffer::new_checked(attribute.value()).is_ok()
        })
    })
}

fn decode(element: ListAttribute<SetElementAttribute>) -> Option<Element> {
    let ListAttribute::Element(attributes) = element else {
        return None;
    };
    let (mut key, mut value, mut comment) = (None, None, None);
    for attribute in attributes {
        match attribute {
            SetElementAttribute::Key(DataAttribute::Value(bytes)) => key = Some(Key(bytes)),
            SetElementAttribute::Data(DataAttribute::Verdict(verdict)) => value = jump(verdict),
            SetElementAttribute::Data(DataAttribute::Value(bytes)) => value = target(bytes),
            SetElementAttribute::UserData(bytes) => comment = read_comment(&bytes),
            _ => {}
        }
    }
    key.map(|key| Element {
        key,
        value,
        comment,
    })
}

/// Decodes an address, alone or with a port. Each is padded to registers of four bytes.
fn target(mut bytes: Vec<u8>) -> Option<Value> {
    if matches!(bytes.len(), 4 | 16) {
        return Key(bytes).address().map(Value::Address);
    }
    let port = bytes.split_off(bytes.len().checked_sub(4)?);
    let address = Key(bytes).address()?;
    Some(Value::AddressPort(
        address,
        u16::from_be_bytes([port[0], port[1]]),
    ))
}

fn jump(verdict: Vec<VerdictAttribute>) -> Option<Value> {
    verdict.into_iter().find_map(|attribute| match attribute {
        VerdictAttribute::Chain(chain) => Some(Value::Jump(chain)),
        _ => None,
    })
}
