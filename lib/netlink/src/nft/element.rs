//! Encodes, queries and parses set and map elements.
//!
//! An element's *user data* is bytes that the kernel stores without reading them. It contains the
//! comment, and optionally a *note*: bytes that a plugin keeps with the element for a later call.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use ipnetwork::IpNetwork;
use netlink_packet_core::{
    DecodeError, DefaultNla, NLA_F_NESTED, NlaBuffer, NlasIterator, Parseable,
};
use netlink_packet_netfilter::nftables::{
    DataAttribute, ListAttribute, SetElementAttribute, SetElementFlags, SetElementList, Verdict,
    VerdictAttribute,
};

use super::message::{
    Attributes, GET_ELEMENT, Table, body, encode_comment, find_user_data, message, read_comment,
};
use super::set::Key;
use crate::attributes::{as_array, find_attribute, find_nested, ip};
use crate::error::{Error, Result};
use crate::netfilter::{
    NFTA_COUNTER_PACKETS, NFTA_DATA_VALUE, NFTA_EXPR_DATA, NFTA_EXPR_NAME, NFTA_LIST_ELEM,
    NFTA_SET_ELEM_DATA, NFTA_SET_ELEM_KEY, NFTA_SET_ELEM_KEY_END, NFTA_SET_ELEM_LIST_ELEMENTS,
};
use crate::request::emit;
use crate::socket::Socket;

// include/uapi/linux/netfilter/nf_tables.h
const NFTA_SET_ELEM_USERDATA: u16 = 6;
const NFTA_SET_ELEM_EXPR: u16 = 7;

/// The type of a note in an element's user data. libnftnl does not define it, so `nft` ignores it.
const NOTE: u8 = 0x80;
/// The maximum length of a note in bytes: what is left of `NFT_USERDATA_MAXLEN` after the longest
/// comment.
const MAX_NOTE: u8 = 120;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Element {
    pub key: Key,
    /// Value in a map; `None` in a set.
    pub value: Option<Value>,
    /// Comment of at most 127 bytes, the limit of the `nft` program.
    pub comment: Option<String>,
}

/// The value of a map element.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Jump(String),
    /// Destination address for NAT.
    Address(IpAddr),
    /// Destination address and port for NAT.
    AddressPort(IpAddr, u16),
    /// The packet count of a dynamic set element's `counter`. Only the kernel sets it.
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

/// The attributes of a message that adds, deletes or requests these encoded elements of a set.
pub(super) fn attributes(table: Table, set: &str, elements: &[Vec<u8>]) -> Vec<SetElementList> {
    vec![
        SetElementList::Table(table.name.to_owned()),
        SetElementList::Set(set.to_owned()),
        SetElementList::Other(DefaultNla::new(
            NFTA_SET_ELEM_LIST_ELEMENTS | NLA_F_NESTED,
            elements.concat(),
        )),
    ]
}

/// Encodes networks as interval elements: each network's first address, and the first address after
/// it.
pub(super) fn intervals(networks: &[IpNetwork]) -> Vec<Vec<u8>> {
    let bounds = |network: &IpNetwork| {
        interval(
            network.network().into(),
            address_behind(*network).map(Key::from),
        )
    };
    networks.iter().flat_map(bounds).collect()
}

/// Like [`intervals`], for ranges of ports.
pub(super) fn port_intervals(ranges: &[RangeInclusive<u16>]) -> Vec<Vec<u8>> {
    let key = |port: u16| Key(port.to_be_bytes().into());
    let bounds = |range: &RangeInclusive<u16>| {
        interval(key(*range.start()), range.end().checked_add(1).map(key))
    };
    ranges.iter().flat_map(bounds).collect()
}

/// An interval without an `end` includes the highest key.
fn interval(start: Key, end: Option<Key>) -> impl Iterator<Item = Vec<u8>> {
    let boundary = |Key(key), flags: SetElementFlags| {
        emit(&ListAttribute::Element(vec![
            SetElementAttribute::Key(DataAttribute::Value(key)),
            SetElementAttribute::Flags(flags),
        ]))
    };
    let end = end.map(|end| boundary(end, SetElementFlags::IntervalEnd));
    [boundary(start, SetElementFlags::empty())]
        .into_iter()
        .chain(end)
}

/// The first address after a network; `None` if the network reaches the end of the address space.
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

/// Encodes an element, and stores `note` in its user data unless the note is longer than
/// [`MAX_NOTE`].
///
/// Each element is encoded separately, because the packet crate recomputes the lengths of all inner
/// attributes at every nesting level.
pub(super) fn encode_with_note(element: &Element, note: Option<&[u8]>) -> Vec<u8> {
    let mut attributes = vec![SetElementAttribute::Key(DataAttribute::Value(
        element.key.0.clone(),
    ))];
    let value = element.value.as_ref().and_then(encode_value);
    attributes.extend(value.map(SetElementAttribute::Data));
    let mut user_data = element.comment.as_deref().map(encode_comment);
    if let Some(note) = note
        && let Ok(length) = u8::try_from(note.len())
        && length <= MAX_NOTE
    {
        let bytes = user_data.get_or_insert_default();
        bytes.extend([NOTE, length]);
        bytes.extend(note);
    }
    attributes.extend(user_data.map(SetElementAttribute::UserData));
    emit(&ListAttribute::Element(attributes))
}

/// `None` for a value that only the kernel sets.
fn encode_value(value: &Value) -> Option<DataAttribute> {
    match value {
        Value::Jump(chain) => Some(DataAttribute::Verdict(vec![
            VerdictAttribute::Code(Verdict::Jump),
            VerdictAttribute::Chain(chain.clone()),
        ])),
        Value::Address(address) => Some(DataAttribute::Value(Key::from(*address).0)),
        Value::AddressPort(address, port) => {
            let mut bytes = Key::from(*address).0;
            bytes.extend(port.to_be_bytes());
            // The port is padded to a register of four bytes.
            bytes.extend([0, 0]);
            Some(DataAttribute::Value(bytes))
        }
        Value::Packets(_) => None,
    }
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

/// The comment and the note of an element; `None` unless it exists and has both.
pub(super) fn comment_and_note(
    socket: &mut Socket,
    table: Table,
    set: &str,
    key: &Key,
) -> Result<Option<(String, Vec<u8>)>> {
    let found = get_with(socket, table, set, key, |payload| {
        let user_data = find_attribute(first_element(payload), NFTA_SET_ELEM_USERDATA);
        let note = find_user_data(user_data, NOTE).map(<[u8]>::to_vec);
        Ok(read_comment(user_data).zip(note))
    })?;
    Ok(found.flatten())
}

/// The value of a map for this key, in the kernel's encoding; `None` if the element does not exist.
pub(super) fn value_bytes(
    socket: &mut Socket,
    table: Table,
    map: &str,
    key: &Key,
) -> Result<Option<Vec<u8>>> {
    get_with(socket, table, map, key, |payload| {
        let value = find_nested(
            first_element(payload),
            &[NFTA_SET_ELEM_DATA, NFTA_DATA_VALUE],
        );
        Ok(value.to_vec())
    })
}

/// The attributes of the first element in a message.
fn first_element(payload: &[u8]) -> &[u8] {
    find_nested(
        body(payload),
        &[NFTA_SET_ELEM_LIST_ELEMENTS, NFTA_LIST_ELEM],
    )
}

/// Requests the element with this key, and passes the reply to `parse`; `None` if the element does
/// not exist.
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

/// Returns only the elements in the first message of a dump, so the cost doesn't grow with the set.
/// The socket can't start another dump afterwards.
pub(super) fn first(socket: &mut Socket, table: Table, set: &str) -> Result<Vec<Element>> {
    let found = socket.start_of_dump(GET_ELEMENT, &list_query(table, set), parse)?;
    // `None`: the kernel does not list the set.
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

/// Parses the elements in a message. We split the list ourselves, because the packet crate's
/// `VecListAttribute` re-encodes the whole list for each element.
pub(crate) fn parse(payload: &[u8]) -> Result<Vec<Element>> {
    let malformed = || Error::decode("a set's elements");
    let mut elements = Vec::new();
    for list in NlasIterator::new(body(payload)) {
        let list = list.map_err(malformed())?;
        if list.kind() != NFTA_SET_ELEM_LIST_ELEMENTS {
            continue;
        }
        for element in NlasIterator::new(list.value()) {
            let element = element.map_err(malformed())?;
            if !is_whole(element.value()) {
                let why = DecodeError::from("an element's key or value is cut short".to_owned());
                return Err(malformed()(why));
            }
            let parsed = ListAttribute::parse(&element).map_err(malformed())?;
            let Some(mut decoded) = decode(parsed) else {
                continue;
            };
            if decoded.value.is_none() {
                decoded.value = counted_packets(element.value());
            }
            elements.push(decoded);
        }
    }
    Ok(elements)
}

/// The count of an element's `counter`; `None` if it has no counter.
fn counted_packets(element: &[u8]) -> Option<Value> {
    let expression = find_attribute(element, NFTA_SET_ELEM_EXPR);
    if find_attribute(expression, NFTA_EXPR_NAME) != b"counter\0" {
        return None;
    }
    let count = as_array(find_nested(
        expression,
        &[NFTA_EXPR_DATA, NFTA_COUNTER_PACKETS],
    ))?;
    Some(Value::Packets(u64::from_be_bytes(count)))
}

/// Whether the nested attributes of an element's key and value have valid lengths, which the packet
/// crate does not check.
fn is_whole(element: &[u8]) -> bool {
    const NESTED: [u16; 4] = [
        NFTA_SET_ELEM_KEY,
        NFTA_SET_ELEM_DATA,
        NFTA_SET_ELEM_EXPR,
        NFTA_SET_ELEM_KEY_END,
    ];
    for attribute in NlasIterator::new(element) {
        let Ok(attribute) = attribute else {
            return false;
        };
        let is_nested = NESTED.contains(&attribute.kind());
        if is_nested && NlaBuffer::new_checked(attribute.value()).is_err() {
            return false;
        }
    }
    true
}

/// Converts an element from the packet crate's representation; `None` if it has no key.
fn decode(element: ListAttribute<SetElementAttribute>) -> Option<Element> {
    let ListAttribute::Element(attributes) = element else {
        return None;
    };
    let mut key = None;
    let mut value = None;
    let mut comment = None;
    for attribute in attributes {
        match attribute {
            SetElementAttribute::Key(DataAttribute::Value(bytes)) => key = Some(Key(bytes)),
            SetElementAttribute::Data(DataAttribute::Verdict(verdict)) => {
                value = decode_jump(verdict)
            }
            SetElementAttribute::Data(DataAttribute::Value(bytes)) => {
                value = decode_nat_target(&bytes)
            }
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

/// Decodes an address, alone or with a port that is padded to four bytes; `None` for a value of
/// another length.
fn decode_nat_target(bytes: &[u8]) -> Option<Value> {
    if let Some(address) = ip(bytes) {
        return Some(Value::Address(address));
    }
    let (address, &[high, low, _, _]) = bytes.split_last_chunk()?;
    Some(Value::AddressPort(
        ip(address)?,
        u16::from_be_bytes([high, low]),
    ))
}

/// `None` for a verdict that names no chain.
fn decode_jump(verdict: Vec<VerdictAttribute>) -> Option<Value> {
    verdict.into_iter().find_map(|attribute| match attribute {
        VerdictAttribute::Chain(chain) => Some(Value::Jump(chain)),
        _ => None,
    })
}
