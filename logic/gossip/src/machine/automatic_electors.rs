//! Keeps three electors until the operator chooses some, and passes the seat of a reinstalled host on to its new
//! installation. In an automatic list, the seat of a node that stays down passes on too.
//!
//! A *seat* is an address in the list of electors, and its *holder* is the node that votes for it. A seat is *vacant*
//! if its holder is known not to return; a running member with the holder's name or address is its *successor*. In each
//! round, `fill_seats` looks for a better list and proposes it like a command would.

use std::net::SocketAddr;
use std::time::Duration;

use super::Machine;
use crate::election::Holders;
use crate::interface::Time;
use crate::node::{Liveness, Reach};
use crate::record::Record;
use crate::transit::is_private;

const WANTED_ELECTORS: usize = 3;
/// A node that has resigned takes no seat for this time, in which it leaves.
const RESIGNATION_TIME: Duration = Duration::from_secs(60);

impl Machine {
    /// Whether the nodes choose the electors: they have chosen the list in force, or this node may add to the single
    /// configured elector.
    pub(super) fn has_automatic_electors(&self) -> bool {
        let list = &self.election.list;
        list.holders.is_automatic
            || (list.is_single_configured() && self.settings.has_automatic_electors)
    }

    /// Proposes a better list, if there is one: an automatic list is completed to three electors, and in the operator's
    /// list successors get the vacant seats. Only an elector that has the grants proposes, or the new installation that
    /// awaits the seat of its predecessor.
    pub(super) fn fill_seats(&mut self, now: Time) {
        // If removals have left no majority that could accept a proposal, this forces a list.
        self.advance_recovery(now);
        if self.is_serving() {
            self.remove_nameless_owners(now);
        } else if !self.awaits_seat_of_predecessor() {
            return;
        }
        let next = if self.has_automatic_electors() {
            self.completed_list()
                .or_else(|| self.list_without_absentee(now))
        } else {
            self.list_with_successors()
        };
        let Some((addresses, holders)) = next else {
            return;
        };
        // Releases without roaming know electors only by their addresses, and would ignore the holders of the new list.
        if !self.member_records().all(Record::supports_roaming) {
            return;
        }
        // A refusal needs no report, because the next round tries again.
        if self.check_electors(&addresses, now).is_ok() {
            self.propose(addresses, holders, now);
        }
    }

    /// Whether a configured seat at this node's address belongs to an earlier installation. If that seat has never had
    /// a holder, the other nodes cannot tell that it is vacant, so this node has to propose the change. List 0 is that
    /// of the configuration, and `Holders::PREDECESSOR` marks such a seat in it.
    fn awaits_seat_of_predecessor(&self) -> bool {
        let list = &self.election.list;
        let mut holders = list.holders.by_seat.values();
        list.number == 0 && holders.any(|holder| *holder == Holders::PREDECESSOR)
    }

    /// An automatic list of three electors. `None` if three seats are taken already, or if there are too few
    /// candidates.
    fn completed_list(&self) -> Option<(Vec<SocketAddr>, Holders)> {
        // A new elector may not know all holders yet.
        let is_known = |seat: &SocketAddr| self.holder(*seat).is_some() || self.is_vacant(*seat);
        if self.seated().count() >= WANTED_ELECTORS
            || !self.election.list.addresses.iter().all(is_known)
        {
            return None;
        }
        let addresses = self.best_electors(|_| true);
        let holders = self.automatic_holders(&addresses);
        (addresses.len() == WANTED_ELECTORS).then_some((addresses, holders))
    }

    /// The list in which a candidate has the seat of an elector that has been down for the grace time.
    ///
    /// That seat is not vacant: its holder may only be cut off, so the change needs the ordinary vote.
    fn list_without_absentee(&self, now: Time) -> Option<(Vec<SocketAddr>, Holders)> {
        let absentee = self.seated().find(|record| {
            self.members.get(&record.node.name).is_some_and(|member| {
                member.state == Liveness::Down
                    && now.monotonic.saturating_sub(member.since) >= self.settings.grace
            })
        })?;
        // Electors are the relays, also of the hosts that have only one address family.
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

    /// The operator's list, in which successors have the vacant seats; `None` if there is no successor.
    fn list_with_successors(&self) -> Option<(Vec<SocketAddr>, Holders)> {
        let list = &self.election.list;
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

    /// The successor that may take a seat: the seat is vacant, and the successor has no other one.
    fn heir(&self, seat: SocketAddr) -> Option<&Record> {
        if !self.is_vacant(seat) {
            return None;
        }
        self.successor(seat)
            .filter(|record| !self.has_seat(record.id()))
    }

    /// Proposes a list without this node, if it has a seat in an automatic list. For `RESIGNATION_TIME`, this node then
    /// does not answer a proposer that wants it as an elector.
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

    /// The addresses for an automatic list: the current electors, then the owners of slots that have run longest. Three
    /// if that many are available, otherwise at most one, because two electors tolerate no failure either.
    fn best_electors(&self, is_available: impl Fn(&Record) -> bool) -> Vec<SocketAddr> {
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

    /// The running members that could take a seat, in the order in which they have started.
    pub(super) fn candidates(&self) -> impl Iterator<Item = &Record> {
        // If a member is behind NAT, the cluster has several sites, and a private address is of no use to the other
        // sites.
        let has_sites = self
            .member_records()
            .any(|record| record.reach() != Reach::Local);
        let is_dialable = |record: &Record| match record.reach() {
            Reach::Local => !(has_sites && is_private(record.address.ip())),
            Reach::Public(_) => true,
            Reach::Hidden => false,
        };
        // An elector of a release before 0.3.0 would break the promise that a grant does not expire.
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

    /// The holders for a new list with these addresses, marked as chosen by the nodes.
    pub(super) fn automatic_holders(&self, addresses: &[SocketAddr]) -> Holders {
        Holders {
            is_automatic: true,
            ..self.holders_at(addresses)
        }
    }
}
