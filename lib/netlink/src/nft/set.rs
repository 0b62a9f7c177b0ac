//! Sets and verdict maps, and the keys of their elements.

use std::net::IpAddr;
use std::time::Duration;

use base::IpFamily;
use base::Mac;
use netlink_packet_netfilter::nftables::{SetAttribute, SetDescription, SetFlags};

use super::message::Table;
use super::set_typeof::{excerpt_map, slot_map, target_set};

/// `NFT_DATA_VERDICT`.
const VERDICT: u32 = 0xffff_ff00;

/// The type of a set's keys. The numbers are those of the `nft` program (`datatype.h`).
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
    /// `typeof iifname . ether saddr . @th,64,128`: the same keys, for the target of a neighbour advertisement.
    InterfaceMacTarget,
    /// `typeof @nh,96,128`: 16 bytes of a packet, as the key of a map to [`Self::Ipv4AddressPort`].
    ExcerptToIpv4,
    /// The same for a map to [`Self::Ipv6Address`].
    ExcerptToIpv6,
    /// The same for a map to [`Self::Port`].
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
    /// `typeof ip daddr . meta l4proto . th dport . numgen random mod 1`, only for maps to an address and a port.
    Ipv4ServiceSlot,
    /// The same with `ip6 daddr`.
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

/// What all kinds of new sets and maps have.
#[derive(Debug)]
pub(super) struct Set<'a> {
    pub name: &'a str,
    pub key: Type,
}

/// A new set to which rules add elements.
#[derive(Debug)]
pub struct DynamicSet<'a> {
    /// Name.
    pub name: &'a str,
    /// Type of the keys.
    pub key: Type,
    /// Maximum number of elements.
    pub size: u32,
    /// Time after which elements are removed; `None` for those that count connections, which end with the last connection.
    pub timeout: Option<Duration>,
}

/// A new map with values other than verdicts.
#[derive(Debug)]
pub struct DataMap<'a> {
    /// Name.
    pub name: &'a str,
    /// Type of the keys.
    pub key: Type,
    /// Type of the values.
    pub value: Type,
}

/// A new map to which rules add elements, each with its own timeout.
#[derive(Debug)]
pub struct DynamicMap<'a> {
    /// Name and types.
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

    /// The number of a concatenation consists of the numbers of its parts, six bits each.
    fn number(self) -> u32 {
        /// `inet_proto . inet_service`.
        const SERVICE: u32 = (12 << 6) | 13;
        const INTERFACE: u32 = 41;
        const MAC: u32 = 9;
        const INTEGER: u32 = 4;
        const MARK: u32 = 19;
        match self {
            Self::Ipv4Address => 7,
            Self::Ipv6Address => 8,
            Self::InterfaceName => INTERFACE,
            Self::Port => 13,
            Self::Service => SERVICE,
            Self::Ipv4Service => (7 << 12) | SERVICE,
            Self::Ipv6Service => (8 << 12) | SERVICE,
            Self::ServiceInterface => (SERVICE << 6) | INTERFACE,
            Self::Ipv4ServiceInterface => (7 << 18) | (SERVICE << 6) | INTERFACE,
            Self::Ipv6ServiceInterface => (8 << 18) | (SERVICE << 6) | INTERFACE,
            Self::InterfaceMac => (INTERFACE << 6) | MAC,
            Self::InterfaceMacIpv4 => (INTERFACE << 12) | (MAC << 6) | 7,
            Self::InterfaceMacIpv6 => (INTERFACE << 12) | (MAC << 6) | 8,
            Self::InterfaceMacTarget => (INTERFACE << 12) | (MAC << 6) | INTEGER,
            Self::ExcerptToIpv4 | Self::ExcerptToIpv6 | Self::ExcerptToPort => INTEGER,
            Self::Ipv4AddressPort => (7 << 6) | 13,
            Self::Ipv6AddressPort => (8 << 6) | 13,
            Self::Ipv4AddressPorts => (Self::Ipv4AddressPort.number() << 6) | 13,
            Self::Ipv6AddressPorts => (Self::Ipv6AddressPort.number() << 6) | 13,
            Self::Ipv4Flow => (Self::Ipv4AddressPorts.number() << 6) | 7,
            Self::Ipv6Flow => (Self::Ipv6AddressPorts.number() << 6) | 8,
            Self::Ipv4Pair => (7 << 6) | 7,
            Self::Ipv6Pair => (8 << 6) | 8,
            Self::Ipv4PairNumbered => (Self::Ipv4Pair.number() << 12) | (MARK << 6) | MARK,
            Self::Ipv6PairNumbered => (Self::Ipv6Pair.number() << 12) | (MARK << 6) | MARK,
            Self::Number => MARK,
            Self::Ipv4Numbered => (7 << 6) | MARK,
            Self::Ipv6Numbered => (8 << 6) | MARK,
            Self::Ipv4ServiceNumbered | Self::Ipv4ServiceSlot => (7 << 18) | (SERVICE << 6) | MARK,
            Self::Ipv6ServiceNumbered | Self::Ipv6ServiceSlot => (8 << 18) | (SERVICE << 6) | MARK,
            Self::Ipv4ServiceClient => (Self::Ipv4Service.number() << 6) | 7,
            Self::Ipv6ServiceClient => (Self::Ipv6Service.number() << 6) | 8,
            Self::Ipv4ServiceClientNumbered => (Self::Ipv4ServiceClient.number() << 6) | MARK,
            Self::Ipv6ServiceClientNumbered => (Self::Ipv6ServiceClient.number() << 6) | MARK,
        }
    }

    /// User data from which the `nft` program takes the byte order of the keys: type 0 (`NFTNL_UDATA_SET_KEYBYTEORDER`
    /// in libnftnl), four bytes, 1 for host order and 2 for network order. A `typeof` follows.
    fn user_data(self) -> Vec<u8> {
        let order: u32 = match self {
            Self::InterfaceName | Self::Number => 1,
            _ => 2,
        };
        let mut bytes = vec![0, 4];
        bytes.extend(order.to_ne_bytes());
        match self {
            Self::Ipv4ServiceSlot => bytes.extend(slot_map(IpFamily::Ipv4)),
            Self::Ipv6ServiceSlot => bytes.extend(slot_map(IpFamily::Ipv6)),
            Self::InterfaceMacTarget => bytes.extend(target_set()),
            Self::ExcerptToIpv4 => bytes.extend(excerpt_map(Some(IpFamily::Ipv4))),
            Self::ExcerptToIpv6 => bytes.extend(excerpt_map(Some(IpFamily::Ipv6))),
            Self::ExcerptToPort => bytes.extend(excerpt_map(None)),
            _ => {}
        }
        bytes
    }

    pub(super) fn length(self) -> u32 {
        match self {
            Self::Port => 2,
            Self::Ipv4Address | Self::Number => 4,
            Self::Ipv6Address | Self::InterfaceName | Self::Ipv4PairNumbered => 16,
            Self::ExcerptToIpv4 | Self::ExcerptToIpv6 | Self::ExcerptToPort => 16,
            Self::Service | Self::Ipv4AddressPort | Self::Ipv4Pair | Self::Ipv4Numbered => 8,
            Self::Ipv4Service | Self::Ipv4AddressPorts => 12,
            Self::Ipv4Flow => 16,
            Self::Ipv6AddressPorts => 24,
            Self::Ipv6Flow => 40,
            Self::Ipv4ServiceNumbered | Self::Ipv4ServiceSlot | Self::Ipv4ServiceClient => 16,
            Self::Ipv6AddressPort | Self::Ipv6Numbered | Self::Ipv4ServiceClientNumbered => 20,
            Self::Ipv6Service | Self::ServiceInterface | Self::InterfaceMac => 24,
            Self::Ipv4ServiceInterface
            | Self::InterfaceMacIpv4
            | Self::Ipv6ServiceNumbered
            | Self::Ipv6ServiceSlot => 28,
            Self::Ipv6Pair => 32,
            Self::Ipv6ServiceInterface
            | Self::InterfaceMacIpv6
            | Self::InterfaceMacTarget
            | Self::Ipv6ServiceClient
            | Self::Ipv6PairNumbered => 40,
            Self::Ipv6ServiceClientNumbered => 44,
        }
    }
}

impl<'a> Set<'a> {
    fn plain(name: &'a str, key: Type) -> Self {
        Self { name, key }
    }

    /// The attributes of a plain set, to which the other kinds add theirs. `id` identifies the set within the transaction.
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
        match address {
            IpAddr::V4(v4) => Self(v4.octets().to_vec()),
            IpAddr::V6(v6) => Self(v6.octets().to_vec()),
        }
    }
}

impl Key {
    /// The key as an address; `None` for any other length.
    pub fn address(&self) -> Option<IpAddr> {
        let v4 = <[u8; 4]>::try_from(self.0.as_slice()).map(IpAddr::from);
        v4.or_else(|_| <[u8; 16]>::try_from(self.0.as_slice()).map(IpAddr::from))
            .ok()
    }

    /// The key of two equal addresses.
    pub fn pair(address: IpAddr) -> Self {
        Self(Self::from(address).0.repeat(2))
    }

    /// The key of a protocol (`IPPROTO_…`) and a port.
    pub fn service(protocol: u8, port: u16) -> Self {
        let [high, low] = port.to_be_bytes();
        Self(vec![protocol, 0, 0, 0, high, low, 0, 0])
    }

    /// The key of an address, a protocol and a port.
    pub fn service_at(address: IpAddr, protocol: u8, port: u16) -> Self {
        let mut key = Self::from(address);
        key.0.extend(Self::service(protocol, port).0);
        key
    }

    /// Appends a number to the key.
    #[must_use]
    pub fn numbered(mut self, number: u32) -> Self {
        self.0.extend(number.to_ne_bytes());
        self
    }

    /// Reverts [`Key::numbered`].
    pub fn split_number(&self) -> Option<(Self, u32)> {
        let (key, number) = self.0.split_last_chunk()?;
        Some((Self(key.to_vec()), u32::from_ne_bytes(*number)))
    }

    /// Appends an address to the key.
    #[must_use]
    pub fn with_address(mut self, address: IpAddr) -> Self {
        self.0.extend(Self::from(address).0);
        self
    }

    /// Reverts [`Key::with_address`].
    pub fn split_address(&self, family: IpFamily) -> Option<(Self, IpAddr)> {
        let (key, address) = self
            .0
            .split_at_checked(self.0.len().checked_sub(family.choose(4, 16))?)?;
        Some((Self(key.to_vec()), Self(address.to_vec()).address()?))
    }

    /// The key of an interface and a MAC address.
    pub fn interface_mac(interface: &str, mac: Mac) -> Self {
        let mut key = Self::interface(interface);
        key.0.extend(mac.bytes());
        key.0.extend([0; 2]);
        key
    }

    /// The key of an interface, a MAC address and an IP address.
    pub fn interface_source(interface: &str, mac: Mac, address: IpAddr) -> Self {
        Self::interface_mac(interface, mac).with_address(address)
    }

    /// Appends the name of an interface to the key.
    #[must_use]
    pub fn with_interface(&self, name: &str) -> Self {
        let mut key = self.clone();
        key.0.extend(Self::interface(name).0);
        key
    }

    /// Reverts [`Key::with_interface`].
    pub fn split_interface(&self) -> Option<(Self, String)> {
        let (key, name) = self.0.split_at_checked(self.0.len().checked_sub(16)?)?;
        let name = Self(name.to_vec()).as_interface()?;
        Some((Self(key.to_vec()), name))
    }

    /// Address (if the key has one), protocol and port of a service.
    pub fn as_service(&self) -> Option<(Option<IpAddr>, u8, u16)> {
        let (address, service) = self.0.split_at_checked(self.0.len().checked_sub(8)?)?;
        let address = match address {
            [] => None,
            bytes => Some(Self(bytes.to_vec()).address()?),
        };
        let [protocol, _, _, _, high, low, _, _] = *service else {
            return None;
        };
        Some((address, protocol, u16::from_be_bytes([high, low])))
    }

    /// The key as an interface name; `None` for any other length.
    pub fn as_interface(&self) -> Option<String> {
        let bytes = <&[u8; 16]>::try_from(self.0.as_slice()).ok()?;
        let name = std::str::from_utf8(bytes).ok()?;
        Some(name.trim_end_matches('\0').to_owned())
    }

    /// The key of an interface name, padded with zeros to `IFNAMSIZ`.
    pub fn interface(name: &str) -> Self {
        let mut bytes = name.as_bytes().to_vec();
        bytes.resize(16, 0);
        Self(bytes)
    }
}
