//! Expressions for frames in `bridge` family tables.
//!
//! The expressions that take a `FrameSource` read fixed offsets without checking the frame's
//! protocol. An earlier match or the chain must ensure that it is the right one.

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_netfilter::nftables::{MetaKey, Register};

use super::{
    AddressField, Expr, ICMPV6, MAC_LENGTH, NFTA_DYNSET_EXPR, Op, SOURCE_MAC_OFFSET, Step,
    address_length, attribute, compare, compare_with, encode_step, is_in_set, load_meta,
    load_meta_into, load_payload, load_payload_into, mask, octets, update_set,
};
use crate::netfilter::{
    NFT_PAYLOAD_LL_HEADER, NFT_PAYLOAD_NETWORK_HEADER, NFT_PAYLOAD_TRANSPORT_HEADER, NFT_REG_1,
    NFTA_EXPR_NAME, NFTA_META_DREG, NFTA_META_KEY,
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

/// The location of a field in a frame.
#[derive(Clone, Copy)]
struct Location {
    /// The header, such as [`NETWORK_HEADER`].
    base: u32,
    offset: u32,
    length: u32,
}

impl Location {
    fn load_into(self, register: Register) -> Step {
        load_payload_into(register, self.base, self.offset, self.length)
    }
}

impl FrameSource {
    fn mac(self) -> Location {
        /// The offset of the sender's MAC in an ARP packet (RFC 826).
        const ARP_SENDER_MAC: u32 = 8;
        if self == Self::ArpSender {
            Location {
                base: NFT_PAYLOAD_NETWORK_HEADER,
                offset: ARP_SENDER_MAC,
                length: MAC_LENGTH,
            }
        } else {
            Location {
                base: NFT_PAYLOAD_LL_HEADER,
                offset: SOURCE_MAC_OFFSET,
                length: MAC_LENGTH,
            }
        }
    }

    fn address(self) -> Location {
        /// The offsets of the sender's address in an ARP packet, and of the target in a neighbour
        /// advertisement.
        const ARP_SENDER_ADDRESS: u32 = 14;
        const TARGET_ADDRESS: u32 = 8;
        let ip_source = |family| Location {
            base: NFT_PAYLOAD_NETWORK_HEADER,
            offset: AddressField::Source.offset(family),
            length: address_length(family),
        };
        match self {
            Self::Ipv4 => ip_source(IpFamily::Ipv4),
            Self::Ipv6 => ip_source(IpFamily::Ipv6),
            Self::ArpFrame | Self::ArpSender => Location {
                base: NFT_PAYLOAD_NETWORK_HEADER,
                offset: ARP_SENDER_ADDRESS,
                length: 4,
            },
            Self::NeighbourAdvertisement => Location {
                base: NFT_PAYLOAD_TRANSPORT_HEADER,
                offset: TARGET_ADDRESS,
                length: 16,
            },
        }
    }

    /// Loads the input interface and the MAC as the start of a key. They fill the registers
    /// `Reg32_00` to `Reg32_05`.
    fn load_interface_and_mac(self) -> Expr {
        Expr(vec![
            load_meta_into(MetaKey::Iifname, Register::Reg1),
            self.mac().load_into(Register::Reg32_04),
        ])
    }
}

impl Expr {
    /// `iifname . SOURCE @SET`, with a set of the type `InterfaceMacIpv4`, `InterfaceMacIpv6` or
    /// `InterfaceMacTarget`.
    pub fn frame_source_in_set(source: FrameSource, set: &str) -> Self {
        source.load_interface_and_mac().then(Self(vec![
            source.address().load_into(Register::Reg32_06),
            is_in_set(set),
        ]))
    }

    /// `iifname . ether saddr @SET`, with the MAC field that `source` selects. The set's type is
    /// `InterfaceMac`.
    pub fn frame_mac_in_set(source: FrameSource, set: &str) -> Self {
        let lookup = Self(vec![is_in_set(set)]);
        source.load_interface_and_mac().then(lookup)
    }

    /// `ether daddr & 01:00:00:00:00:00 == 0`: the group bit in the first byte of the frame is not
    /// set.
    pub fn frame_is_unicast() -> Self {
        Self(vec![
            // The mask keeps one bit of the first byte, and clears the other three bytes.
            load_payload(NFT_PAYLOAD_LL_HEADER, 0, 4),
            mask(vec![1, 0, 0, 0]),
            compare(vec![0; 4]),
        ])
    }

    /// `oifname @SET`.
    pub fn output_interface_in_set(set: &str) -> Self {
        Self(vec![load_meta(MetaKey::Oifname), is_in_set(set)])
    }

    /// `ip saddr NETWORK`, with the address field that `source` selects. Its family must match
    /// `network`'s.
    pub fn frame_address_in(source: FrameSource, network: IpNetwork) -> Self {
        Self(vec![
            source.address().load_into(Register::Reg1),
            mask(octets(network.mask())),
            compare(octets(network.network())),
        ])
    }

    /// Matches an address in `fe80::/64` that is not derived from a MAC: it lacks the bytes `ff:fe`
    /// in the middle of its interface identifier (RFC 4291, appendix A). `source` must select an
    /// IPv6 address.
    pub fn frame_address_is_opaque_link_local(source: FrameSource) -> Self {
        /// The offset of `ff:fe` in an address that is derived from a MAC.
        const FILLER_OFFSET: u32 = 11;
        let Location { base, offset, .. } = source.address();
        Self(vec![
            load_payload(base, offset, 8),
            compare(vec![0xfe, 0x80, 0, 0, 0, 0, 0, 0]),
            load_payload(base, offset + FILLER_OFFSET, 2),
            compare_with(vec![0xff, 0xfe], Op::NotEqual),
        ])
    }

    /// `meta pkttype != host`: matches frames that are not addressed to the bridge itself.
    pub fn frame_is_for_other_hosts() -> Self {
        const NFT_META_PKTTYPE: u32 = 19;
        const PACKET_HOST: u8 = 0;
        let fields = [
            (NFTA_META_DREG, NFT_REG_1),
            (NFTA_META_KEY, NFT_META_PKTTYPE),
        ];
        Self(vec![
            encode_step("meta", &fields),
            compare_with(vec![PACKET_HOST], Op::NotEqual),
        ])
    }

    /// `ether daddr & ff:ff:00:00:00:00 == 01:00:00:00:00:00 ip daddr 224.0.0.0/4`, or the same for
    /// IPv6: matches IP multicast (RFC 1112, section 6.4; RFC 2464, section 7).
    pub fn frame_is_for_group(family: IpFamily) -> Self {
        const ETH_P_IP: u16 = 0x0800;
        const ETH_P_IPV6: u16 = 0x86dd;
        let mac_prefix = family.choose([0x01, 0x00], [0x33, 0x33]);
        // The first byte of 224.0.0.0/4 or ff00::/8, and of its mask.
        let first_byte = family.choose(0xe0, 0xff);
        let first_byte_mask = family.choose(0xf0, 0xff);
        Self::protocol(family.choose(ETH_P_IP, ETH_P_IPV6)).then(Self(vec![
            load_payload(NFT_PAYLOAD_LL_HEADER, 0, 2),
            compare(mac_prefix.to_vec()),
            // Only the first of these four bytes of the address is compared: the mask clears the
            // others.
            load_payload(
                NFT_PAYLOAD_NETWORK_HEADER,
                AddressField::Destination.offset(family),
                4,
            ),
            mask(vec![first_byte_mask, 0, 0, 0]),
            compare(vec![first_byte, 0, 0, 0]),
        ]))
    }

    /// `update @SET { iifname counter }`: counts the frame against its input interface, and resets
    /// that element's timeout.
    pub fn count_input_interface(set: &str) -> Self {
        let counter = attribute(NFTA_EXPR_NAME, b"counter\0");
        let expression = attribute(NFTA_DYNSET_EXPR | NLA_F_NESTED, &counter);
        Self(vec![
            load_meta(MetaKey::Iifname),
            update_set(set, &expression),
        ])
    }

    /// `meta l4proto igmp`.
    pub fn igmp() -> Self {
        /// `IPPROTO_IGMP`.
        const IGMP: u8 = 2;
        Self::transport(IGMP)
    }

    /// `meta protocol ETHERTYPE`.
    pub fn protocol(ether_type: u16) -> Self {
        Self(vec![
            load_meta(MetaKey::EtherTypeProtocol),
            compare(ether_type.to_be_bytes().to_vec()),
        ])
    }

    /// `meta protocol ip`, or `ip6`.
    pub fn frame_of_family(family: IpFamily) -> Self {
        // `ETH_P_IP` and `ETH_P_IPV6`, include/uapi/linux/if_ether.h.
        Self::protocol(family.choose(0x0800, 0x86dd))
    }

    /// `meta l4proto PROTOCOL`.
    pub fn transport(protocol: u8) -> Self {
        Self(vec![load_meta(MetaKey::L4Proto), compare(vec![protocol])])
    }

    /// `icmp type echo-request`, or `icmpv6 type echo-request`, in a frame.
    pub fn frame_with_echo_request(family: IpFamily) -> Self {
        let (protocol, message_type) = family.choose((1, 8), (ICMPV6, 128));
        Self::frame_of_family(family).then(Self::icmp(protocol, message_type))
    }

    /// `icmp type destination-unreachable`, or the same for ICMPv6, in a frame.
    pub fn frame_with_unreachable(family: IpFamily) -> Self {
        let (protocol, message_type) = family.choose((1, 3), (ICMPV6, 1));
        Self::frame_of_family(family).then(Self::icmp(protocol, message_type))
    }

    /// `ip frag-off & 0x1fff != 0`, or `frag frag-off != 0`: matches a fragment that is not the
    /// first. A port match cannot tell: on Linux 6.12 and older, it reads other bytes of such a
    /// fragment (`nft_payload_fast_eval`, net/netfilter/nf_tables_core.c).
    pub fn frame_with_later_fragment(family: IpFamily) -> Self {
        const FRAGMENT_HEADER: u8 = 44;
        let (offset, bits) = match family {
            IpFamily::Ipv4 => (load_payload(NFT_PAYLOAD_NETWORK_HEADER, 6, 2), [0x1f, 0xff]),
            IpFamily::Ipv6 => (load_extension_header(FRAGMENT_HEADER, 2, 2), [0xff, 0xf8]),
        };
        let is_later = compare_with(vec![0, 0], Op::NotEqual);
        Self::frame_of_family(family).then(Self(vec![offset, mask(bits.into()), is_later]))
    }

    /// `meta l4proto != ipv6-icmp`.
    pub fn not_icmpv6() -> Self {
        Self(vec![
            load_meta(MetaKey::L4Proto),
            compare_with(vec![ICMPV6], Op::NotEqual),
        ])
    }

    /// `icmpv6 type TYPE`.
    pub fn icmpv6_type(message_type: u8) -> Self {
        Self::icmp(ICMPV6, message_type)
    }

    /// `icmpv6 type mld2-listener-report @th,96,104 0xff0200000000000000000001ff`: matches MLDv2
    /// reports that begin with a solicited-node address (RFC 3810, section 5.2; RFC 4291, section
    /// 2.7.1).
    pub fn solicited_node_report() -> Self {
        const REPORT: u8 = 143;
        /// The offset of the group in the first record of a report.
        const FIRST_GROUP_OFFSET: u32 = 12;
        /// ff02::1:ff00:0/104.
        const PREFIX: [u8; 13] = [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff];
        Self::icmpv6_type(REPORT).then(Self(vec![
            load_payload(NFT_PAYLOAD_TRANSPORT_HEADER, FIRST_GROUP_OFFSET, 13),
            compare(PREFIX.to_vec()),
        ]))
    }

    /// `udp sport PORT`.
    pub fn udp_source_port(port: u16) -> Self {
        Self::udp().then(Self::source_port(port, Op::Equal))
    }
}

/// Loads bytes of an IPv6 extension header. The rule ends if the packet has no such header.
fn load_extension_header(kind: u8, offset: u32, length: u32) -> Step {
    // `enum nft_exthdr_attributes`, include/uapi/linux/netfilter/nf_tables.h.
    const DREG: u16 = 1;
    const TYPE: u16 = 2;
    const OFFSET: u16 = 3;
    const LEN: u16 = 4;
    const FLAGS: u16 = 5;
    const OP: u16 = 6;
    let fields = [
        attribute(DREG, &NFT_REG_1.to_be_bytes()),
        attribute(TYPE, &[kind]),
        attribute(OFFSET, &offset.to_be_bytes()),
        attribute(LEN, &length.to_be_bytes()),
        // The defaults, which a dump includes.
        attribute(FLAGS, &0_u32.to_be_bytes()),
        attribute(OP, &0_u32.to_be_bytes()),
    ];
    Step::new("exthdr", fields.concat())
}
