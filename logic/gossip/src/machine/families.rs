//! Gossip between nodes whose underlay addresses have different families.
//!
//! A dual-stack node is known by its IPv4 address, unless it joined over IPv6. A peer that can't
//! use that address sends to the node's other address instead. Nodes with no family in common need
//! a relay, which the driver chooses.
//!
//! A node's *gossip address* is the one in its record. Its *other address* is its endpoint in the
//! other family.

use std::net::{IpAddr, SocketAddr};

use super::Machine;
use crate::interface::{Member, Newcomer, Settings, Time};
use crate::node::Reach;
use crate::record::Record;
use crate::transit::{is_private, is_transit};

impl Machine {
    /// Returns the destination for a datagram to the node with this gossip address.
    pub(super) fn route(&self, address: SocketAddr) -> SocketAddr {
        if !self.avoids(address) {
            return address;
        }
        let peer = self
            .roster
            .member_records()
            .find(|peer| peer.address == address);
        let other =
            peer.and_then(|peer| other_address(address, peer.reach(), &peer.node.endpoints));
        self.prefer_other(address, other)
    }

    /// The address to which this node sends a member's gossip: either the member's gossip address
    /// or its address in the other family.
    pub fn dialed_address(&self, member: &Member) -> SocketAddr {
        if self.avoids(member.address) {
            self.prefer_other(member.address, member.other_address())
        } else {
            member.address
        }
    }

    /// Proposes this node for a seat in an automatic list if it is dual-stack and no elector has
    /// the newcomer's address family. Otherwise the newcomer couldn't claim a slot.
    pub(super) fn serve_family(&mut self, newcomer: &Newcomer, now: Time) {
        let own = self.record();
        let has_both_families =
            other_address(own.address, own.reach(), &own.node.endpoints).is_some();
        let list = &self.election.list;
        // Never change the operator's choice. A single configured elector is assumed to be
        // automatic, because only that elector knows for sure.
        if !has_both_families || !list.may_be_automatic() {
            return;
        }
        // A newcomer without an address is behind NAT, and routers translate only IPv4.
        let needs_ipv4 = newcomer.address.is_none_or(|ip| ip.is_ipv4());
        let has_needed_family = |record: &Record| {
            let mut endpoints = record.node.endpoints.iter();
            endpoints.any(|ip| ip.is_ipv4() == needs_ipv4)
        };
        if self.seats().seated().any(has_needed_family) {
            return;
        }
        let mut addresses: Vec<SocketAddr> =
            self.seats().seated().map(|record| record.address).collect();
        // `addresses` omits seats that are vacant or have an unknown holder. The proposal would
        // then shorten the list.
        let are_all_seats_taken = addresses.len() == list.addresses.len();
        // The newcomer needs to reach a majority of the electors. If this node replaces the only
        // elector, it forms the majority by itself. If it takes one seat out of three, it must also
        // relay the newcomer's packets to the other electors, which requires WireGuard. A trusting
        // node (see `Node::is_trusting`) may not run WireGuard yet, but starts it for a newcomer
        // without a private address.
        let is_outsider = newcomer.address.is_none_or(|ip| !is_private(ip));
        let can_relay = own.node.tunnel_keys.is_some() || (own.is_trusting() && is_outsider);
        let would_help = addresses.len() == 1 || can_relay;
        if !are_all_seats_taken || !would_help {
            return;
        }
        // Any seat would do. Replace the last one, which in an automatic list is the newest
        // elector.
        addresses.pop();
        addresses.push(own.address);
        match self.check_electors(&addresses, now) {
            Ok(()) => {
                let holders = self.seats().automatic_holders(&addresses);
                self.propose(addresses, holders, now);
            }
            Err(refusal) => tracing::debug!(%refusal, "no seat is taken for a newcomer's family"),
        }
    }

    /// Returns the peer's other address if it has one and this node has that family, and otherwise
    /// the peer's gossip address.
    fn prefer_other(&self, address: SocketAddr, other: Option<IpAddr>) -> SocketAddr {
        let usable = other.filter(|ip| self.has_family_of(*ip));
        usable.map_or(address, |ip| SocketAddr::new(ip, address.port()))
    }

    /// Whether to use a peer's other address instead of this gossip address, because this node
    /// either lacks the gossip address's family or prefers IPv6.
    fn avoids(&self, address: SocketAddr) -> bool {
        // A transit address is IPv6, but works over an underlay of either family.
        if is_transit(address) {
            return false;
        }
        let own = self.record();
        let prefers_ipv6 = match own.reach() {
            // A private address may belong to a different site.
            Reach::Hidden => is_private(address.ip()) && joined_address(&self.settings).is_some(),
            Reach::Local | Reach::Public(_) => own.address.is_ipv6(),
        };
        !self.has_family_of(address.ip()) || (address.is_ipv4() && prefers_ipv6)
    }

    fn has_family_of(&self, ip: IpAddr) -> bool {
        let mut own = self.settings.endpoints.iter();
        own.any(|own| own.is_ipv4() == ip.is_ipv4())
    }
}

impl Member {
    /// The member's dialable address in the family that its gossip address doesn't use.
    pub fn other_address(&self) -> Option<IpAddr> {
        other_address(self.address, self.reach, &self.node.endpoints)
    }
}

/// A node's endpoint in the family that its gossip `address` doesn't use, if other sites can dial
/// it.
fn other_address(address: SocketAddr, reach: Reach, endpoints: &[IpAddr]) -> Option<IpAddr> {
    let mut endpoints = endpoints.iter().copied();
    let other = endpoints.find(|ip| ip.is_ipv4() != address.is_ipv4())?;
    match reach {
        Reach::Local => Some(other),
        Reach::Public(_) => Some(other).filter(|ip| !is_private(*ip)),
        Reach::Hidden => None,
    }
}

/// This node's global IPv6 address, if it joined over IPv6. The configured electors reveal that,
/// because `heddle join` writes them in whichever family worked.
pub(super) fn joined_address(settings: &Settings) -> Option<IpAddr> {
    let is_global_ipv6 = |ip: &IpAddr| ip.is_ipv6() && !is_private(*ip);
    let own = settings.endpoints.iter().copied().find(is_global_ipv6)?;
    let mut electors = settings
        .written_electors
        .iter()
        .filter_map(|text| literal_address(text));
    electors.any(|ip| is_global_ipv6(&ip)).then_some(own)
}

/// Parses an elector written as an IP address, with or without a port. Anything else is a DNS name
/// rather than an error.
fn literal_address(text: &str) -> Option<IpAddr> {
    match text.parse::<SocketAddr>() {
        Ok(with_port) => Some(with_port.ip()),
        Err(_) => text.parse().ok(),
    }
}
