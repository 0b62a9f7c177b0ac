//! Expressions for frames in a table of the family `bridge`.

use netlink_packet_netfilter::nftables::{MetaKey, Register};

use super::service::{header, meta};
use super::{
    Expr, LINK_HEADER, NETWORK_HEADER, TRANSPORT_HEADER, compare, load_meta, member, payload,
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

impl Expr {
    /// `iifname . SOURCE @SET`, with a set of the type `InterfaceMacIpv4` or `InterfaceMacIpv6`.
    pub fn frame_source_in_set(source: FrameSource, set: &str) -> Self {
        let frame_mac = (LINK_HEADER, 6);
        let (mac, (base, offset, length)) = match source {
            FrameSource::Ipv4 => (frame_mac, (NETWORK_HEADER, 12, 4)),
            FrameSource::Ipv6 => (frame_mac, (NETWORK_HEADER, 8, 16)),
            FrameSource::ArpFrame => (frame_mac, (NETWORK_HEADER, 14, 4)),
            FrameSource::ArpSender => ((NETWORK_HEADER, 8), (NETWORK_HEADER, 14, 4)),
            FrameSource::NeighbourAdvertisement => (frame_mac, (TRANSPORT_HEADER, 8, 16)),
        };
        Self(vec![
            meta(MetaKey::Iifname, Register::Reg1),
            header(Register::Reg32_04, mac.0, mac.1, 6),
            header(Register::Reg32_06, base, offset, length),
            member(set),
        ])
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
