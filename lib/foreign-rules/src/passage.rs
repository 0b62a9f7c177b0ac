//! The packets of one direction of a connection: which chains they pass, and what these can read.

use std::net::IpAddr;

use netlink::conntrack::Tuple;

use super::TCP;
use super::bits::{Byte, known};
use super::evaluate::Packets;
use super::steps::{Field, Header};

/// `NFPROTO_*`, include/uapi/linux/netfilter.h.
pub(super) const INET: u8 = 1;
pub(super) const IPV4: u8 = 2;
pub(super) const NETDEV: u8 = 5;
pub(super) const BRIDGE: u8 = 7;
pub(super) const IPV6: u8 = 10;
/// `enum nf_inet_hooks`, which bridges share, and `enum nf_dev_hooks`.
pub(super) const PREROUTING: u32 = 0;
pub(super) const INPUT: u32 = 1;
pub(super) const FORWARD: u32 = 2;
const OUTPUT: u32 = 3;
const POSTROUTING: u32 = 4;
const INET_INGRESS: u32 = 5;
const INGRESS: u32 = 0;
const EGRESS: u32 = 1;
/// `NF_CT_STATE_BIT(IP_CT_ESTABLISHED)`, `NF_CT_STATE_UNTRACKED_BIT`.
const ESTABLISHED: u32 = 0b10;
const UNTRACKED: u32 = 1 << 6;
/// `XT_CONNTRACK_STATE_SNAT` and `XT_CONNTRACK_STATE_DNAT`; `XT_CONNTRACK_STATE_UNTRACKED`.
const IPTABLES_NAT: u32 = 0b11 << 6;
const IPTABLES_UNTRACKED: u32 = 1 << 8;
/// `IFNAMSIZ`, and the size of a register.
pub(super) const NAME_LENGTH: usize = 16;

/// The packets of one direction of an established connection that a host forwards from or to a port of a bridge, or those of a tunnel.
///
/// They have no IP options, are no fragments, and are equal in DSCP, hop limit, mark and priority. Those of TCP have the flag ACK, and
/// none of SYN, FIN, RST and URG.
#[derive(Clone, Copy, Debug)]
pub struct Passage<'a> {
    /// Protocol number of TCP or UDP.
    pub protocol: u8,
    /// Addresses and ports.
    pub packets: Tuple,
    /// Whether this is the reply direction of the connection.
    pub is_reply: bool,
    /// What the host does with them.
    pub role: Role,
    /// The link on which they arrive.
    pub from: &'a Interface,
    /// The link on which they leave.
    pub to: &'a Interface,
    /// The bridge.
    pub bridge: &'a Interface,
}

/// What the host does with the packets of a passage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It forwards them as they are.
    Forwarded,
    /// It forwards them with NAT. Each chain sees the addresses and ports of one of its stages.
    Translated,
    /// It sends and receives them without connection tracking, for the tunnel device `from`. Only their address family and their destination
    /// port are known, and the uplink is not.
    Tunnel,
}

/// A link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interface {
    /// Its index.
    pub index: u32,
    /// Its name.
    pub name: String,
    /// Whether it is a port of the bridge.
    pub is_port: bool,
}

/// A chain that the kernel calls for each packet. NAT chains see only the first one of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BaseChain {
    pub family: u8,
    pub table: String,
    pub name: String,
    pub hook: u32,
    /// Whether its policy is `drop`.
    pub drops: bool,
    /// For the hooks of links: their names, or the start of these.
    pub devices: Vec<String>,
}

/// A passage as a chain sees it.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    passage: &'a Passage<'a>,
    input: Option<&'a Interface>,
    output: Option<&'a Interface>,
}

impl<'a> Passage<'a> {
    /// One view for each time that the packets can pass the chain. Between two ports, they can be bridged or routed.
    pub(super) fn views(&'a self, chain: &BaseChain) -> Vec<View<'a>> {
        let (from, to, bridge) = (self.from, self.to, self.bridge);
        let routed = |link: &'a Interface| if link.is_port { bridge } else { link };
        let is_hooked =
            |link: &&Interface| chain.devices.iter().any(|name| link.name.starts_with(name));
        let is_ip = [INET, self.family()].contains(&chain.family);
        let links = match (chain.family, chain.hook) {
            (_, FORWARD) | (BRIDGE, _) if self.role == Role::Tunnel => Vec::new(),
            (family, _) if self.role == Role::Tunnel && (is_ip || family == NETDEV) => {
                vec![(None, None)]
            }
            (_, PREROUTING) if is_ip => vec![(Some(routed(from)), None)],
            (_, FORWARD | POSTROUTING) if is_ip => vec![(Some(routed(from)), Some(routed(to)))],
            (INET, INET_INGRESS) | (NETDEV, INGRESS) => {
                let links = [from, routed(from)].into_iter().filter(is_hooked);
                links.map(|link| (Some(link), None)).collect()
            }
            // The kernel skips this hook for a redirected packet.
            (NETDEV, EGRESS) => {
                let links = [to, routed(to)].into_iter().filter(is_hooked);
                links.map(|link| (None, Some(link))).collect()
            }
            (BRIDGE, PREROUTING | INPUT) if from.is_port => vec![(Some(from), None)],
            (BRIDGE, FORWARD) if from.is_port && to.is_port => vec![(Some(from), Some(to))],
            (BRIDGE, OUTPUT | POSTROUTING) if to.is_port => vec![(None, Some(to))],
            _ => Vec::new(),
        };
        let view = |(input, output)| View {
            passage: self,
            input,
            output,
        };
        links.into_iter().map(view).collect()
    }

    fn family(&self) -> u8 {
        family_of(self.packets.source)
    }

    fn ether_type(&self) -> Vec<Byte> {
        known(if self.family() == IPV4 {
            &[0x08, 0x00]
        } else {
            &[0x86, 0xdd]
        })
    }

    /// RFC 791, section 3.1; RFC 8200, section 3; RFC 9293, section 3.1. What follows these bytes varies.
    fn header(&self, header: Header) -> Vec<Byte> {
        let Tuple {
            source,
            destination,
            source_port,
            destination_port,
        } = self.packets;
        let unless_tunnel = |bytes: &[u8]| match self.role {
            Role::Tunnel => vec![Byte::CONSTANT; bytes.len()],
            Role::Forwarded | Role::Translated => known(bytes),
        };
        let address = |address: IpAddr| match address {
            IpAddr::V4(address) => unless_tunnel(&address.octets()),
            IpAddr::V6(address) => unless_tunnel(&address.octets()),
        };
        let varying = |length: usize| vec![Byte::VARYING; length];
        match header {
            Header::Link => [vec![Byte::CONSTANT; 12], self.ether_type()].concat(),
            Header::Network if source.is_ipv4() => [
                vec![Byte::partly(0x45, 0, 0), Byte::partly(0, 0xfc, 0x03)],
                varying(4),
                vec![Byte::partly(0, 0, 0xc0), Byte::default(), Byte::CONSTANT],
                known(&[self.protocol]),
                varying(2),
                address(source),
                address(destination),
            ]
            .concat(),
            Header::Network => [
                vec![Byte::partly(0x60, 0x0f, 0), Byte::partly(0, 0xc0, 0x3f)],
                varying(4),
                known(&[self.protocol]),
                vec![Byte::CONSTANT],
                address(source),
                address(destination),
            ]
            .concat(),
            Header::Transport => {
                let mut bytes = if self.role == Role::Tunnel {
                    varying(2)
                } else {
                    known(&source_port.to_be_bytes())
                };
                bytes.extend(known(&destination_port.to_be_bytes()));
                if self.protocol == TCP {
                    bytes.extend(varying(9));
                    // ACK is set; CWR, ECE and PSH vary.
                    bytes.push(Byte::partly(0x10, 0, 0xc8));
                }
                bytes
            }
        }
    }
}

impl Packets for View<'_> {
    fn load(&self, field: &Field) -> Vec<Byte> {
        /// `IPS_SEEN_REPLY` and `IPS_CONFIRMED`; `IPS_NAT_MASK`; `IPS_SEQ_ADJUST`.
        const STATUS_SET: u32 = 0x0a;
        const STATUS_NAT: u32 = 0x30;
        const STATUS_CLEAR: u32 = 0x40;
        let role = self.passage.role;
        let if_translated = |bits: u32| if role == Role::Translated { bits } else { 0 };
        let bits = |set: u32, unknown: u32| {
            let bytes = set.to_ne_bytes().into_iter().zip(unknown.to_ne_bytes());
            bytes
                .map(|(value, unknown)| Byte::partly(value, unknown, 0))
                .collect()
        };
        let index =
            |link: Option<&Interface>| known(&link.map_or(0, |link| link.index).to_ne_bytes());
        let name = |link: Option<&Interface>| interface_name(link.map_or("", |link| &link.name));
        match field {
            Field::Value(bytes) => known(bytes),
            Field::Header(header, offset, length) => {
                let bytes = self.passage.header(*header).into_iter().skip(*offset);
                bytes
                    .chain(std::iter::repeat(Byte::VARYING))
                    .take(*length)
                    .collect()
            }
            Field::EtherType => self.passage.ether_type(),
            Field::Family => known(&[self.passage.family()]),
            Field::Protocol => known(&[self.passage.protocol]),
            Field::InputIndex
            | Field::OutputIndex
            | Field::InputName
            | Field::OutputName
            | Field::Direction
            | Field::Status
                if role == Role::Tunnel =>
            {
                self.load(&Field::Constant)
            }
            Field::State if role == Role::Tunnel => bits(UNTRACKED, 0),
            Field::IptablesState if role == Role::Tunnel => bits(IPTABLES_UNTRACKED, 0),
            Field::InputIndex => index(self.input),
            Field::OutputIndex => index(self.output),
            Field::InputName => name(self.input),
            Field::OutputName => name(self.output),
            Field::State => bits(ESTABLISHED, 0),
            Field::IptablesState => bits(ESTABLISHED, if_translated(IPTABLES_NAT)),
            Field::Direction => known(&[self.passage.is_reply.into()]),
            Field::Status => bits(
                STATUS_SET,
                !(STATUS_SET | STATUS_NAT | STATUS_CLEAR) | if_translated(STATUS_NAT),
            ),
            Field::Mark | Field::Origin | Field::IsLocal | Field::Constant => {
                vec![Byte::CONSTANT; NAME_LENGTH]
            }
            Field::Varying => vec![Byte::VARYING; NAME_LENGTH],
        }
    }
}

/// `NFPROTO_IPV4` or `NFPROTO_IPV6`.
pub(super) fn family_of(address: IpAddr) -> u8 {
    if address.is_ipv4() { IPV4 } else { IPV6 }
}

pub(super) fn interface_name(name: &str) -> Vec<Byte> {
    let mut bytes = known(name.as_bytes());
    bytes.resize(NAME_LENGTH, Byte::default());
    bytes
}
