//! Binds the seats of the electors to keys, and finds their holders at their current addresses.
//!
//! A *seat* is an address in the list of electors. It is *bound* once the key of its *holder* is known; from then on,
//! the holder keeps it at any address. An unbound seat, as in list 0 of the configuration, belongs to whoever has the
//! address. A seat is *vacant* if its holder is known not to return.
//!
//! The holder `Holders::PREDECESSOR` stands for an earlier installation on this host, whose key is unknown. A
//! *handover* copies the grants of node CIDRs to the electors of a new list. A *tombstone* marks a node as forgotten,
//! and a *removal* excludes its key for good.

use std::net::SocketAddr;
use std::time::Duration;

use super::Machine;

use crate::election::Holders;
use crate::interface::{Arrival, PersistentState, Settings, Time};
use crate::node::Reach;
use crate::record::{Record, name_hash};
use crate::transit::NodeId;

impl Machine {
    /// The current gossip address of the elector in a seat; the seat itself if that is unbound or its holder is no
    /// member.
    pub fn locate(&self, seat: SocketAddr) -> SocketAddr {
        if self.election.list.holders.of(seat).is_none() {
            return seat;
        }
        self.holder(seat).map_or(seat, |holder| holder.address)
    }

    /// The seats whose holders have never answered.
    pub fn unbound_seats(&self) -> impl Iterator<Item = SocketAddr> {
        let list = &self.election.list;
        list.addresses
            .iter()
            .copied()
            .filter(|seat| list.holders.of(*seat).is_none())
    }

    /// The member in a seat. Until its key is known, that is the one with the address.
    pub(super) fn holder(&self, seat: SocketAddr) -> Option<&Record> {
        match self.election.list.holders.of(seat) {
            Some(id) => self.member_records().find(|record| record.id() == id),
            None => self.member_at(seat),
        }
    }

    /// Whether the holder of a seat is known not to come back to it.
    pub(super) fn is_vacant(&self, seat: SocketAddr) -> bool {
        let Some(id) = self.election.list.holders.of(seat) else {
            return false;
        };
        match self.holder(seat) {
            // A holder that is only down may return, unless another node has taken its place.
            Some(holder) => !self.is_running(holder) && self.successor(seat).is_some(),
            // A holder without a record may just be unknown so far. It is gone only if there is a trace of its
            // membership.
            None => self.former_name(id).is_some(),
        }
    }

    /// The running member that has the name or the address of a seat's holder. A hidden member does not count, because
    /// the other nodes could not dial it as an elector.
    pub(super) fn successor(&self, seat: SocketAddr) -> Option<&Record> {
        let id = self.election.list.holders.of(seat)?;
        let candidates = || {
            self.member_records().filter(|record| {
                record.id() != id && record.reach() != Reach::Hidden && self.is_running(record)
            })
        };
        // A holder that is still a member has its name, so only its address can have changed hands.
        if let Some(holder) = self.holder(seat) {
            return candidates().find(|record| record.address == holder.address);
        }
        let name = self.former_name(id)?;
        candidates()
            .find(|record| name_hash(&record.node.name) == name)
            .or_else(|| candidates().find(|record| record.is_at(seat.ip())))
    }

    /// The hash of the name of a node that is no member any more.
    fn former_name(&self, id: NodeId) -> Option<u64> {
        if id == Holders::PREDECESSOR {
            return Some(name_hash(&self.settings.name));
        }
        if let Some(removal) = self.removals.of_id(id) {
            return Some(removal.name);
        }
        let mut records = self.records.others();
        if let Some(tombstone) = records.find(|record| record.forgotten && record.id() == id) {
            return Some(name_hash(&tombstone.node.name));
        }
        // If another node has taken the name, only the grant still has it.
        let mut grants = self.elector.grants();
        let grant =
            grants.find(|grant| NodeId::of(grant.key) == id && self.has_lost_name(grant))?;
        Some(name_hash(&grant.owner))
    }

    /// The member that can be dialed at this address. A running member may have the address of one that is gone, so
    /// running members come first, then those for which it is the gossip address.
    pub(super) fn member_at(&self, address: SocketAddr) -> Option<&Record> {
        let members = self
            .member_records()
            .filter(|record| record.is_at(address.ip()));
        members.min_by_key(|record| {
            let is_down = !self.is_running(record);
            let has_other_gossip_address = record.address != address;
            (is_down, has_other_gossip_address)
        })
    }

    /// The holders for a new list with these addresses.
    pub(super) fn holders_at(&self, addresses: &[SocketAddr]) -> Holders {
        let seat = |address: &SocketAddr| Some((*address, self.member_at(*address)?.id()));
        Holders {
            by_seat: addresses.iter().filter_map(seat).collect(),
            is_automatic: false,
        }
    }

    /// Whether a node has a seat in the list in force.
    pub(super) fn has_seat(&self, node: NodeId) -> bool {
        let list = &self.election.list;
        list.addresses
            .iter()
            .any(|seat| list.holders.of(*seat) == Some(node))
    }

    /// Binds an unbound seat to a node that has answered for it: the first key that does so keeps the seat.
    pub(super) fn bind_seat_if_unbound(&mut self, seat: SocketAddr, node: NodeId, now: Time) {
        let list = &mut self.election.list;
        if list.addresses.contains(&seat) && list.holders.of(seat).is_none() {
            list.holders.by_seat.insert(seat, node);
            self.store(now);
        }
    }

    /// Takes the seats with this node's addresses that have no holder. Under list 0 no handover precedes the first
    /// grant, so a seat there is only for a node that was configured for it from the start. A node that has joined, or
    /// has lost its state, marks such a seat as that of its predecessor.
    pub(super) fn take_own_seats(&mut self) {
        let id = if self.election.list.number > 0 || self.arrival.is_configured() {
            self.records.own().id()
        } else {
            Holders::PREDECESSOR
        };
        for seat in self.election.list.addresses.clone() {
            if self.is_self(seat) {
                self.election.list.holders.by_seat.entry(seat).or_insert(id);
            }
        }
    }

    /// Binds each unbound seat to the peer that has its address; of several, to the one that has started last. Called
    /// before an address changes hands.
    pub(super) fn bind_seats(&mut self) {
        let own = self.records.own().id();
        for seat in self.election.list.addresses.clone() {
            // A record from the state file of an earlier version has no key, and so the default id.
            let peers = self
                .member_records()
                .filter(|record| record.id() != own && record.id() != NodeId::default());
            let holder = peers
                .filter(|record| record.is_at(seat.ip()))
                .max_by_key(|record| record.session);
            if let Some(id) = holder.map(Record::id) {
                self.election.list.holders.by_seat.entry(seat).or_insert(id);
            }
        }
    }

    /// Binds the seats if one of the named members holds one only by its address.
    pub(super) fn bind_seats_of(&mut self, names: &[String]) {
        let is_named = |record: &Record| names.contains(&record.node.name);
        let has_unbound_seat = self
            .unbound_seats()
            .any(|seat| self.holder(seat).is_some_and(is_named));
        if has_unbound_seat {
            self.bind_seats();
        }
    }

    /// Prepares for a new version of a peer's record: binds the seats before its key or address changes, and asks an
    /// upgraded elector to promise that this node's grant does not expire.
    pub(super) fn follow_holder(&mut self, record: &Record) {
        let Some(known) = self.known_record(&record.node.name) else {
            return;
        };
        let is_upgraded = record.is_since_0_3() && !known.is_since_0_3();
        if known.key != record.key || known.address != record.address {
            self.bind_seats();
        }
        if is_upgraded && self.has_seat(record.id()) {
            // A time in the past makes the request due with the next tick.
            self.owner.seek_promise(Duration::ZERO);
        }
    }
}

impl PersistentState {
    /// Applies the configured electors to the stored list, at a start.
    pub(super) fn configure_electors(&mut self, settings: &Settings) {
        // An edit that names this node as an elector is a step of a change by hand, after which it may take that seat.
        if self.election.written != settings.written_electors {
            self.arrival = Arrival::Configured;
        }
        let own_id = self
            .private_key
            .as_ref()
            .map(|key| NodeId::of(key.public()));
        // The file of an earlier release has no holders. Its grants show that this node held the seat at its stored
        // address.
        let list = &mut self.election.list;
        if let Some(address) = self.address
            && let Some(own_id) = own_id
            && list.addresses.contains(&address)
            && !self.grants.is_empty()
        {
            list.holders.by_seat.entry(address).or_insert(own_id);
        }
        let configured = settings.electors.iter();
        let seats: Vec<SocketAddr> = configured
            .map(|address| self.seat_for(*address, own_id, settings))
            .collect();
        self.election.configure(&settings.written_electors, &seats);
    }

    /// The seat that a configured address means. The current address of an elector that has moved stands for its seat,
    /// unless the configuration names that seat too.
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
