//! Chooses and checks the electors of the next list.

use std::net::SocketAddr;
use std::time::Duration;

use super::Seats;
use crate::election::{Holders, is_valid_list};
use crate::interface::{Refusal, Time};
use crate::node::Reach;
use crate::record::Record;
use crate::transit::{NodeId, is_private};

const WANTED_ELECTORS: usize = 3;

impl Seats<'_> {
    /// Builds an automatic list of three electors. Returns `None` if three seats are already taken
    /// or there are too few candidates.
    pub fn completed_list(&self) -> Option<(Vec<SocketAddr>, Holders)> {
        // A new elector may not know all holders yet.
        let is_known = |seat: &SocketAddr| self.holder(*seat).is_some() || self.is_vacant(*seat);
        if self.seated().count() >= WANTED_ELECTORS || !self.list.addresses.iter().all(is_known) {
            return None;
        }
        let addresses = self.best_electors(|_| true);
        let holders = self.automatic_holders(&addresses);
        (addresses.len() == WANTED_ELECTORS).then_some((addresses, holders))
    }

    /// Builds a list in which a candidate replaces an elector that has been down for the `grace`
    /// period.
    ///
    /// That seat is not vacant: its holder may only be cut off, so the change needs the ordinary
    /// vote.
    pub fn list_without_absentee(
        &self,
        grace: Duration,
        now: Time,
    ) -> Option<(Vec<SocketAddr>, Holders)> {
        let absentee = self
            .seated()
            .find(|record| self.roster.has_been_down_for(record, grace, now))?;
        // Electors also act as relays for single-stack hosts, so the replacement needs all of the
        // absentee's address families.
        let has_its_families = |record: &Record| {
            let own = &record.node.endpoints;
            let mut needed = absentee.node.endpoints.iter();
            needed.all(|needed| own.iter().any(|ip| ip.is_ipv4() == needed.is_ipv4()))
        };
        let addresses = self.best_electors(|record| {
            record.id() != absentee.id() && (self.has_seat(record.id()) || has_its_families(record))
        });
        let holders = self.automatic_holders(&addresses);
        let knows_all = self.seated().count() == WANTED_ELECTORS;
        (knows_all && addresses.len() == WANTED_ELECTORS).then_some((addresses, holders))
    }

    /// Returns the operator's list with its vacant seats given to successors, or `None` if there is
    /// no successor.
    pub fn list_with_successors(&self) -> Option<(Vec<SocketAddr>, Holders)> {
        let list = self.list;
        if list.addresses.iter().all(|seat| self.heir(*seat).is_none()) {
            return None;
        }
        let mut addresses = Vec::new();
        let mut holders = Holders::default();
        for seat in list.addresses.iter().copied() {
            let record = self.heir(seat).or_else(|| self.holder(seat));
            let address = record.map_or(seat, |record| record.address);
            addresses.push(address);
            // A holder without a record keeps its seat.
            if let Some(id) = record.map(Record::id).or(list.holders.of(seat)) {
                holders.by_seat.insert(address, id);
            }
        }
        Some((addresses, holders))
    }

    /// The successor that may take a seat, provided that the seat is vacant and the successor
    /// doesn't already have one.
    fn heir(&self, seat: SocketAddr) -> Option<&Record> {
        if !self.is_vacant(seat) {
            return None;
        }
        self.successor(seat)
            .filter(|record| !self.has_seat(record.id()))
    }

    /// The addresses for a forced list: the remaining electors that are running or, failing that,
    /// one running member, if there is any.
    pub fn electors_after_loss(&self, lost: NodeId) -> Vec<SocketAddr> {
        let survivors = self
            .seated()
            .filter(|record| record.id() != lost && self.roster.is_running(record));
        let mut addresses: Vec<SocketAddr> = survivors.map(|record| record.address).collect();
        if addresses.is_empty() {
            // This node is preferred, because another candidate may have just failed.
            let own_id = self.roster.own().id();
            let own = self.candidates().find(|record| record.id() == own_id);
            if let Some(best) = own.or_else(|| self.candidates().next()) {
                addresses.push(best.address);
            }
        }
        addresses
    }

    /// The addresses for an automatic list: the current electors, followed by the best candidates
    /// that own a slot. Returns three if that many are available and otherwise at most one, because
    /// two electors can't tolerate a failure any more than one can.
    pub fn best_electors(&self, is_available: impl Fn(&Record) -> bool) -> Vec<SocketAddr> {
        let candidates = self.candidates().filter(|record| record.slot.is_some());
        let best = self
            .seated()
            .chain(candidates)
            .filter(|record| is_available(record));
        let mut addresses: Vec<SocketAddr> = best.map(|record| record.address).collect();
        let count = if addresses.len() < WANTED_ELECTORS {
            1
        } else {
            WANTED_ELECTORS
        };
        addresses.truncate(count);
        addresses
    }

    /// The running members that could take a seat, ordered by start time. Electors from the
    /// previous list come first; otherwise rolling maintenance would move all the seats off the
    /// servers.
    fn candidates(&self) -> impl Iterator<Item = &Record> {
        // If a member is behind NAT, the cluster has several sites, and a private address is of no
        // use to the other sites.
        let has_sites = self
            .roster
            .member_records()
            .any(|record| record.reach() != Reach::Local);
        let is_dialable = |record: &Record| match record.reach() {
            Reach::Local => !(has_sites && is_private(record.address.ip())),
            Reach::Public(_) => true,
            Reach::Hidden => false,
        };
        let mut candidates: Vec<&Record> = self
            .roster
            .member_records()
            .filter(|record| {
                self.roster.is_running(record) && is_dialable(record) && !self.has_seat(record.id())
            })
            .collect();
        candidates.sort_by_key(|record| (!self.list.holders.includes(record.id()), record.session));
        candidates.into_iter()
    }

    /// The holders for a new list with these addresses, marked as chosen by the nodes.
    pub fn automatic_holders(&self, addresses: &[SocketAddr]) -> Holders {
        Holders {
            is_automatic: true,
            ..self.roster.holders_at(addresses)
        }
    }

    /// Checks that these nodes can form a list. Returns the ones that aren't running.
    pub fn check_candidates(&self, addresses: &[SocketAddr]) -> Result<Vec<SocketAddr>, Refusal> {
        if !is_valid_list(addresses) {
            return Err(Refusal::Count);
        }
        let mut absent = Vec::new();
        for address in addresses {
            match self.roster.member_at(*address) {
                Some(record) if record.reach() == Reach::Hidden => {
                    return Err(Refusal::Hidden(record.node.name.clone()));
                }
                Some(record) if self.roster.is_running(record) => {}
                _ => absent.push(*address),
            }
        }
        Ok(absent)
    }
}
