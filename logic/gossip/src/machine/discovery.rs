//! Messages that this node sends unprompted: `discover` sends digests to absent nodes, `run_round`
//! sends a digest to a random running node, and `send_updates` spreads changed records.

use std::net::SocketAddr;
use std::time::Duration;

use rand::RngExt;

use super::Machine;
use crate::interface::Time;
use crate::node::Reach;
use crate::record::name_hash;
use crate::wire::Message;

/// Number of members that receive each update in a round.
const UPDATE_FANOUT: u32 = 3;
/// A node restored from the state file is considered down if no peer confirms it within this time.
const RESTORED_RECORD_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of absent members, other than electors, that each attempt contacts.
const RANDOM_CONTACTS: usize = 2;

impl Machine {
    /// Runs once a second, except during a rest: refreshes the members, performs the periodic work
    /// of the other modules, and sends a digest to a random member.
    pub(super) fn run_round(&mut self, now: Time) {
        self.rounds.schedule_round(&mut self.rng, now);
        self.roster.refresh_liveness(&mut self.swim, now);
        self.repeat_checks(now);
        self.run_nat_round(now);
        self.ping_tested_addresses(now);
        self.fill_seats(now);
        // The monotonic clock counts from the start of this process.
        if now.monotonic > RESTORED_RECORD_TIMEOUT {
            self.roster.adopt_restored();
        }
        self.notify_random_suspect();
        let active = self.swim.active();
        if !active.is_empty() && self.rounds.is_digest_due() {
            let to = active[self.rng.random_range(0..active.len())];
            self.send(to, &self.roster.gossiped().digest());
        }
    }

    /// Tells a random suspect that it is suspected, so that it can refute the suspicion.
    fn notify_random_suspect(&mut self) {
        let suspects = self.swim.suspects();
        if suspects.is_empty() {
            return;
        }
        let (identity, incarnation) = suspects[self.rng.random_range(0..suspects.len())];
        let message = Message::Suspected {
            identity,
            incarnation,
        };
        self.send(identity.addr, &message);
    }

    /// Sends one datagram of recently changed records to [`UPDATE_FANOUT`] random running members.
    pub(super) fn send_updates(&mut self) {
        if self.swim.is_alone() {
            return;
        }
        let Some(updates) = self.roster.take_updates(UPDATE_FANOUT) else {
            return;
        };
        for _ in 0..UPDATE_FANOUT {
            let active = self.swim.active();
            let to = active[self.rng.random_range(0..active.len())];
            self.send(to, &updates);
        }
    }

    /// Sends this node's record directly to every known node. Called after a restart or a change of
    /// the WireGuard key. Peers can't reach this node's pods until they have the key, and gossip
    /// would take several rounds to deliver it.
    pub(super) fn send_tunnel_keys(&mut self) {
        if self.roster.own().node.tunnel_keys.is_none() {
            return;
        }
        let update = Message::Updates(vec![self.roster.own().clone()]);
        let known = self.roster.peer_records();
        for address in known.map(|known| known.address).collect::<Vec<_>>() {
            self.send(address, &update);
        }
    }

    /// Contacts a few absent nodes, plus the absent electors: all of them while this node has no
    /// peers, otherwise one at a time.
    pub(super) fn discover(&mut self, now: Time) {
        self.discovery.schedule_next(&self.swim, &mut self.rng, now);
        for address in self.choose_contacts() {
            self.send(address, &self.roster.gossiped().digest());
            // A digest only exchanges records. A node that SWIM considers down also needs a SWIM
            // message before it can rejoin.
            let known = self
                .roster
                .gossiped()
                .others()
                .find(|record| record.address == address && !record.forgotten);
            if let Some(id) = known.map(|record| name_hash(&record.node.name)) {
                let messages = self.swim.contact_if_down(id, now.monotonic);
                self.send_swim(messages);
            }
        }
    }

    /// The addresses that one attempt of [`Machine::discover`] contacts.
    fn choose_contacts(&mut self) -> Vec<SocketAddr> {
        let is_alone = self.swim.is_alone();
        let mut contacts = self.absent_electors();
        if !is_alone && !contacts.is_empty() {
            let chosen = contacts[self.rng.random_range(0..contacts.len())];
            contacts = vec![chosen];
        }
        // The electors may be unreachable or have been replaced, and a node that seems down may
        // just not know our new address.
        let absent_peers: Vec<SocketAddr> = self
            .roster
            .peer_records()
            .filter(|peer| {
                peer.reach() != Reach::Hidden && (is_alone || !self.roster.is_running(peer))
            })
            .map(|peer| peer.address)
            .collect();
        for _ in 0..absent_peers.len().min(RANDOM_CONTACTS) {
            contacts.push(absent_peers[self.rng.random_range(0..absent_peers.len())]);
        }
        // If this node is a clone, the original answers at the previous address.
        if let Some(address) = self.conflicts.previous_address() {
            contacts.push(address);
        }
        contacts
    }

    /// The addresses of the other electors at which no running member is known.
    fn absent_electors(&self) -> Vec<SocketAddr> {
        let own = self.roster.own().address;
        let is_absent =
            |elector: &SocketAddr| *elector != own && !self.swim.active().contains(elector);
        let seats = self.election.list.addresses.iter();
        let mut electors: Vec<SocketAddr> = seats.map(|seat| self.locate(*seat)).collect();
        // A configured hostname may resolve to an elector's new address.
        if self.swim.is_alone() || electors.iter().any(is_absent) {
            electors.extend(&self.settings.electors);
            electors.sort_unstable();
            electors.dedup();
        }
        electors.retain(is_absent);
        electors
    }
}
