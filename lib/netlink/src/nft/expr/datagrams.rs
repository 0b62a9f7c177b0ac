//! Expressions that tell a node's own datagrams from those that it forwards or translates.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink_packet_core::NLA_F_NESTED;
use netlink_packet_netfilter::nftables::{MetaKey, Register};

use super::{
    Expr, Field, Op, Step, TRANSPORT_HEADER, attribute, bytes, compare, compared, load, load_meta,
    mask, payload, untyped,
};

/// `NFTA_MASQ_FLAGS`, `NFTA_MASQ_REG_PROTO_MIN`, `NFTA_MASQ_REG_PROTO_MAX`.
const MASQUERADE_FIELDS: [u16; 3] = [1, 2, 3];

impl Expr {
    /// `meta l4proto udp`.
    pub fn udp() -> Self {
        /// `IPPROTO_UDP`.
        const UDP: u8 = 17;
        Self(vec![load_meta(MetaKey::L4Proto), compare(vec![UDP])])
    }

    /// `udp dport PORT vxlan vni & ~IGNORED == VNI & ~IGNORED`: matches the VNIs that differ from `vni` in the bits of `ignored` only.
    pub fn vxlan_ignoring(port: u16, vni: u32, ignored: u32) -> Self {
        // The VNI and a reserved byte end the VXLAN header, which follows the UDP header (RFC 7348, section 5).
        let field = |vni: u32| (vni << 8).to_be_bytes().to_vec();
        Self::udp_destination_port(port).then(Self(vec![
            payload(TRANSPORT_HEADER, 8 + 4, 4),
            mask(field(!ignored)),
            compare(field(vni & !ignored)),
        ]))
    }

    /// `th sport FIRST-LAST`, or `!= FIRST-LAST`.
    pub fn source_ports(ports: &RangeInclusive<u16>, op: Op) -> Self {
        /// `NFTA_RANGE_SREG`, `NFTA_RANGE_OP`, `NFTA_RANGE_FROM_DATA`, `NFTA_RANGE_TO_DATA`; `NFTA_DATA_VALUE`.
        const FIELDS: [u16; 4] = [1, 2, 3 | NLA_F_NESTED, 4 | NLA_F_NESTED];
        const VALUE: u16 = 1;
        let bound = |port: &u16| attribute(VALUE, &port.to_be_bytes());
        let fields = [
            attribute(FIELDS[0], &u32::from(Register::Reg1).to_be_bytes()),
            // `NFT_RANGE_EQ` is 0, `NFT_RANGE_NEQ` is 1.
            attribute(FIELDS[1], &u32::from(op == Op::NotEqual).to_be_bytes()),
            attribute(FIELDS[2], &bound(ports.start())),
            attribute(FIELDS[3], &bound(ports.end())),
        ];
        Self(vec![
            payload(TRANSPORT_HEADER, 0, 2),
            Step::new("range", fields.concat()),
        ])
    }

    /// `ip daddr & HOST_MASK == ADDRESS & HOST_MASK`, or the same for IPv6: matches the address at the position of `address` in every
    /// network with its prefix length.
    pub fn destination_host_part(address: IpNetwork) -> Self {
        let host_mask: Vec<u8> = bytes(address.mask()).iter().map(|byte| !byte).collect();
        let parts = bytes(address.ip()).into_iter().zip(&host_mask);
        let host_part = parts.map(|(byte, mask)| byte & mask).collect();
        let family = IpFamily::of(address.ip());
        Self::of_family(family).then(Self(vec![
            Field::Destination.load(family),
            mask(host_mask),
            compare(host_part),
        ]))
    }

    /// `ip daddr ADDRESS`, after an expression that has checked the address family.
    pub fn destination_address(address: IpAddr) -> Self {
        Self(vec![
            Field::Destination.load(IpFamily::of(address)),
            compare(bytes(address)),
        ])
    }

    /// `ct original proto-dst != PORT`: matches connections that were opened to another port.
    pub fn ct_original_port_differs(port: u16) -> Self {
        /// `NFTA_CT_DREG`, `NFTA_CT_KEY`, `NFTA_CT_DIRECTION`; `NFT_CT_PROTO_DST`, `IP_CT_DIR_ORIGINAL`.
        const FIELDS: [u16; 3] = [1, 2, 3];
        const DESTINATION_PORT: u32 = 12;
        const ORIGINAL: u8 = 0;
        let fields = [
            attribute(FIELDS[0], &u32::from(Register::Reg1).to_be_bytes()),
            attribute(FIELDS[1], &DESTINATION_PORT.to_be_bytes()),
            attribute(FIELDS[2], &[ORIGINAL]),
        ];
        Self(vec![
            Step::new("ct", fields.concat()),
            compared(port.to_be_bytes().to_vec(), Op::NotEqual),
        ])
    }

    /// `masquerade to :FIRST-LAST`.
    pub fn masquerade_to(ports: &RangeInclusive<u16>) -> Self {
        /// `NF_NAT_RANGE_PROTO_SPECIFIED`.
        const PORTS: u32 = 1 << 1;
        let values = [PORTS, Register::Reg1.into(), Register::Reg2.into()];
        let fields: Vec<_> = MASQUERADE_FIELDS.into_iter().zip(values).collect();
        Self(vec![
            load(Register::Reg1, ports.start().to_be_bytes().into()),
            load(Register::Reg2, ports.end().to_be_bytes().into()),
            untyped("masq", &fields),
        ])
    }

    /// `masquerade fully-random`: does not keep the source port.
    pub fn masquerade_randomly() -> Self {
        /// `NF_NAT_RANGE_PROTO_RANDOM_FULLY`.
        const RANDOM: u32 = 1 << 4;
        Self(vec![untyped("masq", &[(MASQUERADE_FIELDS[0], RANDOM)])])
    }
}
