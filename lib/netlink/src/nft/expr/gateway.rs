//! Expressions for packets that leave through a gateway: next-hop matches and source NAT.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink_packet_netfilter::nftables::Register;

use super::rewrite::load_reply;
use super::{
    AddressField, Expr, NFT_CT_DST_IP, NFT_CT_DST_IP6, NFT_NAT_SNAT, Op, Step, compare,
    compare_with, encode_step, load_constant, mask, nat, octets,
};
use crate::netfilter::{NF_NAT_RANGE_PROTO_RANDOM_FULLY, NFT_REG_1, NFTA_NAT_REG_PROTO_MIN};

impl Expr {
    /// `rt ip nexthop ADDRESS`, or `rt ip6 nexthop`: matches routed packets by their gateway, or by
    /// their destination if the route has no gateway.
    pub fn next_hop(address: IpAddr) -> Self {
        let family = IpFamily::of(address);
        Self::of_family(family).then(Self(vec![load_next_hop(family), compare(octets(address))]))
    }

    /// `rt ip nexthop NETWORK`, or `rt ip6 nexthop`.
    pub fn next_hop_in(network: IpNetwork) -> Self {
        Self(vec![
            load_next_hop(IpFamily::of(network.ip())),
            mask(octets(network.mask())),
            compare(octets(network.network())),
        ])
    }

    /// `rt ip nexthop != @SET`, or `rt ip6 nexthop`.
    pub fn next_hop_missing_in_set(family: IpFamily, set: &str) -> Self {
        Self(vec![load_next_hop(family)]).but_not_in_set(set)
    }

    /// `ct reply ip daddr ADDRESS`, or `ip6 daddr`: matches the connections that have this source
    /// after NAT.
    pub fn ct_translated_source(address: IpAddr) -> Self {
        let family = IpFamily::of(address);
        let key = family.choose(NFT_CT_DST_IP, NFT_CT_DST_IP6);
        Self::of_family(family).then(Self(vec![
            load_reply(key, NFT_REG_1),
            compare(octets(address)),
        ]))
    }

    /// `ct reply ip daddr != NETWORK`, or `ip6 daddr`: matches the connections whose source after
    /// NAT is outside this network.
    pub fn ct_translated_source_outside(network: IpNetwork) -> Self {
        let family = IpFamily::of(network.ip());
        let key = family.choose(NFT_CT_DST_IP, NFT_CT_DST_IP6);
        Self::of_family(family).then(Self(vec![
            load_reply(key, NFT_REG_1),
            mask(octets(network.mask())),
            compare_with(octets(network.network()), Op::NotEqual),
        ]))
    }

    /// `snat ip to ip saddr`, or the same for IPv6: keeps all later NAT chains from translating
    /// the connection. The kernel still changes the source port if it clashes.
    pub fn keep_source(family: IpFamily) -> Self {
        Self::of_family(family).then(Self(vec![
            AddressField::Source.load(family),
            nat(NFT_NAT_SNAT, family, &[]),
        ]))
    }

    /// `snat to ADDRESS fully-random`, which also randomizes the source port.
    pub fn snat_randomly_to(address: IpAddr) -> Self {
        const NFTA_NAT_FLAGS: u16 = 7;
        let family = IpFamily::of(address);
        let flags = [(NFTA_NAT_FLAGS, NF_NAT_RANGE_PROTO_RANDOM_FULLY)];
        Self::of_family(family).then(Self(vec![
            load_constant(Register::Reg1, octets(address)),
            nat(NFT_NAT_SNAT, family, &flags),
        ]))
    }

    /// `snat to ADDRESS:FIRST-LAST`, after an expression that has checked the protocol.
    pub fn snat_to_ports(address: IpAddr, ports: &RangeInclusive<u16>) -> Self {
        const NFTA_NAT_REG_PROTO_MAX: u16 = 6;
        let family = IpFamily::of(address);
        let registers = [
            (NFTA_NAT_REG_PROTO_MIN, Register::Reg2.into()),
            (NFTA_NAT_REG_PROTO_MAX, Register::Reg3.into()),
        ];
        Self::of_family(family).then(Self(vec![
            load_constant(Register::Reg1, octets(address)),
            load_constant(Register::Reg2, ports.start().to_be_bytes().into()),
            load_constant(Register::Reg3, ports.end().to_be_bytes().into()),
            nat(NFT_NAT_SNAT, family, &registers),
        ]))
    }
}

/// Loads the next hop of the packet's route. The rule does not match if the packet is of the other
/// address family or has no route.
fn load_next_hop(family: IpFamily) -> Step {
    const NFTA_RT_DREG: u16 = 1;
    const NFTA_RT_KEY: u16 = 2;
    const NFT_RT_NEXTHOP4: u32 = 1;
    const NFT_RT_NEXTHOP6: u32 = 2;
    let key = family.choose(NFT_RT_NEXTHOP4, NFT_RT_NEXTHOP6);
    encode_step("rt", &[(NFTA_RT_DREG, NFT_REG_1), (NFTA_RT_KEY, key)])
}
