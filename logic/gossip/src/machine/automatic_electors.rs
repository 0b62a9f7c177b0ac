//! Keeps three electors until the operator chooses some, and passes the seat of a reinstalled host on to its new installation. A node
//! that is only down keeps its seat.

use std::net::SocketAddr;
use std::time::Duration;

use super::Machine;
use crate::election::Holders;
use crate::interface::Time;
use crate::node::Reach;
use crate::record::Record;
use crate::transit::is_private;

const WANTED: usize = 3;
/// A node that has resigned takes no seat for this time, in which it leaves.
const RESIGNATION_TIME: Duration = Duration::from_secs(60);

impl Machine {
    pub(super) fn has_automatic_electors(&self) -> bool {
        let list = &self.election.list;
        list.holders.is_automatic
            || list.number == 0 && list.addresses.len() == 1 && self.settings.has_automatic_electors
    }

    /// Proposes a complete list if a seat is vacant.
    pub(super) fn fill_seats(&mut self, now: Time) {
        self.advance_recovery(now);
        // If the seat at this node's address has never had a holder, the others cannot tell that it is vacant.
        let mut holders = self.election.list.holders.by_seat.values();
        let awaits_seat =
            holders.any(|holder| *holder == Holders::PREDECESSOR) && self.election.list.number == 0;
        if self.is_serving() {
            self.remove_nameless_owners(now);
        } else if !awaits_seat {
            return;
        }
        let next = if self.has_automatic_electors() {
            self.completed_list()
        } else {
            self.list_with_successors()
        };
        if let Some((addresses, holders)) = next
            && self.member_records().all(Record::supports_roaming)
            && self.check_electors(&addresses, now).is_ok()
        {
            self.propose(addresses, holders, now);
        }
    }

    fn completed_list(&self) -> Option<(Vec<SocketAddr>, Holders)> {
        // A new elector may not know all holders yet.
        let is_known = |seat: &SocketAddr| self.holder(*seat).is_some() || self.is_vacant(*seat);
        if self.seated().count() >= WANTED || !self.election.list.addresses.iter().all(is_known) {
            return None;
        }
        let addresses = self.best_electors(|_| true);
        let holders = self.automatic_holders(&addresses);
        (addresses.len() == WANTED).then_some((addresses, holders))
    }

    /// The operator's list, in which successors have the vacant seats; `None` if there is no successor.
    fn list_with_successors(&self) -> Option<(Vec<SocketAddr>, Holders)> {
        let list = &self.election.list;
        let heir = |seat: SocketAddr| {
            let successor = self.is_vacant(seat).then(|| self.successor(seat))?;
            successor.filter(|record| !self.has_seat(record.id()))
        };
        list.addresses.iter().find_map(|seat| heir(*seat))?;
        let mut addresses = Vec::new();
        let mut holders = Holders::default();
        for seat in list.addresses.iter().copied() {
            let record = heir(seat).or_else(|| self.holder(seat));
            let address = record.map_or(seat, |record| record.address);
            addresses.push(address);
            if let Some(id) = record.map(Record::id).or(list.holders.of(seat)) {
                holders.by_seat.insert(address, id);
            }
        }
        Some((addresses, holders))
    }

    pub(super) fn resign(&mut self, now: Time) {
        if self.election.list.holders.is_automatic && self.is_elector() {
            self.resigned_until = now.monotonic + RESIGNATION_TIME;
            let own = self.records.own().id();
            let addresses =
                self.best_electors(|record| record.id() != own && self.is_running(record));
            let holders = self.automatic_holders(&addresses);
            self.propose(addresses, holders, now);
        }
    }

    /// The holders of the seats that are not vacant.
    pub(super) fn seated(&self) -> impl Iterator<Item = &Record> {
        self.election
            .list
            .addresses
            .iter()
            .filter(|seat| !self.is_vacant(**seat))
            .filter_map(|seat| self.holder(*seat))
    }

    /// The current electors, then the nodes that have run longest: three, or else one.
    fn best_electors(&self, is_available: impl Fn(&Record) -> bool) -> Vec<SocketAddr> {
        let candidates = self.candidates().filter(|record| record.slot.is_some());
        let best = self
            .seated()
            .chain(candidates)
            .filter(|record| is_available(record));
        let mut addresses: Vec<SocketAddr> = best.map(|record| record.address).collect();
        addresses.truncate(if addresses.len() < WANTED { 1 } else { WANTED });
        addresses
    }

    /// The running members that could take a seat, in the order in which they have started.
    pub(super) fn candidates(&self) -> impl Iterator<Item = &Record> {
        let has_sites = self
            .member_records()
            .any(|record| record.reach() != Reach::Local);
        let is_dialable = |record: &Record| match record.reach() {
            Reach::Local => !(has_sites && is_private(record.address.ip())),
            Reach::Public(_) => true,
            Reach::Hidden => false,
        };
        let has_kept_slots = self.has_kept_slots();
        let mut candidates: Vec<&Record> = self
            .member_records()
            .filter(|record| {
                self.is_running(record)
                    && is_dialable(record)
                    && !self.has_seat(record.id())
                    && (record.is_since_0_3() || !has_kept_slots)
            })
            .collect();
        candidates.sort_by_key(|record| record.session);
        candidates.into_iter()
    }

    fn automatic_holders(&self, addresses: &[SocketAddr]) -> Holders {
        Holders {
            is_automatic: true,
            ..self.holders_at(addresses)
        }
    }
}
