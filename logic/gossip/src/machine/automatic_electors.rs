//! Keeps three electors until the operator chooses some. A node that is only down keeps its seat.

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
        if !self.has_automatic_electors() || !self.is_serving() || self.seated().count() >= WANTED {
            return;
        }
        // A new elector may not know all holders yet.
        let is_known = |seat: &SocketAddr| {
            self.holder(*seat).is_some()
                || self
                    .records
                    .others()
                    .any(|it| self.election.list.holders.of(*seat) == Some(it.id()))
        };
        let addresses = self.best_electors(|_| true);
        if addresses.len() == WANTED
            && self.election.list.addresses.iter().all(is_known)
            && self.member_records().all(Record::supports_roaming)
            && self.check_electors(&addresses, now).is_ok()
        {
            self.propose_automatic(addresses, now);
        }
    }

    pub(super) fn resign(&mut self, now: Time) {
        if self.election.list.holders.is_automatic && self.is_elector() {
            self.resigned_until = now.monotonic + RESIGNATION_TIME;
            let own = self.records.own().id();
            let addresses =
                self.best_electors(|record| record.id() != own && self.is_running(record));
            self.propose_automatic(addresses, now);
        }
    }

    fn seated(&self) -> impl Iterator<Item = &Record> {
        self.election
            .list
            .addresses
            .iter()
            .filter_map(|seat| self.holder(*seat))
    }

    /// The current electors, then the nodes that have run longest: three, or else one.
    fn best_electors(&self, is_available: impl Fn(&Record) -> bool) -> Vec<SocketAddr> {
        let has_sites = self
            .member_records()
            .any(|record| record.reach() != Reach::Local);
        let is_dialable = |record: &Record| match record.reach() {
            Reach::Local => !(has_sites && is_private(record.address.ip())),
            Reach::Public(_) => true,
            Reach::Hidden => false,
        };
        let mut others: Vec<&Record> = self
            .member_records()
            .filter(|record| {
                record.slot.is_some()
                    && self.is_running(record)
                    && is_dialable(record)
                    && !self.has_seat(record.id())
            })
            .collect();
        others.sort_by_key(|record| record.session);
        let best = self
            .seated()
            .chain(others)
            .filter(|record| is_available(record));
        let mut addresses: Vec<SocketAddr> = best.map(|record| record.address).collect();
        addresses.truncate(if addresses.len() < WANTED { 1 } else { WANTED });
        addresses
    }

    fn propose_automatic(&mut self, addresses: Vec<SocketAddr>, now: Time) {
        let holders = Holders {
            is_automatic: true,
            ..self.holders_at(&addresses)
        };
        self.propose(addresses, holders, now);
    }
}
