//! Expressions that distinguish a node's own datagrams from forwarded or translated ones, and that
//! choose the source port when masquerading.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_netfilter::nftables::{MetaKey, Register};

use super::rewrite::load_original;
use super::{
    AddressField, Expr, NFT_CT_PROTO_DST, Op, Step, UDP, VNI_OFFSET, attribute, compare,
    compare_with, encode_step, load_constant, load_meta, load_payload, load_source_port, mask,
    octets,
};
use crate::netfilter::{
    NF_NAT_RANGE_PROTO_RANDOM_FULLY, NFT_PAYLOAD_TRANSPORT_HEADER, NFT_RANGE_EQ, NFT_REG_1,
    NFTA_DATA_VALUE, NFTA_RANGE_FROM_DATA, NFTA_RANGE_OP, NFTA_RANGE_SREG, NFTA_RANGE_TO_DATA,
};

const NFTA_MASQ_FLAGS: u16 = 1;

impl Expr {
    /// `meta l4proto udp`.
    pub fn udp() -> Self {
        Self(vec![load_meta(MetaKey::L4Proto), compare(vec![UDP])])
    }

    /// `udp dport PORT vxlan vni & ~IGNORED == VNI & ~IGNORED`: matches `vni`, disregarding the
    /// bits in `ignored`.
    pub fn vxlan_ignoring(port: u16, vni: u32, ignored: u32) -> Self {
        // Compare four bytes: the VNI's three, plus a reserved byte that the mask clears.
        let with_reserved_byte = |vni: u32| (vni << 8).to_be_bytes().to_vec();
        Self::udp_destination_port(port).then(Self(vec![
            load_payload(NFT_PAYLOAD_TRANSPORT_HEADER, VNI_OFFSET, 4),
            mask(with_reserved_byte(!ignored)),
            compare(with_reserved_byte(vni & !ignored)),
        ]))
    }

    /// `th sport FIRST-LAST`, or `!= FIRST-LAST`.
    pub fn source_ports(ports: &RangeInclusive<u16>, op: Op) -> Self {
        const NFT_RANGE_NEQ: u32 = 1;
        let operator = match op {
            Op::Equal => NFT_RANGE_EQ,
            Op::NotEqual => NFT_RANGE_NEQ,
        };
        let bound = |port: &u16| attribute(NFTA_DATA_VALUE, &port.to_be_bytes());
        let fields = [
            attribute(NFTA_RANGE_SREG, &NFT_REG_1.to_be_bytes()),
            attribute(NFTA_RANGE_OP, &operator.to_be_bytes()),
            attribute(NFTA_RANGE_FROM_DATA | NLA_F_NESTED, &bound(ports.start())),
            attribute(NFTA_RANGE_TO_DATA | NLA_F_NESTED, &bound(ports.end())),
        ];
        Self(vec![
            load_source_port(),
            Step::new("range", fields.concat()),
        ])
    }

    /// `ip daddr & HOST_MASK == ADDRESS & HOST_MASK`, or the same for IPv6: matches any address
    /// with the same host part as `address`, whatever its network.
    pub fn destination_host_part(address: IpNetwork) -> Self {
        let host_mask: Vec<u8> = octets(address.mask()).iter().map(|byte| !byte).collect();
        let parts = octets(address.ip()).into_iter().zip(&host_mask);
        let host_part = parts.map(|(byte, mask)| byte & mask).collect();
        let family = IpFamily::of(address.ip());
        Self::of_family(family).then(Self(vec![
            AddressField::Destination.load(family),
            mask(host_mask),
            compare(host_part),
        ]))
    }

    /// `ip daddr ADDRESS`, after an expression that has checked the address family.
    pub fn destination_address(address: IpAddr) -> Self {
        Self(vec![
            AddressField::Destination.load(IpFamily::of(address)),
            compare(octets(address)),
        ])
    }

    /// `ct original proto-dst != PORT`: matches connections that were opened to another port.
    pub fn ct_original_port_differs(port: u16) -> Self {
        Self(vec![
            load_original(NFT_CT_PROTO_DST, NFT_REG_1),
            compare_with(port.to_be_bytes().to_vec(), Op::NotEqual),
        ])
    }

    /// `masquerade to :FIRST-LAST`.
    pub fn masquerade_to(ports: &RangeInclusive<u16>) -> Self {
        const NFTA_MASQ_REG_PROTO_MIN: u16 = 2;
        const NFTA_MASQ_REG_PROTO_MAX: u16 = 3;
        const NF_NAT_RANGE_PROTO_SPECIFIED: u32 = 1 << 1;
        let fields = [
            (NFTA_MASQ_FLAGS, NF_NAT_RANGE_PROTO_SPECIFIED),
            (NFTA_MASQ_REG_PROTO_MIN, Register::Reg1.into()),
            (NFTA_MASQ_REG_PROTO_MAX, Register::Reg2.into()),
        ];
        Self(vec![
            load_constant(Register::Reg1, ports.start().to_be_bytes().into()),
            load_constant(Register::Reg2, ports.end().to_be_bytes().into()),
            encode_step("masq", &fields),
        ])
    }

    /// `masquerade fully-random`: does not keep the source port.
    pub fn masquerade_randomly() -> Self {
        Self(vec![encode_step(
            "masq",
            &[(NFTA_MASQ_FLAGS, NF_NAT_RANGE_PROTO_RANDOM_FULLY)],
        )])
    }
}
