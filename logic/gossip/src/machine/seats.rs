//! Binds the seats of the electors to keys, and finds their holders at their current addresses.

use std::net::SocketAddr;

use super::Machine;
use super::name_owners::Sender;
use crate::election::Holders;
use crate::interface::{PersistentState, Settings, Time};
use crate::record::Record;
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

    /// Takes the seats with this node's addresses that have no holder.
    pub(super) fn take_own_seats(&mut self) {
        let (id, seats) = (
            self.records.own().id(),
            self.election.list.addresses.clone(),
        );
        for seat in seats {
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

    /// Prepares the seats for a new version of a peer's record.
    pub(super) fn follow_holder(&mut self, record: &Record) {
        let Some(known) = self.known_record(&record.node.name) else {
            return;
        };
        if known.key != record.key && self.election.list.number == 0 {
            // A reinstalled host whose file names it as an elector grants slots in any case, so it has to learn the claims.
            let former = known.id();
            self.election
                .list
                .holders
                .by_seat
                .retain(|seat, holder| *holder != former || !record.is_at(seat.ip()));
        } else if known.address != record.address {
            self.bind_seats();
        }
    }
}

impl PersistentState {
    /// Applies the configured electors. The current address of an elector stands for its seat.
    pub(super) fn configure_electors(&mut self, settings: &Settings) {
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
