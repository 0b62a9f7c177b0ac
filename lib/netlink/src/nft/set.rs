//! Sets and verdict maps, and the keys of their elements.
//!
//! A `Key` is plain bytes and does not know its `Type`: the caller must append the parts in the
//! order of the set's type, and split them off in reverse.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use base::{IpFamily, Mac};
use netlink_packet_netfilter::nftables::{SetAttribute, SetDescription, SetFlags};

use super::message::Table;
use super::set_typeof::{ExcerptValue, excerpt_map, slot_map, target_set};
use crate::attributes::{as_array, ip, octets};

/// `NFT_DATA_VERDICT`.
const VERDICT: u32 = 0xffff_ff00;
/// `IFNAMSIZ`: the length of an interface name in a key.
const INTERFACE_LENGTH: usize = 16;

/// The type of a set's keys. The type numbers come from `nft` (`datatype.h`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// `ipv4_addr`.
    Ipv4Address,
    /// `ipv6_addr`.
    Ipv6Address,
    /// `ifname`.
    InterfaceName,
    /// `inet_service`.
    Port,
    /// `inet_proto . inet_service`.
    Service,
    /// `ipv4_addr . inet_proto . inet_service`.
    Ipv4Service,
    /// `ipv6_addr . inet_proto . inet_service`.
    Ipv6Service,
    /// `inet_proto . inet_service . ifname`.
    ServiceInterface,
    /// `ipv4_addr . inet_proto . inet_service . ifname`.
    Ipv4ServiceInterface,
    /// `ipv6_addr . inet_proto . inet_service . ifname`.
    Ipv6ServiceInterface,
    /// `ifname . ether_addr`.
    InterfaceMac,
    /// `ifname . ether_addr . ipv4_addr`.
    InterfaceMacIpv4,
    /// `ifname . ether_addr . ipv6_addr`.
    InterfaceMacIpv6,
    /// `typeof iifname . ether saddr . @th,64,128`: keys as with [`Self::InterfaceMacIpv6`], for
    /// the target of a neighbour advertisement.
    InterfaceMacTarget,
    /// `typeof @nh,96,128`: 16 bytes of a packet, as the key of a map to [`Self::Ipv4AddressPort`].
    ExcerptToIpv4,
    /// `typeof @nh,96,128`, as the key of a map to [`Self::Ipv6Address`].
    ExcerptToIpv6,
    /// `typeof @nh,96,128`, as the key of a map to [`Self::Port`].
    ExcerptToPort,
    /// `ipv4_addr . inet_service`.
    Ipv4AddressPort,
    /// `ipv6_addr . inet_service`.
    Ipv6AddressPort,
    /// `ipv4_addr . ipv4_addr`.
    Ipv4Pair,
    /// `ipv6_addr . ipv6_addr`.
    Ipv6Pair,
    /// `ipv4_addr . ipv4_addr . mark . mark`.
    Ipv4PairNumbered,
    /// `ipv6_addr . ipv6_addr . mark . mark`.
    Ipv6PairNumbered,
    /// `mark`.
    Number,
    /// `ipv4_addr . mark`.
    Ipv4Numbered,
    /// `ipv6_addr . mark`.
    Ipv6Numbered,
    /// `ipv4_addr . inet_proto . inet_service . mark`.
    Ipv4ServiceNumbered,
    /// `ipv6_addr . inet_proto . inet_service . mark`.
    Ipv6ServiceNumbered,
    /// `typeof ip daddr . meta l4proto . th dport . numgen random mod 1`, only for maps to an
    /// address and a port.
    Ipv4ServiceSlot,
    /// Like [`Self::Ipv4ServiceSlot`], but with `ip6 daddr`.
    Ipv6ServiceSlot,
    /// `ipv4_addr . inet_proto . inet_service . ipv4_addr`.
    Ipv4ServiceClient,
    /// `ipv6_addr . inet_proto . inet_service . ipv6_addr`.
    Ipv6ServiceClient,
    /// `ipv4_addr . inet_proto . inet_service . ipv4_addr . mark`.
    Ipv4ServiceClientNumbered,
    /// `ipv6_addr . inet_proto . inet_service . ipv6_addr . mark`.
    Ipv6ServiceClientNumbered,
    /// `ipv4_addr . inet_service . inet_service`.
    Ipv4AddressPorts,
    /// `ipv6_addr . inet_service . inet_service`.
    Ipv6AddressPorts,
    /// `ipv4_addr . inet_service . inet_service . ipv4_addr`.
    Ipv4Flow,
    /// `ipv6_addr . inet_service . inet_service . ipv6_addr`.
    Ipv6Flow,
}

/// The properties common to all new sets and maps.
#[derive(Debug)]
pub(super) struct Set<'a> {
    pub name: &'a str,
    pub key: Type,
}

/// A new set to which rules add elements.
#[derive(Debug)]
pub struct DynamicSet<'a> {
    pub name: &'a str,
    pub key: Type,
    /// Maximum number of elements.
    pub size: u32,
    /// How long elements live. `None` for elements that count connections, which disappear with the
    /// last connection.
    pub timeout: Option<Duration>,
}

/// A new map with values other than verdicts.
#[derive(Debug)]
pub struct DataMap<'a> {
    pub name: &'a str,
    pub key: Type,
    pub value: Type,
}

/// A new map to which rules add elements, each with its own timeout.
#[derive(Debug)]
pub struct DynamicMap<'a> {
    pub map: DataMap<'a>,
    /// Maximum number of elements.
    pub size: u32,
}

/// The key of an element, in the kernel's encoding.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Key(pub(super) Vec<u8>);

impl Type {
    /// `ipv4_addr` or `ipv6_addr`.
    pub fn address(family: IpFamily) -> Self {
        family.choose(Self::Ipv4Address, Self::Ipv6Address)
    }

    fn parts(self) -> &'static [Part] {
        use Part::{Bits128, Interface, Ipv4, Ipv6, Mac, Mark, Port, Protocol};
        match self {
            Self::Ipv4Address => &[Ipv4],
            Self::Ipv6Address => &[Ipv6],
            Self::InterfaceName => &[Interface],
            Self::Port => &[Port],
            Self::Number => &[Mark],
            Self::ExcerptToIpv4 | Self::ExcerptToIpv6 | Self::ExcerptToPort => &[Bits128],
            Self::Service => &[Protocol, Port],
            Self::Ipv4Service => &[Ipv4, Protocol, Port],
            Self::Ipv6Service => &[Ipv6, Protocol, Port],
            Self::ServiceInterface => &[Protocol, Port, Interface],
            Self::Ipv4ServiceInterface => &[Ipv4, Protocol, Port, Interface],
            Self::Ipv6ServiceInterface => &[Ipv6, Protocol, Port, Interface],
            Self::InterfaceMac => &[Interface, Mac],
            Self::InterfaceMacIpv4 => &[Interface, Mac, Ipv4],
            Self::InterfaceMacIpv6 => &[Interface, Mac, Ipv6],
            Self::InterfaceMacTarget => &[Interface, Mac, Bits128],
            Self::Ipv4AddressPort => &[Ipv4, Port],
            Self::Ipv4AddressPorts => &[Ipv4, Port, Port],
            Self::Ipv4Flow => &[Ipv4, Port, Port, Ipv4],
            Self::Ipv4Pair => &[Ipv4, Ipv4],
            Self::Ipv4PairNumbered => &[Ipv4, Ipv4, Mark, Mark],
            Self::Ipv4Numbered => &[Ipv4, Mark],
            Self::Ipv4ServiceNumbered | Self::Ipv4ServiceSlot => &[Ipv4, Protocol, Port, Mark],
            Self::Ipv4ServiceClient => &[Ipv4, Protocol, Port, Ipv4],
            Self::Ipv4ServiceClientNumbered => &[Ipv4, Protocol, Port, Ipv4, Mark],
            Self::Ipv6AddressPort => &[Ipv6, Port],
            Self::Ipv6AddressPorts => &[Ipv6, Port, Port],
            Self::Ipv6Flow => &[Ipv6, Port, Port, Ipv6],
            Self::Ipv6Pair => &[Ipv6, Ipv6],
            Self::Ipv6PairNumbered => &[Ipv6, Ipv6, Mark, Mark],
            Self::Ipv6Numbered => &[Ipv6, Mark],
            Self::Ipv6ServiceNumbered | Self::Ipv6ServiceSlot => &[Ipv6, Protocol, Port, Mark],
            Self::Ipv6ServiceClient => &[Ipv6, Protocol, Port, Ipv6],
            Self::Ipv6ServiceClientNumbered => &[Ipv6, Protocol, Port, Ipv6, Mark],
        }
    }

    /// The id by which the `nft` program knows this type. It concatenates the ids of the type's
    /// parts, six bits each, with the first part in the highest bits. The kernel does not interpret
    /// the id, but `nft` needs it to list the set.
    fn number(self) -> u32 {
        let parts = self.parts().iter();
        parts.fold(0, |number, part| (number << 6) | *part as u32)
    }

    /// The user data that tells `nft` the keys' byte order and, for some types, their `typeof`.
    fn user_data(self) -> Vec<u8> {
        /// `NFTNL_UDATA_SET_KEYBYTEORDER` in libnftnl, the length of its value, and the values.
        const BYTE_ORDER: u8 = 0;
        const LENGTH: u8 = 4;
        const HOST_ORDER: u32 = 1;
        const NETWORK_ORDER: u32 = 2;
        let order = match self {
            Self::InterfaceName | Self::Number => HOST_ORDER,
            _ => NETWORK_ORDER,
        };
        let mut bytes = vec![BYTE_ORDER, LENGTH];
        bytes.extend(order.to_ne_bytes());
        match self {
            Self::Ipv4ServiceSlot => bytes.extend(slot_map(IpFamily::Ipv4)),
            Self::Ipv6ServiceSlot => bytes.extend(slot_map(IpFamily::Ipv6)),
            Self::InterfaceMacTarget => bytes.extend(target_set()),
            Self::ExcerptToIpv4 => bytes.extend(excerpt_map(ExcerptValue::Ipv4AddressPort)),
            Self::ExcerptToIpv6 => bytes.extend(excerpt_map(ExcerptValue::Ipv6Address)),
            Self::ExcerptToPort => bytes.extend(excerpt_map(ExcerptValue::Port)),
            _ => {}
        }
        bytes
    }

    /// The length of a key in bytes. Each part of a concatenation is padded to a multiple of four
    /// bytes.
    pub(super) fn length(self) -> u32 {
        let padded = |part: &Part| part.length().next_multiple_of(4);
        match self.parts() {
            [only] => only.length(),
            parts => parts.iter().map(padded).sum(),
        }
    }
}

/// One component of a [`Type`]. The discriminant is the component's type id in the `nft` program.
#[derive(Clone, Copy)]
enum Part {
    /// An `integer` of 16 bytes.
    Bits128 = 4,
    Ipv4 = 7,
    Ipv6 = 8,
    Mac = 9,
    Protocol = 12,
    Port = 13,
    Mark = 19,
    Interface = 41,
}

impl Part {
    fn length(self) -> u32 {
        match self {
            Self::Protocol => 1,
            Self::Port => 2,
            Self::Ipv4 | Self::Mark => 4,
            Self::Mac => 6,
            Self::Bits128 | Self::Ipv6 | Self::Interface => 16,
        }
    }
}

impl<'a> Set<'a> {
    fn plain(name: &'a str, key: Type) -> Self {
        Self { name, key }
    }

    /// The attributes of a plain set, to which the other kinds add theirs. `id` identifies the set
    /// within the transaction.
    pub(super) fn attributes(&self, table: Table, id: u32) -> Vec<SetAttribute> {
        vec![
            SetAttribute::Table(table.name.to_owned()),
            SetAttribute::Name(self.name.to_owned()),
            SetAttribute::KeyType(self.key.number()),
            SetAttribute::KeyLen(self.key.length()),
            SetAttribute::Id(id),
            SetAttribute::UserData(self.key.user_data()),
        ]
    }

    pub(super) fn verdict_map_attributes(&self, table: Table, id: u32) -> Vec<SetAttribute> {
        let mut attributes = self.attributes(table, id);
        attributes.push(SetAttribute::Flags(SetFlags::Map));
        attributes.push(SetAttribute::DataType(VERDICT));
        attributes
    }

    /// The attributes of a set of ranges (`flags interval`).
    pub(super) fn interval_attributes(&self, table: Table, id: u32) -> Vec<SetAttribute> {
        let mut attributes = self.attributes(table, id);
        attributes.push(SetAttribute::Flags(SetFlags::Interval));
        attributes
    }
}

impl DynamicSet<'_> {
    pub(super) fn attributes(&self, table: Table, id: u32) -> Vec<SetAttribute> {
        let mut attributes = Set::plain(self.name, self.key).attributes(table, id);
        attributes.push(SetAttribute::Description(vec![SetDescription::Size(
            self.size,
        )]));
        let mut flags = SetFlags::Eval;
        if let Some(timeout) = self.timeout {
            flags |= SetFlags::Timeout;
            let milliseconds = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
            attributes.push(SetAttribute::Timeout(milliseconds));
        }
        attributes.push(SetAttribute::Flags(flags));
        attributes
    }
}

impl DataMap<'_> {
    pub(super) fn attributes(&self, table: Table, id: u32, flags: SetFlags) -> Vec<SetAttribute> {
        let mut attributes = Set::plain(self.name, self.key).attributes(table, id);
        attributes.push(SetAttribute::Flags(SetFlags::Map | flags));
        attributes.push(SetAttribute::DataType(self.value.number()));
        attributes.push(SetAttribute::DataLen(self.value.length()));
        attributes
    }
}

impl DynamicMap<'_> {
    pub(super) fn attributes(&self, table: Table, id: u32) -> Vec<SetAttribute> {
        let mut attributes = self
            .map
            .attributes(table, id, SetFlags::Eval | SetFlags::Timeout);
        attributes.push(SetAttribute::Description(vec![SetDescription::Size(
            self.size,
        )]));
        attributes
    }
}

impl From<IpAddr> for Key {
    fn from(address: IpAddr) -> Self {
        Self(octets(address))
    }
}

impl Key {
    /// The key as an address; `None` for any other length.
    pub fn address(&self) -> Option<IpAddr> {
        ip(&self.0)
    }

    /// Parses a key of the type [`Type::Ipv4AddressPort`] or [`Type::Ipv6AddressPort`].
    pub fn socket_address(&self) -> Option<SocketAddr> {
        let (address, &[high, low, _, _]) = self.0.split_last_chunk()?;
        Some((ip(address)?, u16::from_be_bytes([high, low])).into())
    }

    /// A key with the same address twice, which matches packets from an address to itself.
    pub fn pair(address: IpAddr) -> Self {
        Self(Self::from(address).0.repeat(2))
    }

    /// The key of a protocol (`IPPROTO_…`) and a port.
    pub fn service(protocol: u8, port: u16) -> Self {
        let [high, low] = port.to_be_bytes();
        // Each part is padded to four bytes.
        Self(vec![protocol, 0, 0, 0, high, low, 0, 0])
    }

    pub fn service_at(address: IpAddr, protocol: u8, port: u16) -> Self {
        let mut key = Self::from(address);
        key.0.extend(Self::service(protocol, port).0);
        key
    }

    /// The key of a packet in a set of the type [`Type::Ipv4Flow`] or [`Type::Ipv6Flow`].
    pub fn flow(source: SocketAddr, destination: SocketAddr) -> Self {
        let mut key = Self::from(source.ip());
        for port in [source.port(), destination.port()] {
            key.0.extend(port.to_be_bytes());
            key.0.extend([0; 2]);
        }
        key.with_address(destination.ip())
    }

    /// The key in a set of the type [`Type::Number`].
    pub fn number(number: u32) -> Self {
        Self(Vec::new()).numbered(number)
    }

    /// Appends a number to the key. The part has the type `mark`, so it is in host byte order.
    #[must_use]
    pub fn numbered(mut self, number: u32) -> Self {
        self.0.extend(number.to_ne_bytes());
        self
    }

    /// The inverse of [`Key::numbered`].
    pub fn split_number(&self) -> Option<(Self, u32)> {
        let (key, number) = self.0.split_last_chunk()?;
        Some((Self(key.to_vec()), u32::from_ne_bytes(*number)))
    }

    #[must_use]
    pub fn with_address(mut self, address: IpAddr) -> Self {
        self.0.extend(Self::from(address).0);
        self
    }

    /// The inverse of [`Key::with_address`]; `None` if the key is too short.
    pub fn split_address(&self, family: IpFamily) -> Option<(Self, IpAddr)> {
        let address_length = usize::from(family.bits() / 8);
        let (key, address) = self.0.split_at(self.0.len().checked_sub(address_length)?);
        Some((Self(key.to_vec()), ip(address)?))
    }

    pub fn interface_mac(interface: &str, mac: Mac) -> Self {
        let mut key = Self::interface(interface);
        key.0.extend(mac.bytes());
        // The MAC is padded to eight bytes.
        key.0.extend([0; 2]);
        key
    }

    pub fn interface_source(interface: &str, mac: Mac, address: IpAddr) -> Self {
        Self::interface_mac(interface, mac).with_address(address)
    }

    /// The inverse of [`Key::interface_source`]; `None` if the key has the wrong length.
    pub fn as_interface_source(&self) -> Option<(String, Mac, IpAddr)> {
        let (name, rest) = self.0.split_first_chunk::<INTERFACE_LENGTH>()?;
        let (&[mac @ .., _, _], address) = rest.split_first_chunk::<8>()?;
        let name = Self(name.to_vec()).as_interface()?;
        Some((name, mac.into(), ip(address)?))
    }

    #[must_use]
    pub fn with_interface(&self, name: &str) -> Self {
        let mut key = self.clone();
        key.0.extend(Self::interface(name).0);
        key
    }

    /// The inverse of [`Key::with_interface`]; `None` if the key does not end with a name.
    pub fn split_interface(&self) -> Option<(Self, String)> {
        let (key, name) = self.0.split_last_chunk::<INTERFACE_LENGTH>()?;
        let name = Self(name.to_vec()).as_interface()?;
        Some((Self(key.to_vec()), name))
    }

    /// The inverse of [`Key::service`] or [`Key::service_at`]: returns the address if the key has
    /// one, the protocol and the port. `None` if the key has the wrong length.
    pub fn as_service(&self) -> Option<(Option<IpAddr>, u8, u16)> {
        let (address, &[protocol, _, _, _, high, low, _, _]) = self.0.split_last_chunk()?;
        let address = if address.is_empty() {
            None
        } else {
            Some(ip(address)?)
        };
        Some((address, protocol, u16::from_be_bytes([high, low])))
    }

    /// The key as an interface name; `None` if it has the wrong length or is not UTF-8. Our own
    /// names are always UTF-8.
    pub fn as_interface(&self) -> Option<String> {
        let bytes = as_array::<INTERFACE_LENGTH>(&self.0)?;
        let name = std::str::from_utf8(&bytes).ok()?;
        Some(name.trim_end_matches('\0').to_owned())
    }

    /// The key of an interface name, padded with zeros to `IFNAMSIZ`.
    pub fn interface(name: &str) -> Self {
        let mut bytes = name.as_bytes().to_vec();
        bytes.resize(INTERFACE_LENGTH, 0);
        Self(bytes)
    }
}
