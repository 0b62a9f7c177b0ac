//! This node's own addresses: recognizing them, publishing changes to them, and testing which peers
//! it reaches from them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use rand::seq::IteratorRandom;

use super::Machine;
use super::families::joined_address;
use crate::interface::{Settings, Time};
use crate::node::Reach;
use crate::parts::nat::MAX_PINGS_PER_ROUND;
use crate::record::Identity;
use crate::transit::{Lane, NodeId};

impl Machine {
    /// Whether a gossip address refers to this node.
    pub(super) fn is_self(&self, address: SocketAddr) -> bool {
        let own = self.roster.own();
        if address == own.address {
            return true;
        }
        if !self.is_local(address) {
            return false;
        }
        // The address is local, but isn't the one in this node's record. If the record holds the
        // first endpoint, no NAT is involved. Otherwise a node at another site may have the same
        // address, so it only refers to this node if no member publishes it and this node isn't
        // hidden.
        match own.reach() {
            Reach::Local if own.address == own.local_address() => true,
            Reach::Local | Reach::Public(_) => self
                .roster
                .member_records()
                .all(|record| record.address != address),
            Reach::Hidden => false,
        }
    }

    /// Whether this is one of this host's underlay addresses with its gossip port.
    pub(super) fn is_local(&self, address: SocketAddr) -> bool {
        address.port() == self.settings.listen_port
            && self.settings.endpoints.contains(&address.ip())
    }

    /// Applies new underlay addresses. If the first address (the one that receives gossip) changed,
    /// this node may have moved to another site.
    pub(super) fn set_endpoints(&mut self, endpoints: Vec<IpAddr>, now: Time) {
        if endpoints.first() != self.settings.endpoints.first() {
            self.leave_site();
        }
        self.settings.endpoints = endpoints;
        self.publish_addresses(now);
        self.ping_tested_addresses(now);
    }

    /// The addresses of the last [`crate::Input::TestAddresses`] at which a peer has answered.
    pub fn answered_addresses(&self) -> &BTreeSet<IpAddr> {
        self.address_tests.answered()
    }

    /// Pings a random selection of the tested addresses that have not answered yet.
    pub(super) fn ping_tested_addresses(&mut self, now: Time) {
        let pending = self.address_tests.pending();
        if pending.is_empty() {
            return;
        }
        let targets = self.roster.peer_records().flat_map(|peer| {
            let addresses = peer.node.endpoints.iter().copied();
            let addresses = addresses.chain(peer.reach().public());
            let tested = addresses.filter(|ip| pending.contains(ip));
            tested.map(|ip| (peer.id(), SocketAddr::new(ip, peer.address.port())))
        });
        for (id, address) in targets.sample(&mut self.rng, MAX_PINGS_PER_ROUND) {
            self.transmit(address, address.ip(), &self.ping(id, address, now));
        }
    }

    pub(super) fn set_public_address(&mut self, address: IpAddr, now: Time) {
        self.settings.reach = Reach::Public(address);
        self.publish_addresses(now);
    }

    /// Copies the addresses from the settings into this node's record and SWIM identity, and stores
    /// them. If the gossip address changed, peers are contacted immediately.
    fn publish_addresses(&mut self, now: Time) {
        let address = gossip_address(&self.settings, self.roster.own().id());
        let endpoints = self.settings.endpoints.clone();
        let old = self.swim.identity();
        if old.addr != address {
            let new = Identity {
                addr: address,
                generation: old.generation.saturating_add(1),
                ..old
            };
            let messages = self.swim.change_identity(new, now.monotonic);
            self.send_swim(messages);
            self.discovery.make_due(now);
        }
        self.roster.change_own(|own| {
            own.node.endpoints = endpoints;
            own.address = address;
            own.set_trusting(self.settings.is_trusting);
        });
        // First bind any seats that peers hold by address alone, so that this node doesn't take one
        // of them with its new address.
        self.bind_seats();
        self.take_own_seats();
        self.store(now);
    }
}

/// The gossip address that a node with these settings publishes in its record, or the unspecified
/// address if it has no endpoints. A hidden node publishes its [transit address](crate::transit).
pub(super) fn gossip_address(settings: &Settings, id: NodeId) -> SocketAddr {
    // IPv6 isn't NATed, so there is no public address to discover. `joined_address` returns the
    // global IPv6 address of a node that joined over IPv6.
    if settings.discovers_address
        && let Some(ip) = joined_address(settings)
    {
        return SocketAddr::new(ip, settings.listen_port);
    }
    let ip = match settings.reach {
        Reach::Local => settings
            .endpoints
            .first()
            .copied()
            .unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        Reach::Public(ip) => ip,
        Reach::Hidden => id.address(Lane::ANY),
    };
    SocketAddr::new(ip, settings.listen_port)
}
