//! Binds the seats of the electors to keys, and finds their holders at their current addresses.

use std::net::SocketAddr;
use std::time::Duration;

use super::Machine;
use super::name_owners::Sender;
use crate::election::Holders;
use crate::interface::{Arrival, PersistentState, Settings, Time};
use crate::node::Reach;
use crate::record::{Record, name_hash};
use crate::transit::NodeId;

impl Machine {
    /// The current gossip address of the elector in a seat.
    pub fn locate(&self, seat: SocketAddr) -> SocketAddr {
        let holder = self
            .election
            .list
            .holders
            .of(seat)
            .and_then(|_| self.holder(seat));
        holder.map_or(seat, |record| record.address)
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
            Some(holder) => !self.is_running(holder) && self.successor(seat).is_some(),
            None => self.former_name(id).is_some(),
        }
    }

    /// The running member that has the name or the address of a seat's holder.
    pub(super) fn successor(&self, seat: SocketAddr) -> Option<&Record> {
        let id = self.election.list.holders.of(seat)?;
        let candidates = || {
            self.member_records().filter(|record| {
                record.id() != id && record.reach() != Reach::Hidden && self.is_running(record)
            })
        };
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
        let tombstone = records.find(|record| record.forgotten && record.id() == id);
        let mut grants = self.elector.grants();
        let grant = grants.find(|grant| NodeId::of(grant.key) == id && self.has_lost_name(grant));
        let name = tombstone.map(|record| &record.node.name);
        name.or(grant.map(|grant| &grant.owner))
            .map(|name| name_hash(name))
    }

    /// A running member may have the address of one that is gone.
    pub(super) fn member_at(&self, address: SocketAddr) -> Option<&Record> {
        let members = self
            .member_records()
            .filter(|record| record.is_at(address.ip()));
        members.min_by_key(|record| (!self.is_running(record), record.address != address))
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

    /// Whether the sender's answer counts for a seat. The first key that answers for a seat keeps it.
    pub(super) fn answers_for(&mut self, seat: SocketAddr, sender: &Sender, now: Time) -> bool {
        let (list, node) = (&mut self.election.list, NodeId::of(sender.key));
        if list.addresses.contains(&seat) && list.holders.of(seat).is_none() {
            list.holders.by_seat.insert(seat, node);
            self.store(now);
        }
        self.election.list.holders.admits(seat, node)
    }

    /// Takes the seats with this node's addresses that have no holder. Under list 0 no handover precedes the first grant, so a seat there
    /// is only for a node that was configured for it from the start.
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

    /// Gives each seat without a holder to the peer that has its address. It is called before an address changes hands.
    pub(super) fn bind_seats(&mut self) {
        let own = self.records.own().id();
        for seat in self.election.list.addresses.clone() {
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

    /// Prepares the seats for a new version of a peer's record.
    pub(super) fn follow_holder(&mut self, record: &Record) {
        let Some(known) = self.known_record(&record.node.name) else {
            return;
        };
        let is_upgraded = record.is_since_0_3() && !known.is_since_0_3();
        if known.key != record.key || known.address != record.address {
            self.bind_seats();
        }
        if is_upgraded && self.has_seat(record.id()) {
            self.owner.seek_promise(Duration::ZERO);
        }
    }
}

impl PersistentState {
    /// Applies the configured electors. The current address of an elector stands for its seat.
    pub(super) fn configure_electors(&mut self, settings: &Settings) {
        // An edit that names this node as an elector is a step of the manual procedure.
        if self.election.written != settings.written_electors {
            self.arrival = Arrival::Configured;
        }
        let own = self
            .private_key
            .as_ref()
            .map(|key| NodeId::of(key.public()));
        let list = &mut self.election.list;
        // The file of an earlier release has no holders.
        if let Some((address, own)) = self.address.zip(own)
            && list.addresses.contains(&address)
            && !self.grants.is_empty()
        {
            list.holders.by_seat.entry(address).or_insert(own);
        }
        let seat_of = |address: &SocketAddr| {
            let is_there = |holder: NodeId| {
                Some(holder) == own && settings.endpoints.contains(&address.ip())
                    || self
                        .known
                        .iter()
                        .any(|record| record.id() == holder && record.address == *address)
            };
            let mut unnamed = list
                .addresses
                .iter()
                .filter(|seat| !settings.electors.contains(seat));
            let seat = unnamed.find(|seat| list.holders.of(**seat).is_some_and(is_there));
            *seat
                .filter(|_| !list.addresses.contains(address))
                .unwrap_or(address)
        };
        let seats: Vec<SocketAddr> = settings.electors.iter().map(seat_of).collect();
        self.election.configure(&settings.written_electors, &seats);
    }
}
