//! Models the packets in one direction of a connection: which chains they traverse, and what those
//! chains can read from them.

use std::net::IpAddr;

use netlink::conntrack::Tuple;
use netlink::netfilter::{
    CT_STATE_ESTABLISHED, IPS_CONFIRMED, IPS_DST_NAT, IPS_SEEN_REPLY, IPS_SEQ_ADJUST, IPS_SRC_NAT,
    NF_CT_STATE_UNTRACKED_BIT, NFPROTO_BRIDGE, NFPROTO_INET, NFPROTO_IPV4, NFPROTO_IPV6,
    NFPROTO_NETDEV,
};
use netlink::nft::IpFamily;

use super::TCP;
use super::bits::{Byte, known, known_address};
use super::evaluate::Packets;
use super::steps::{Field, Header};

/// `enum nf_inet_hooks`, which bridges share, and `enum nf_dev_hooks`.
pub(super) const PREROUTING: u32 = 0;
pub(super) const INPUT: u32 = 1;
pub(super) const FORWARD: u32 = 2;
const OUTPUT: u32 = 3;
pub(super) const POSTROUTING: u32 = 4;
pub(super) const INET_INGRESS: u32 = 5;
pub(super) const INGRESS: u32 = 0;
const EGRESS: u32 = 1;
/// `XT_CONNTRACK_STATE_SNAT` and `XT_CONNTRACK_STATE_DNAT`; `XT_CONNTRACK_STATE_UNTRACKED`.
const IPTABLES_NAT: u32 = 0b11 << 6;
pub(super) const IPTABLES_UNTRACKED: u32 = 1 << 8;
/// `IFNAMSIZ`, and the size of a register.
pub(super) const NAME_LENGTH: usize = 16;

/// The packets in one direction of an established connection that the host forwards to or from a
/// bridge port, or the outer packets of a tunnel.
///
/// The packets have no IP options, are not fragments, and share the same DSCP, hop limit, mark and
/// priority. TCP packets have ACK set, and SYN, FIN, RST and URG clear.
#[derive(Clone, Copy, Debug)]
pub struct PacketFlow<'a> {
    /// The IP protocol number: TCP or UDP.
    pub protocol: u8,
    /// Addresses and ports.
    pub packets: Tuple,
    /// Whether this is the reply direction of the connection.
    pub is_reply: bool,
    pub role: Role,
    /// The link on which the packets arrive.
    pub from: &'a Interface,
    /// The link on which the packets leave.
    pub to: &'a Interface,
    pub bridge: &'a Interface,
}

/// What the host does with the packets of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The host forwards the packets as they are.
    Forwarded,
    /// The host forwards the packets with NAT. Each chain sees the addresses and ports of one stage
    /// of the translation.
    Translated,
    /// The host itself sends and receives the packets, untracked, for the tunnel device `from`.
    /// Only their address family and destination port are known; the uplink is not.
    Tunnel,
    /// The bridge forwards the packets, and neither the IP hooks nor conntrack see them.
    Bridged,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interface {
    pub index: u32,
    pub name: String,
    /// Whether the link is a port of the bridge.
    pub is_port: bool,
}

impl From<&netlink::Link> for Interface {
    fn from(link: &netlink::Link) -> Self {
        Self {
            index: link.index,
            name: link.name.clone(),
            is_port: false,
        }
    }
}

impl Interface {
    /// Stands for the link of any pod. Only the start of its name is known.
    pub(super) fn any_pod_link() -> Self {
        Self {
            index: 0,
            name: "veth".to_owned(),
            is_port: true,
        }
    }

    pub(super) fn is_any_pod_link(&self) -> bool {
        self.is_port && self.index == 0
    }
}

/// A chain that the kernel calls at a hook.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BaseChain {
    /// The family of the table (`NFPROTO_…`).
    pub family: u8,
    pub table: String,
    pub name: String,
    /// The number of the hook, whose meaning depends on the family.
    pub hook: u32,
    pub priority: i32,
    /// Whether this is a NAT chain, which sees only the first packet of a connection.
    pub is_nat: bool,
    /// Whether the policy is `drop`.
    pub drops: bool,
    /// For per-device hooks: the link names or name prefixes.
    pub devices: Vec<String>,
}

/// A flow as a chain sees it.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub flow: &'a PacketFlow<'a>,
    /// The input and output interfaces at the chain's hook; `None` if the hook has none.
    pub input: Option<&'a Interface>,
    pub output: Option<&'a Interface>,
}

impl<'a> PacketFlow<'a> {
    /// Returns one view for each time the packets can traverse the chain. Packets between two
    /// bridge ports can be either bridged or routed.
    pub(super) fn views(&'a self, chain: &BaseChain) -> Vec<View<'a>> {
        let view = |input: Option<&'a Interface>, output: Option<&'a Interface>| View {
            flow: self,
            input,
            output,
        };
        let is_ip_chain = chain.family == NFPROTO_INET || chain.family == self.family();
        if self.role == Role::Tunnel {
            // The host sends or receives these packets itself, on an unknown link.
            let is_passed =
                (is_ip_chain || chain.family == NFPROTO_NETDEV) && chain.hook != FORWARD;
            return if is_passed {
                vec![view(None, None)]
            } else {
                Vec::new()
            };
        }
        let Self { from, to, .. } = *self;
        let routed_from = self.routed_link(from);
        let routed_to = self.routed_link(to);
        // A chain's device is a name or a prefix. We treat all as prefixes, which at worst adds an
        // extra view.
        let is_hooked = |link: &&Interface| {
            let is_pod_link = |name: &str| link.is_any_pod_link() && name.starts_with(&link.name);
            let mut devices = chain.devices.iter();
            devices.any(|name| link.name.starts_with(name) || is_pod_link(name))
        };
        let is_ip_chain = is_ip_chain && self.role != Role::Bridged;
        match (chain.family, chain.hook) {
            (_, PREROUTING) if is_ip_chain => vec![view(Some(routed_from), None)],
            // br_netfilter calls this hook without an input interface.
            (_, POSTROUTING) if is_ip_chain && from.is_port && to.is_port => {
                let inputs = [Some(routed_from), None];
                inputs.map(|input| view(input, Some(routed_to))).into()
            }
            (_, FORWARD | POSTROUTING) if is_ip_chain => {
                vec![view(Some(routed_from), Some(routed_to))]
            }
            (NFPROTO_INET, INET_INGRESS) | (NFPROTO_NETDEV, INGRESS) => {
                // A packet from a port passes this hook on the port and, if it is routed, again on
                // the bridge.
                let links = [from, routed_from].into_iter().filter(is_hooked);
                links.map(|link| view(Some(link), None)).collect()
            }
            // The kernel skips this hook for a packet that the fast path redirects, so its rules
            // matter, too.
            (NFPROTO_NETDEV, EGRESS) => {
                let links = [to, routed_to].into_iter().filter(is_hooked);
                links.map(|link| view(None, Some(link))).collect()
            }
            (NFPROTO_BRIDGE, PREROUTING | INPUT) if from.is_port => vec![view(Some(from), None)],
            (NFPROTO_BRIDGE, FORWARD) if from.is_port && to.is_port => {
                vec![view(Some(from), Some(to))]
            }
            (NFPROTO_BRIDGE, OUTPUT | POSTROUTING) if to.is_port => vec![view(None, Some(to))],
            _ => Vec::new(),
        }
    }

    /// The link that routing sees: the bridge if `link` is one of its ports, otherwise `link`.
    fn routed_link(&self, link: &'a Interface) -> &'a Interface {
        if link.is_port { self.bridge } else { link }
    }

    /// `NFPROTO_IPV4` or `NFPROTO_IPV6`.
    fn family(&self) -> u8 {
        family_of(self.packets.source)
    }

    fn ether_type(&self) -> Vec<Byte> {
        const ETH_P_IP: u16 = 0x0800;
        const ETH_P_IPV6: u16 = 0x86dd;
        let ether_type = IpFamily::of(self.packets.source).choose(ETH_P_IP, ETH_P_IPV6);
        known(&ether_type.to_be_bytes())
    }

    /// What is known about the start of a header. Everything after these bytes varies.
    fn header(&self, header: Header) -> Vec<Byte> {
        match header {
            Header::Link => {
                let both_macs = vec![Byte::CONSTANT; 12];
                [both_macs, self.ether_type()].concat()
            }
            Header::Network => {
                let mut bytes = match IpFamily::of(self.packets.source) {
                    IpFamily::Ipv4 => self.ipv4_before_addresses(),
                    IpFamily::Ipv6 => self.ipv6_before_addresses(),
                };
                bytes.extend(self.address_bytes(self.packets.source));
                bytes.extend(self.address_bytes(self.packets.destination));
                bytes
            }
            Header::Transport => self.transport_header(),
        }
    }

    /// The IPv4 header up to the addresses (RFC 791, section 3.1).
    fn ipv4_before_addresses(&self) -> Vec<Byte> {
        vec![
            // Version 4, and a length of five words.
            Byte::known(0x45),
            // DSCP is constant, and ECN varies.
            Byte::known(0).with_constant(0xfc).with_varying(0x03),
            // Total length and identification.
            Byte::VARYING,
            Byte::VARYING,
            Byte::VARYING,
            Byte::VARYING,
            // The reserved flag and "don't fragment" vary. "More fragments" and the fragment offset
            // are 0.
            Byte::known(0).with_varying(0xc0),
            Byte::known(0),
            // Time to live.
            Byte::CONSTANT,
            Byte::known(self.protocol),
            // Checksum.
            Byte::VARYING,
            Byte::VARYING,
        ]
    }

    /// The IPv6 header up to the addresses (RFC 8200, section 3).
    fn ipv6_before_addresses(&self) -> Vec<Byte> {
        vec![
            // Version 6. DSCP, in the next six bits, is constant. ECN and the start of the flow
            // label vary.
            Byte::known(0x60).with_constant(0x0f),
            Byte::known(0).with_constant(0xc0).with_varying(0x3f),
            // The rest of the flow label, and the payload length.
            Byte::VARYING,
            Byte::VARYING,
            Byte::VARYING,
            Byte::VARYING,
            Byte::known(self.protocol),
            // Hop limit.
            Byte::CONSTANT,
        ]
    }

    /// The bytes of a source or destination address; unknown for a tunnel.
    fn address_bytes(&self, address: IpAddr) -> Vec<Byte> {
        let bytes = known_address(address);
        match self.role {
            Role::Tunnel => vec![Byte::CONSTANT; bytes.len()],
            _ => bytes,
        }
    }

    /// The ports, and for TCP the header up to the flags (RFC 9293, section 3.1).
    fn transport_header(&self) -> Vec<Byte> {
        const ACK: u8 = 0x10;
        const CWR_ECE_PSH: u8 = 0xc8;
        // A tunnel derives its source port from each inner packet.
        let mut bytes = match self.role {
            Role::Tunnel => vec![Byte::VARYING; 2],
            _ => known(&self.packets.source_port.to_be_bytes()),
        };
        bytes.extend(known(&self.packets.destination_port.to_be_bytes()));
        if self.protocol == TCP {
            // The sequence number, the acknowledgement number and the data offset.
            bytes.extend([Byte::VARYING; 9]);
            bytes.push(Byte::known(ACK).with_varying(CWR_ECE_PSH));
        }
        bytes
    }

    /// What is known about `ct status` of an established connection.
    fn status(&self) -> Vec<Byte> {
        const ALWAYS_SET: u32 = IPS_SEEN_REPLY | IPS_CONFIRMED;
        const NEVER_SET: u32 = IPS_SEQ_ADJUST;
        const IPS_NAT_MASK: u32 = IPS_SRC_NAT | IPS_DST_NAT;
        let mut known_bits = ALWAYS_SET | NEVER_SET;
        if self.role != Role::Translated {
            known_bits |= IPS_NAT_MASK;
        }
        // The known bits outside `ALWAYS_SET` are 0. The NAT bits are only known if there is no
        // translation.
        partly_known(ALWAYS_SET, !known_bits)
    }
}

impl Packets for View<'_> {
    fn load(&self, field: &Field) -> Vec<Byte> {
        let role = self.flow.role;
        // The kernel reports a missing interface as the index 0 and an empty name.
        let index =
            |link: Option<&Interface>| known(&link.map_or(0, |link| link.index).to_ne_bytes());
        let name = |link: Option<&Interface>| interface_name(link.map_or("", |link| &link.name));
        match field {
            Field::Value(bytes) => known(bytes),
            Field::Header(header, offset, length) => {
                let bytes = self.flow.header(*header).into_iter().skip(*offset);
                bytes
                    .chain(std::iter::repeat(Byte::VARYING))
                    .take(*length)
                    .collect()
            }
            Field::EtherType => self.flow.ether_type(),
            Field::Family => known(&[self.flow.family()]),
            Field::Protocol => known(&[self.flow.protocol]),
            // Tunnel packets have unknown links and no conntrack entry.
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
            // Bridged packets have no conntrack entry.
            Field::State | Field::IptablesState | Field::Direction | Field::Status
                if role == Role::Bridged =>
            {
                self.load(&Field::Constant)
            }
            Field::InputIndex => index(self.input),
            Field::OutputIndex => index(self.output),
            Field::InputName => name(self.input),
            Field::OutputName => name(self.output),
            Field::State => match role {
                Role::Tunnel => known(&NF_CT_STATE_UNTRACKED_BIT.to_ne_bytes()),
                _ => known(&CT_STATE_ESTABLISHED.to_ne_bytes()),
            },
            Field::IptablesState => match role {
                Role::Tunnel => known(&IPTABLES_UNTRACKED.to_ne_bytes()),
                // The `conntrack` match has a state for each kind of NAT, and we don't know which
                // one applies.
                Role::Translated => partly_known(CT_STATE_ESTABLISHED, IPTABLES_NAT),
                _ => known(&CT_STATE_ESTABLISHED.to_ne_bytes()),
            },
            Field::Direction => known(&[self.flow.is_reply.into()]),
            Field::Status => self.flow.status(),
            // `NAME_LENGTH` is also the size of a register, which is enough for any of these
            // fields.
            Field::Mark
            | Field::ConnectionMark
            | Field::Origin
            | Field::Port
            | Field::BetweenPods(_)
            | Field::IsLocal
            | Field::Constant => {
                vec![Byte::CONSTANT; NAME_LENGTH]
            }
            Field::Varying => vec![Byte::VARYING; NAME_LENGTH],
        }
    }
}

/// The bytes of `value` in host byte order, with `unknown_bits` marked as unknown but the same in
/// all packets.
pub(super) fn partly_known(value: u32, unknown_bits: u32) -> Vec<Byte> {
    let bytes = value
        .to_ne_bytes()
        .into_iter()
        .zip(unknown_bits.to_ne_bytes());
    bytes
        .map(|(value, unknown_bits)| Byte::known(value).with_constant(unknown_bits))
        .collect()
}

/// `NFPROTO_IPV4` or `NFPROTO_IPV6`.
pub(super) fn family_of(address: IpAddr) -> u8 {
    IpFamily::of(address).choose(NFPROTO_IPV4, NFPROTO_IPV6)
}

/// An interface name as it appears in a register: padded with zeros.
pub(super) fn interface_name(name: &str) -> Vec<Byte> {
    let mut bytes = known(name.as_bytes());
    bytes.resize(NAME_LENGTH, Byte::known(0));
    bytes
}
