//! Gossip between nodes whose underlay addresses have different families.
//!
//! A node with both families is known by its IPv4 address, unless it has joined by IPv6. A peer that cannot use this address sends to the
//! node's other one. Nodes without a common family need a relay, which the driver chooses.

use std::net::{IpAddr, SocketAddr};

use super::Machine;
use crate::election::Holders;
use crate::interface::{Member, Newcomer, Settings, Time};
use crate::node::Reach;
use crate::record::Record;
use crate::transit::{is_private, is_transit};

impl Machine {
    /// Where a datagram for the node with this gossip address is sent.
    pub(super) fn route(&self, address: SocketAddr) -> SocketAddr {
        if !self.avoids(address) {
            return address;
        }
        let peer = self.member_records().find(|peer| peer.address == address);
        let other =
            peer.and_then(|peer| other_address(address, peer.reach(), &peer.node.endpoints));
        self.replace(address, other)
    }

    /// See [`crate::Gossip::dialed_address`].
    pub fn dialed_address(&self, member: &Member) -> SocketAddr {
        let other = member.other_address();
        self.replace(
            member.address,
            other.filter(|_| self.avoids(member.address)),
        )
    }

    /// Takes an automatic seat if this node has both families, and no elector has that of a host which it admits. Without relays, one seat
    /// of three would not help that host.
    pub(super) fn serve_family(&mut self, newcomer: &Newcomer, now: Time) {
        // Routers translate only IPv4.
        let needs_ipv4 = newcomer.address.is_none_or(|ip| ip.is_ipv4());
        let has_family = |record: &Record| {
            let mut endpoints = record.node.endpoints.iter();
            endpoints.any(|ip| ip.is_ipv4() == needs_ipv4)
        };
        let own = self.record();
        let has_both = other_address(own.address, own.reach(), &own.node.endpoints).is_some();
        let list = &self.election.list;
        // Only the first node knows whether it, as the single configured elector, would add others.
        let is_automatic =
            list.holders.is_automatic || list.number == 0 && list.addresses.len() == 1;
        let mut addresses: Vec<SocketAddr> = self.seated().map(|it| it.address).collect();
        let helps = addresses.len() == 1 || own.node.tunnel_keys.is_some();
        let is_complete = addresses.len() == list.addresses.len();
        if !(has_both && is_automatic && helps && is_complete) || self.seated().any(has_family) {
            return;
        }
        addresses.pop();
        addresses.push(own.address);
        if self.check_electors(&addresses, now).is_ok() {
            let holders = Holders {
                is_automatic: true,
                ..self.holders_at(&addresses)
            };
            self.propose(addresses, holders, now);
        }
    }

    fn replace(&self, address: SocketAddr, other: Option<IpAddr>) -> SocketAddr {
        let usable = other.filter(|ip| self.has_family_of(*ip));
        usable.map_or(address, |ip| SocketAddr::new(ip, address.port()))
    }

    fn avoids(&self, address: SocketAddr) -> bool {
        let own = self.record();
        let prefers_ipv6 = match own.reach() {
            Reach::Hidden => is_private(address.ip()) && joined_address(&self.settings).is_some(),
            Reach::Local | Reach::Public(_) => own.address.is_ipv6(),
        };
        !is_transit(address)
            && (!self.has_family_of(address.ip()) || address.is_ipv4() && prefers_ipv6)
    }

    fn has_family_of(&self, ip: IpAddr) -> bool {
        let mut own = self.settings.endpoints.iter();
        own.any(|own| own.is_ipv4() == ip.is_ipv4())
    }
}

impl Member {
    /// Its address that can be dialed in the family which its gossip address lacks.
    pub fn other_address(&self) -> Option<IpAddr> {
        other_address(self.address, self.reach, &self.node.endpoints)
    }
}

fn other_address(address: SocketAddr, reach: Reach, endpoints: &[IpAddr]) -> Option<IpAddr> {
    let mut endpoints = endpoints.iter().copied();
    let other = endpoints.find(|ip| ip.is_ipv4() != address.is_ipv4())?;
    match reach {
        Reach::Local => Some(other),
        Reach::Public(_) => Some(other).filter(|ip| !is_private(*ip)),
        Reach::Hidden => None,
    }
}

/// The global IPv6 address of a node that has joined by IPv6: `heddle join` writes the electors in the family that has worked.
pub(super) fn joined_address(settings: &Settings) -> Option<IpAddr> {
    let is_global = |ip: &IpAddr| ip.is_ipv6() && !is_private(*ip);
    let mut electors = settings.written_electors.iter().filter_map(|text| {
        let with_port = text.parse::<SocketAddr>().map(|address| address.ip());
        with_port.or_else(|_| text.parse()).ok()
    });
    let own = settings.endpoints.iter().copied().find(is_global)?;
    electors.any(|ip| is_global(&ip)).then_some(own)
}
