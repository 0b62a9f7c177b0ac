//! Expressions for frames in a table of the family `bridge`.

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_netfilter::nftables::{MetaKey, Register};

use super::service::{header, meta};
use super::{
    Expr, LINK_HEADER, NETWORK_HEADER, Op, Step, TRANSPORT_HEADER, attribute, bytes, compare,
    compared, load_meta, mask, member, payload, untyped,
};

/// The fields of a frame that contain its source, for [`Expr::frame_source_in_set`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameSource {
    /// `ether saddr . ip saddr`.
    Ipv4,
    /// `ether saddr . ip6 saddr`.
    Ipv6,
    /// `ether saddr . arp saddr ip`.
    ArpFrame,
    /// `arp saddr ether . arp saddr ip`.
    ArpSender,
    /// `ether saddr` and the target address of a neighbour advertisement (RFC 4861, section 4.4).
    NeighbourAdvertisement,
}

impl FrameSource {
    /// Header and offset of the MAC.
    fn mac(self) -> (u32, u32) {
        match self {
            Self::ArpSender => (NETWORK_HEADER, 8),
            _ => (LINK_HEADER, 6),
        }
    }

    /// Header, offset and length of the IP address.
    fn address(self) -> (u32, u32, u32) {
        match self {
            Self::Ipv4 => (NETWORK_HEADER, 12, 4),
            Self::Ipv6 => (NETWORK_HEADER, 8, 16),
            Self::ArpFrame | Self::ArpSender => (NETWORK_HEADER, 14, 4),
            Self::NeighbourAdvertisement => (TRANSPORT_HEADER, 8, 16),
        }
    }

    /// Loads the input interface and the MAC as the start of a key.
    fn load_interface_and_mac(self) -> Expr {
        let (base, offset) = self.mac();
        Expr(vec![
            meta(MetaKey::Iifname, Register::Reg1),
            header(Register::Reg32_04, base, offset, 6),
        ])
    }
}

impl Expr {
    /// `iifname . SOURCE @SET`, with a set of the type `InterfaceMacIpv4`, `InterfaceMacIpv6` or `InterfaceMacTarget`.
    pub fn frame_source_in_set(source: FrameSource, set: &str) -> Self {
        let (base, offset, length) = source.address();
        source.load_interface_and_mac().then(Self(vec![
            header(Register::Reg32_06, base, offset, length),
            member(set),
        ]))
    }

    /// `iifname . ether saddr @SET`, or with the MAC of another source; the set has the type `InterfaceMac`.
    pub fn frame_mac_in_set(source: FrameSource, set: &str) -> Self {
        let lookup = Self(vec![member(set)]);
        source.load_interface_and_mac().then(lookup)
    }

    /// `ether daddr & 01:00:00:00:00:00 == 0`.
    pub fn frame_is_unicast() -> Self {
        Self(vec![
            payload(LINK_HEADER, 0, 4),
            mask(vec![1, 0, 0, 0]),
            compare(vec![0; 4]),
        ])
    }

    /// `oifname @SET`.
    pub fn output_interface_in_set(set: &str) -> Self {
        Self(vec![load_meta(MetaKey::Oifname), member(set)])
    }

    /// `ip saddr NETWORK`, or with the address of another source, which has the family of `network`.
    pub fn frame_address_in(source: FrameSource, network: IpNetwork) -> Self {
        let (base, offset, length) = source.address();
        Self(vec![
            payload(base, offset, length),
            mask(bytes(network.mask())),
            compare(bytes(network.network())),
        ])
    }

    /// Matches an address in `fe80::/64` that is not derived from a MAC: it lacks the bytes `ff:fe` in the middle of its interface
    /// identifier (RFC 4291, appendix A). `source` has an IPv6 address.
    pub fn frame_address_is_opaque_link_local(source: FrameSource) -> Self {
        let (base, offset, _) = source.address();
        Self(vec![
            payload(base, offset, 8),
            compare(vec![0xfe, 0x80, 0, 0, 0, 0, 0, 0]),
            payload(base, offset + 11, 2),
            compared(vec![0xff, 0xfe], Op::NotEqual),
        ])
    }

    /// `meta pkttype != host`: matches frames that are not addressed to the bridge itself.
    pub fn frame_is_for_other_hosts() -> Self {
        /// `NFTA_META_DREG` with `NFT_REG_1`, `NFTA_META_KEY` with `NFT_META_PKTTYPE`, and `PACKET_HOST`.
        const FIELDS: [(u16, u32); 2] = [(1, 1), (2, 19)];
        const HOST: u8 = 0;
        Self(vec![
            untyped("meta", &FIELDS),
            compared(vec![HOST], Op::NotEqual),
        ])
    }

    /// `ether daddr & ff:ff:00:00:00:00 == 01:00:00:00:00:00 ip daddr 224.0.0.0/4`, or the same for IPv6: matches IP multicast (RFC 1112,
    /// section 6.4; RFC 2464, section 7).
    pub fn frame_is_for_group(family: IpFamily) -> Self {
        let (ether_type, mac, offset, [bits, first]) = match family {
            IpFamily::Ipv4 => (0x0800, [0x01, 0x00], 16, [0xf0, 0xe0]),
            IpFamily::Ipv6 => (0x86dd, [0x33, 0x33], 24, [0xff, 0xff]),
        };
        Self::protocol(ether_type).then(Self(vec![
            payload(LINK_HEADER, 0, 2),
            compare(mac.to_vec()),
            payload(NETWORK_HEADER, offset, 4),
            mask(vec![bits, 0, 0, 0]),
            compare(vec![first, 0, 0, 0]),
        ]))
    }

    /// `update @SET { iifname counter }`: counts the frame for its interface, and restarts the timeout of that element.
    pub fn count_input_interface(set: &str) -> Self {
        /// `NFTA_DYNSET_SET_NAME`, `NFTA_DYNSET_OP` with `NFT_DYNSET_OP_UPDATE`, `NFTA_DYNSET_SREG_KEY` with `NFT_REG_1`, and
        /// `NFTA_DYNSET_EXPR`, which contains `NFTA_EXPR_NAME`.
        const SET: u16 = 1;
        const OPERATION: u16 = 3;
        const UPDATE: u32 = 1;
        const KEY: u16 = 4;
        const REGISTER: u32 = 1;
        const EXPRESSION: u16 = 7;
        const NAME: u16 = 1;
        let fields = [
            attribute(SET, &[set.as_bytes(), &[0]].concat()),
            attribute(OPERATION, &UPDATE.to_be_bytes()),
            attribute(KEY, &REGISTER.to_be_bytes()),
            attribute(EXPRESSION | NLA_F_NESTED, &attribute(NAME, b"counter\0")),
        ];
        Self(vec![
            load_meta(MetaKey::Iifname),
            Step::new("dynset", fields.concat()),
        ])
    }

    /// `meta l4proto igmp`.
    pub fn igmp() -> Self {
        /// `IPPROTO_IGMP`.
        const IGMP: u8 = 2;
        Self(vec![load_meta(MetaKey::L4Proto), compare(vec![IGMP])])
    }

    /// `meta protocol ETHERTYPE`.
    pub fn protocol(ether_type: u16) -> Self {
        Self(vec![
            load_meta(MetaKey::EtherTypeProtocol),
            compare(ether_type.to_be_bytes().to_vec()),
        ])
    }

    /// `icmpv6 type TYPE`.
    pub fn icmpv6_type(message_type: u8) -> Self {
        /// `IPPROTO_ICMPV6`.
        const ICMPV6: u8 = 58;
        Self(vec![
            load_meta(MetaKey::L4Proto),
            compare(vec![ICMPV6]),
            payload(TRANSPORT_HEADER, 0, 1),
            compare(vec![message_type]),
        ])
    }

    /// `icmpv6 type mld2-listener-report @th,96,104 0xff0200000000000000000001ff`: matches MLDv2 reports that begin with a solicited-node
    /// address (RFC 3810, section 5.2; RFC 4291, section 2.7.1).
    pub fn solicited_node_report() -> Self {
        const REPORT: u8 = 143;
        const PREFIX: [u8; 13] = [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff];
        Self::icmpv6_type(REPORT).then(Self(vec![
            payload(TRANSPORT_HEADER, 12, 13),
            compare(PREFIX.to_vec()),
        ]))
    }

    /// `udp sport PORT`.
    pub fn udp_source_port(port: u16) -> Self {
        /// `IPPROTO_UDP`.
        const UDP: u8 = 17;
        Self(vec![
            load_meta(MetaKey::L4Proto),
            compare(vec![UDP]),
            payload(TRANSPORT_HEADER, 0, 2),
            compare(port.to_be_bytes().to_vec()),
        ])
    }
}
