//! Lookups of the requested service in maps with keys made by `Key::service` (protocol and port) or
//! `Key::service_at` (with the destination address).

use base::IpFamily;
use netlink_packet_netfilter::nftables::{MetaKey, Register};

use super::{
    AddressField, DESTINATION_PORT_OFFSET, Expr, NFTA_FIB_F_DADDR, Op, RTN_LOCAL, Step, compare,
    is_in_set, load_meta, load_meta_into, load_port_into, look_up, nat,
};
use crate::netfilter::{NFT_NAT_DNAT, NFTA_FIB_F_IIF, NFTA_NAT_REG_PROTO_MIN};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceKey {
    pub family: IpFamily,
    /// Whether the key contains the destination address: `ip daddr . meta l4proto . th dport`.
    pub by_address: bool,
}

impl Expr {
    /// `meta l4proto . th dport vmap @MAP`.
    pub fn service_vmap(service: ServiceKey, map: &str) -> Self {
        Self::of_family(service.family)
            .then(Self(service.load()))
            .then(Self(vec![look_up(map, Register::Verdict)]))
    }

    /// `meta l4proto . th dport @SET`.
    pub fn service_key_in_set(service: ServiceKey, set: &str) -> Self {
        Self::of_family(service.family)
            .then(Self(service.load()))
            .then(Self(vec![is_in_set(set)]))
    }

    /// `meta l4proto PROTOCOL th dport PORT`.
    pub fn service_port(protocol: u8, port: u16) -> Self {
        Self(vec![load_meta(MetaKey::L4Proto), compare(vec![protocol])])
            .then(Self::destination_port(port))
    }

    /// `fib daddr . iif type local`: matches packets to an address of their input interface.
    pub fn destination_is_on_input_interface() -> Self {
        Self::address_type(NFTA_FIB_F_DADDR | NFTA_FIB_F_IIF, RTN_LOCAL, Op::Equal)
    }

    /// `meta l4proto . th dport . iifname @SET`.
    pub fn service_interface_in_set(service: ServiceKey, set: &str) -> Self {
        // The address takes one register for IPv4 or four for IPv6. The protocol and the port
        // follow with one each.
        let register_behind_port = if service.by_address {
            service
                .family
                .choose(Register::Reg32_03, Register::Reg32_06)
        } else {
            Register::Reg32_02
        };
        Self::of_family(service.family)
            .then(Self(service.load()))
            .then(Self(vec![
                load_meta_into(MetaKey::Iifname, register_behind_port),
                is_in_set(set),
            ]))
    }

    /// `dnat ip to meta l4proto . th dport map @MAP`.
    pub fn service_dnat(service: ServiceKey, map: &str) -> Self {
        Self::of_family(service.family)
            .then(Self(service.load()))
            .then(Self::dnat_by_map(service.family, map))
    }

    /// Translates to the address and port that a map has for the loaded key.
    pub(super) fn dnat_by_map(family: IpFamily, map: &str) -> Self {
        // The lookup writes the address to the first registers, followed by the port.
        let port_register = family.choose(Register::Reg32_01, Register::Reg2);
        let port = [(NFTA_NAT_REG_PROTO_MIN, port_register.into())];
        Self(vec![
            look_up(map, Register::Reg1),
            nat(NFT_NAT_DNAT, family, &port),
        ])
    }

    /// `dnat ip to ip daddr map @MAP`, for an address-to-address map. The port is unchanged.
    pub fn address_dnat(family: IpFamily, map: &str) -> Self {
        let destination = AddressField::Destination.load(family);
        Self::of_family(family).then(Self(vec![
            destination,
            look_up(map, Register::Reg1),
            nat(NFT_NAT_DNAT, family, &[]),
        ]))
    }
}

impl ServiceKey {
    pub(super) fn load(self) -> Vec<Step> {
        let protocol = |register| load_meta_into(MetaKey::L4Proto, register);
        let port = |register| load_port_into(register, DESTINATION_PORT_OFFSET);
        if !self.by_address {
            return vec![protocol(Register::Reg1), port(Register::Reg32_01)];
        }
        let address = AddressField::Destination.load(self.family);
        match self.family {
            IpFamily::Ipv4 => vec![
                address,
                protocol(Register::Reg32_01),
                port(Register::Reg32_02),
            ],
            IpFamily::Ipv6 => vec![address, protocol(Register::Reg2), port(Register::Reg32_05)],
        }
    }
}
