//! Lookups of the requested service in maps with keys made by `Key::service` (protocol and port) or `Key::service_at`
//! (with the destination address).

use base::IpFamily;
use netlink_packet_netfilter::nftables::{Expressions, Lookup, Meta, MetaKey, Payload, Register};

use super::{Expr, NETWORK_HEADER, Step, TRANSPORT_HEADER, member, untyped};

/// The key of a service map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceKey {
    /// The address family of the packets.
    pub family: IpFamily,
    /// Whether the key contains the destination address: `ip daddr . meta l4proto . th dport`.
    pub by_address: bool,
}

impl Expr {
    /// `meta l4proto . th dport vmap @MAP`.
    pub fn service_vmap(service: ServiceKey, map: &str) -> Self {
        Self::of_family(service.family)
            .then(Self(service.load()))
            .then(look_up(map, Register::Verdict))
    }

    /// `meta l4proto . th dport . iifname @SET`.
    pub fn service_interface_in_set(service: ServiceKey, set: &str) -> Self {
        let link = match (service.by_address, service.family) {
            (false, _) => Register::Reg32_02,
            (true, IpFamily::Ipv4) => Register::Reg32_03,
            (true, IpFamily::Ipv6) => Register::Reg32_06,
        };
        Self::of_family(service.family)
            .then(Self(service.load()))
            .then(Self(vec![meta(MetaKey::Iifname, link), member(set)]))
    }

    /// `dnat ip to meta l4proto . th dport map @MAP`.
    pub fn service_dnat(service: ServiceKey, map: &str) -> Self {
        Self::of_family(service.family)
            .then(Self(service.load()))
            .then(Self::dnat_by_map(service.family, map))
    }

    /// Translates to the address and port that a map has for the loaded key.
    pub(super) fn dnat_by_map(family: IpFamily, map: &str) -> Self {
        /// `NFTA_NAT_TYPE`, `_FAMILY`, `_REG_ADDR_MIN`, `_REG_PROTO_MIN`; `NFT_NAT_DNAT`.
        const FIELDS: [u16; 4] = [1, 2, 3, 5];
        const DNAT: u32 = 1;
        let (family, port) = family.choose((2, Register::Reg32_01), (10, Register::Reg2));
        let values = [DNAT, family, Register::Reg1.into(), port.into()];
        let fields: Vec<_> = FIELDS.into_iter().zip(values).collect();
        look_up(map, Register::Reg1).then(Self(vec![untyped("nat", &fields)]))
    }

    /// `dnat ip to ip daddr map @MAP`, for a map from address to address. The port stays.
    pub fn address_dnat(family: IpFamily, map: &str) -> Self {
        /// `NFTA_NAT_TYPE`, `_FAMILY`, `_REG_ADDR_MIN`; `NFT_NAT_DNAT`.
        const FIELDS: [u16; 3] = [1, 2, 3];
        const DNAT: u32 = 1;
        let (offset, length) = family.choose((16, 4), (24, 16));
        let destination = header(Register::Reg1, NETWORK_HEADER, offset, length);
        let values = [DNAT, family.choose(2, 10), Register::Reg1.into()];
        let fields: Vec<_> = FIELDS.into_iter().zip(values).collect();
        Self::of_family(family)
            .then(Self(vec![destination]))
            .then(look_up(map, Register::Reg1))
            .then(Self(vec![untyped("nat", &fields)]))
    }
}

impl ServiceKey {
    /// Loads the parts of the key into consecutive registers of four bytes.
    pub(super) fn load(self) -> Vec<Step> {
        let (mut steps, protocol, port) = match (self.by_address, self.family) {
            (false, _) => (Vec::new(), Register::Reg1, Register::Reg32_01),
            (true, IpFamily::Ipv4) => (
                vec![header(Register::Reg1, NETWORK_HEADER, 16, 4)],
                Register::Reg32_01,
                Register::Reg32_02,
            ),
            (true, IpFamily::Ipv6) => (
                vec![header(Register::Reg1, NETWORK_HEADER, 24, 16)],
                Register::Reg2,
                Register::Reg32_05,
            ),
        };
        steps.push(meta(MetaKey::L4Proto, protocol));
        steps.push(header(port, TRANSPORT_HEADER, 2, 2));
        steps
    }
}

pub(super) fn meta(key: MetaKey, register: Register) -> Step {
    Expressions::Meta(vec![Meta::Key(key), Meta::DestinationRegister(register)]).into()
}

pub(super) fn header(register: Register, base: u32, offset: u32, length: u32) -> Step {
    Expressions::Payload(vec![
        Payload::DestinationRegister(register),
        Payload::Base(base),
        Payload::Offset(offset),
        Payload::Len(length),
    ])
    .into()
}

fn look_up(map: &str, into: Register) -> Expr {
    Expr(vec![
        Expressions::Lookup(vec![
            Lookup::Set(map.to_owned()),
            Lookup::SourceRegister(Register::Reg1),
            Lookup::DestinationRegister(into),
        ])
        .into(),
    ])
}
