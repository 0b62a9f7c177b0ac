//! Handles a new installation replacing a member, its *predecessor*. The new installation has a
//! different key and none of the predecessor's grants, so it can only get a seat through a list
//! change.
//!
//! What happens to the predecessor depends on what the new installation has:
//!
//! - The predecessor's name and address, or a token and a name chosen by the operator: the
//!   predecessor is removed as soon as it fails to answer.
//! - A token, and merely the same hostname: the predecessor stays, and the host needs another name.
//! - Only the name: the predecessor loses the name and is removed after the quarantine.
//! - Only the address: the predecessor loses its seat but stays a member, because it may return at
//!   another address.
//!
//! For a host with a token, the daemon calls `examine`, polls `predecessor` until it returns a
//! result, and then calls `admit`.

use super::Machine;
use crate::election::Holders;
use crate::interface::{Arrival, Naming, Newcomer, Predecessor, Time};
use crate::parts::sender::Sender;
use crate::record::Record;

impl Machine {
    pub fn arrival(&self) -> Arrival {
        self.installation.arrival()
    }

    /// The result of [`crate::Input::Examine`]: the status of the member with the newcomer's name.
    /// `None` while any examined member still has time to answer.
    pub fn predecessor(&self, newcomer: &Newcomer, now: Time) -> Option<Predecessor> {
        if self
            .roster
            .member_records()
            .any(|record| newcomer.is_namesake_of(record))
        {
            return Some(Predecessor::Namesake);
        }
        let mut predecessor = Predecessor::None;
        for record in self.replaceable_by(newcomer) {
            let is_silent = self.checks.is_silent(record, &self.roster, now)?;
            if record.node.name == newcomer.name {
                predecessor = if is_silent {
                    Predecessor::Gone
                } else {
                    Predecessor::Running
                };
            }
        }
        Some(predecessor)
    }

    /// Begins to test whether the members that the newcomer would replace still answer.
    pub(super) fn examine(&mut self, newcomer: &Newcomer, now: Time) {
        let records = self.replaceable_by(newcomer);
        let names: Vec<String> = records.map(|record| record.node.name.clone()).collect();
        for name in names {
            self.begin_check(&name, now);
        }
    }

    /// Makes room for a newcomer by dealing with the examined members that stayed silent. The
    /// member with the newcomer's name is removed, and an elector at its address is treated as
    /// lost.
    pub(super) fn admit(&mut self, newcomer: &Newcomer, now: Time) {
        let records = self.replaceable_by(newcomer);
        let silent =
            records.filter(|record| self.checks.is_silent(record, &self.roster, now) == Some(true));
        for record in silent.cloned().collect::<Vec<_>>() {
            if record.node.name == newcomer.name {
                self.expel(&newcomer.name, now);
            } else {
                self.begin_recovery(record.id(), now);
            }
        }
    }

    /// The member with the newcomer's name, and an elector at its address.
    fn replaceable_by(&self, newcomer: &Newcomer) -> impl Iterator<Item = &Record> {
        self.roster.peer_records().filter(move |record| {
            let has_address = newcomer.address.is_some_and(|ip| record.is_at(ip));
            let is_replaced = record.node.name == newcomer.name
                || (has_address && self.seats().has_seat(record.id()));
            is_replaced && !newcomer.is_namesake_of(record)
        })
    }

    /// Removes the predecessor of a sender that has just taken over both its name and its address.
    /// The caller has already accepted the name for the sender's key, so if the key differs, the
    /// known node must have failed to answer.
    pub(super) fn follow_reinstallation(&mut self, sender: &Sender, now: Time) {
        let is_replaced = self.roster.known_record(&sender.name).is_some_and(|known| {
            !known.key.admits(sender.key)
                && !known.forgotten
                && known.session < sender.session
                && known.is_at(sender.address.ip())
        });
        if is_replaced {
            self.expel(&sender.name, now);
        }
    }

    /// Removes silent owners whose names have been taken by other nodes. They don't appear in any
    /// listing, so the operator couldn't forget them. Only kept grants need this; the others
    /// expire.
    pub(super) fn remove_nameless_owners(&mut self, now: Time) {
        let silent = self.elector.silent(now.monotonic);
        let nameless = silent.filter(|grant| grant.is_kept && self.roster.has_lost_name(grant));
        for grant in nameless.cloned().collect::<Vec<_>>() {
            self.remove(grant.key, &grant.owner, Some(grant.slot), now);
        }
    }

    /// Gives up the seat and the claim of a [founder](crate::parts::installation), if the record
    /// shows that its cluster is not new.
    pub(super) fn notice_predecessor(&mut self, record: &Record, now: Time) {
        let own = self.roster.own();
        let has_lost_state = self.installation.detect_lost_state(own, record);
        if !has_lost_state {
            return;
        }
        tracing::warn!("this host was a node of the cluster before, and has lost that state");
        let own_id = own.id();
        // List 0 is the only list in which this node could have taken a seat without a handover.
        // Give that seat back to the predecessor.
        if self.election.list.number == 0 {
            let holders = self.election.list.holders.by_seat.values_mut();
            for holder in holders.filter(|holder| **holder == own_id) {
                *holder = Holders::PREDECESSOR;
            }
        }
        self.owner
            .lose("this node was not an elector", now.monotonic);
        self.store(now);
    }
}

impl Newcomer {
    fn is_namesake_of(&self, member: &Record) -> bool {
        let Naming::HostName { source, local } = self.naming else {
            return false;
        };
        let has_address = member.is_at(source) && member.node.endpoints.contains(&local);
        member.node.name == self.name && !has_address
    }
}
