//! Binds the [seats](crate::parts::seats) of the electors to the keys of their holders.

use std::net::SocketAddr;

use super::Machine;
use crate::election::Holders;
use crate::interface::{Arrival, PersistentState, Settings, Time};
use crate::parts::seats::Seats;
use crate::record::Record;
use crate::transit::NodeId;

impl Machine {
    pub(super) fn seats(&self) -> Seats<'_> {
        Seats::new(
            &self.election.list,
            &self.roster,
            &self.removals,
            &self.elector,
        )
    }

    /// Returns the current gossip address of a seat's holder, or the seat itself if it is unbound
    /// or its holder isn't a member.
    pub fn locate(&self, seat: SocketAddr) -> SocketAddr {
        if self.election.list.holders.of(seat).is_none() {
            return seat;
        }
        self.seats()
            .holder(seat)
            .map_or(seat, |holder| holder.address)
    }

    /// The seats whose holders have never answered.
    pub fn unbound_seats(&self) -> impl Iterator<Item = SocketAddr> {
        let list = &self.election.list;
        list.addresses
            .iter()
            .copied()
            .filter(|seat| list.holders.of(*seat).is_none())
    }

    /// Binds an unbound seat to the node that answered for it. The first key to answer keeps the
    /// seat.
    pub(super) fn bind_seat_if_unbound(&mut self, seat: SocketAddr, node: NodeId, now: Time) {
        let list = &mut self.election.list;
        if list.addresses.contains(&seat) && list.holders.of(seat).is_none() {
            list.holders.by_seat.insert(seat, node);
            self.store(now);
        }
    }

    /// Takes any unbound seats at this node's addresses. List 0 has no handover before the first
    /// grant, so only a node that was configured as an elector from the start may take one of its
    /// seats. A node that joined later or lost its state marks the seat as its predecessor's
    /// instead.
    pub(super) fn take_own_seats(&mut self) {
        let id = if self.election.list.number > 0 || self.arrival().is_configured() {
            self.roster.own().id()
        } else {
            Holders::PREDECESSOR
        };
        for seat in self.election.list.addresses.clone() {
            if self.is_self(seat) {
                self.election.list.holders.by_seat.entry(seat).or_insert(id);
            }
        }
    }

    /// Binds each unbound seat to the peer that has its address, or to the most recently started
    /// peer if there are several. Called before an address changes hands.
    pub(super) fn bind_seats(&mut self) {
        let own = self.roster.own().id();
        for seat in self.election.list.addresses.clone() {
            let peers = self
                .roster
                .member_records()
                .filter(|record| record.id() != own && record.key.is_known());
            let holder = peers
                .filter(|record| record.is_at(seat.ip()))
                .max_by_key(|record| record.session);
            if let Some(id) = holder.map(Record::id) {
                self.election.list.holders.by_seat.entry(seat).or_insert(id);
            }
        }
    }

    /// Binds the seats if any of the named members holds a seat by address only.
    pub(super) fn bind_seats_of(&mut self, names: &[String]) {
        let is_named = |record: &Record| names.contains(&record.node.name);
        let has_unbound_seat = self
            .unbound_seats()
            .any(|seat| self.seats().holder(seat).is_some_and(is_named));
        if has_unbound_seat {
            self.bind_seats();
        }
    }

    /// Call this before storing a new version of a peer's record. If the new version has a
    /// different key or address, this binds the seats while the old record can still identify their
    /// holders.
    pub(super) fn follow_holder(&mut self, record: &Record) {
        let Some(known) = self.roster.known_record(&record.node.name) else {
            return;
        };
        if known.key != record.key || known.address != record.address {
            self.bind_seats();
        }
    }
}

impl PersistentState {
    /// Applies the configured electors to the stored list at startup.
    pub(super) fn configure_electors(&mut self, settings: &Settings) {
        // An edit that names this node as an elector is a step in a manual change, which entitles
        // the node to take that seat.
        if self.election.written != settings.written_electors {
            self.arrival = Arrival::Configured;
        }
        let own_id = self
            .private_key
            .as_ref()
            .map(|key| NodeId::of(key.public()));
        let configured = settings.electors.iter();
        let seats: Vec<SocketAddr> = configured
            .map(|address| self.seat_for(*address, own_id, settings))
            .collect();
        self.election.configure(&settings.written_electors, &seats);
    }

    /// Maps a configured address to a seat. If an elector has moved, its current address maps to
    /// its original seat, unless the configuration also lists that seat.
    fn seat_for(
        &self,
        address: SocketAddr,
        own_id: Option<NodeId>,
        settings: &Settings,
    ) -> SocketAddr {
        let list = &self.election.list;
        if list.addresses.contains(&address) {
            return address;
        }
        let has_address = |holder: NodeId| {
            let is_this_node = Some(holder) == own_id && settings.endpoints.contains(&address.ip());
            let mut peers = self.known.iter();
            is_this_node || peers.any(|peer| peer.id() == holder && peer.address == address)
        };
        let seats = list.addresses.iter().copied();
        let mut unconfigured = seats.filter(|seat| !settings.electors.contains(seat));
        let moved = unconfigured.find(|seat| list.holders.of(*seat).is_some_and(has_address));
        moved.unwrap_or(address)
    }
}
