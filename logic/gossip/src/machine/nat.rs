//! Gossip across NAT. The rest of the machine identifies a node by the address in its record. This
//! module may also know a *verified address* for the node, and sends its datagrams there instead:
//!
//! - For a node with a public address, this is its LAN address, provided that both nodes are in the
//!   same *site* (behind the same router).
//! - For a hidden node, it is the source address of its datagrams, for as long as they keep its
//!   router's NAT mapping open.
//!
//! An address only counts as verified once the node has answered a ping there, because many sites
//! use the same private addresses and anyone can replay a datagram with a forged source. The ping
//! also tells its receiver at which address the sender sees it. A node can discover its public
//! address from such a *sighting*.

use std::net::{IpAddr, SocketAddr};

use super::Machine;
use crate::encoding::encoded_hash;
use crate::interface::Time;
use crate::node::Reach;
use crate::parts::nat::MAX_PINGS_PER_ROUND;
use crate::parts::sender::Sender;
use crate::record::Record;
use crate::transit::{Lane, NodeId, is_private, is_transit};
use crate::wire::{Challenge, Message};

/// Answers that arrive later than this after the ping are ignored.
const PING_TIMEOUT_SECONDS: u64 = 10;

impl Machine {
    /// The address at which a peer saw this node within the last minute, unless it is one of this
    /// node's local or public addresses.
    pub fn seen_at(&self, now: Time) -> Option<IpAddr> {
        self.nat
            .recent_sighting(now)
            .filter(|address| !self.record().is_at(*address))
    }

    /// Records that a peer sees this node at `address`.
    pub fn note_sighting(&mut self, address: IpAddr, now: Time) {
        self.nat.note_sighting(address, now);
    }

    /// The addresses for which datagrams to this node may be sealed.
    pub fn receivers(&self) -> impl Iterator<Item = IpAddr> {
        let own = self.record();
        let local = own.node.endpoints.iter().copied();
        let transit = own.id().address(Lane::ANY);
        // A hidden node has no public address, but peers may know it by its router's address.
        let router = match own.reach() {
            Reach::Hidden => self.nat.last_sighting(),
            Reach::Local | Reach::Public(_) => None,
        };
        local
            .chain(own.reach().public())
            .chain([transit])
            .chain(router)
    }

    /// Performs the periodic work: expires the addresses of silent hidden nodes, tests LAN
    /// addresses, and greets the electors.
    pub(super) fn run_nat_round(&mut self, now: Time) {
        self.nat.expire_hidden_nodes(now);
        for name in self.nat.plan_site_tests(self.roster.peer_records(), now) {
            self.test_site(&name, now);
        }
        if self.nat.admit_greeting(now) {
            self.greet_electors();
            self.test_public_addresses(now);
        }
    }

    /// Pings the LAN address of a peer with a public address, to find out whether it is in this
    /// node's site.
    pub(super) fn test_site(&mut self, name: &str, now: Time) {
        let known = self.roster.known_record(name);
        let Some(record) = known.filter(|peer| self.nat.needs_site_test(peer, self.record()))
        else {
            self.nat.cancel_site_tests(name);
            return;
        };
        let peer_lan = record.local_address();
        // Seal the ping for the LAN address, so that a different member at that address can open it
        // and doesn't report a wrong key.
        let ping = self.ping(record.id(), peer_lan, now);
        self.transmit(peer_lan, peer_lan.ip(), &ping);
        self.nat.count_site_test(name);
    }

    /// If this node is hidden, sends a digest to each elector, which keeps the router's mappings
    /// open for their datagrams.
    fn greet_electors(&mut self) {
        if self.record().reach() != Reach::Hidden {
            return;
        }
        for seat in self.election.list.addresses.clone() {
            let elector = self.locate(seat);
            let digest = self.roster.gossiped().digest();
            if self.settings.discovers_address {
                // Avoid the elector's LAN address: only a datagram that passes through the router
                // reveals this node's public address.
                self.transmit(self.route(elector), elector.ip(), &digest);
            } else {
                self.send(elector, &digest);
            }
        }
    }

    /// For peers in this site that appear to be down, pings their public addresses, where they may
    /// still answer.
    fn test_public_addresses(&mut self, now: Time) {
        let silent = self.roster.member_records().filter(|record| {
            self.nat.is_in_site(record.address) && !self.roster.is_running(record)
        });
        let silent: Vec<_> = silent
            .map(|record| (record.id(), record.address))
            .take(MAX_PINGS_PER_ROUND)
            .collect();
        for (id, address) in silent {
            self.transmit(address, address.ip(), &self.ping(id, address, now));
        }
    }

    /// Drops all peers' LAN addresses and retests them. Called when this node's local address
    /// changes, since it may have moved to another site.
    pub(super) fn leave_site(&mut self) {
        self.nat.leave_site();
        self.roster.mark_all_outdated();
    }

    /// Pings the source address of a digest, unless the sender is already expected at that address.
    /// `record` is the sender's own record from the digest. Transit addresses are not tested,
    /// because they only exist inside a tunnel.
    pub(super) fn test_source(&mut self, record: &Record, sender: &Sender, now: Time) {
        let source = sender.address;
        if self.is_expected_source(record, sender) || is_transit(source) {
            return;
        }
        let id = NodeId::of(sender.key);
        let ping = self.ping(id, source, now);
        self.transmit(source, id.address(Lane::ANY), &ping);
    }

    /// Whether the sender's record or its verified address explains the source of its datagram.
    fn is_expected_source(&self, record: &Record, sender: &Sender) -> bool {
        let source = sender.address.ip();
        let is_verified = self.nat.verified_address(record.address) == Some(sender.address);
        match record.reach() {
            Reach::Local => {
                // For a known node, another source is more likely a replay than NAT, unless its
                // address is private and the source is not.
                let known = self.roster.known_record(&sender.name);
                let is_known = known.is_some_and(|known| known.address == record.address);
                let looks_translated = is_private(record.address.ip()) && !is_private(source);
                record.is_at(source) || (is_known && !looks_translated)
            }
            Reach::Public(public) => {
                let is_other_family = public.is_ipv4() != source.is_ipv4() && record.is_at(source);
                public == source || is_other_family || is_verified
            }
            Reach::Hidden => is_verified,
        }
    }

    /// Answers a ping meant for this node, replying to its source, and learns from the address that
    /// it was sent to.
    pub(super) fn handle_ping(&mut self, sender: &Sender, challenge: Challenge, now: Time) {
        if challenge.node != self.record().id() {
            return;
        }
        let receiver = NodeId::of(sender.key).address(Lane::ANY);
        self.transmit(sender.address, receiver, &Message::Pong(challenge));
        // A ping that carries a transit address only tests whether this node is running.
        if !is_transit(challenge.address) {
            self.learn_own_address(challenge.address.ip(), now);
        }
    }

    /// Records an unfamiliar address at which a peer reached this node. If address discovery is
    /// enabled, it becomes the public address.
    fn learn_own_address(&mut self, seen: IpAddr, now: Time) {
        let public = self.settings.reach.public();
        let is_known = public == Some(seen) || self.settings.endpoints.contains(&seen);
        // With hairpin NAT, the router gives the packet a private source address.
        let is_hairpin = is_private(seen) && public.is_some_and(|public| !is_private(public));
        if is_known || is_hairpin {
            return;
        }
        self.note_sighting(seen, now);
        // The public address stands for the local gossip address, so it must have the same family.
        if self.settings.discovers_address
            && seen.is_ipv4() == self.record().local_address().is_ipv4()
            && self.nat.admit_address_change(now)
        {
            self.set_public_address(seen, now);
        }
    }

    /// Processes the answer to one of our pings, which proves that the sender can receive at the
    /// pinged address.
    pub(super) fn handle_pong(&mut self, sender: &Sender, challenge: Challenge, now: Time) {
        let pinged = challenge.address;
        // The answer must echo a recent challenge that this process created for the sender's key.
        let is_fresh =
            now.monotonic.as_secs().saturating_sub(challenge.sent) <= PING_TIMEOUT_SECONDS;
        if !is_fresh || challenge != self.challenge(NodeId::of(sender.key), pinged, challenge.sent)
        {
            return;
        }
        let Some(record) = self.roster.known_record(&sender.name) else {
            return;
        };
        if record.key != sender.key {
            return;
        }
        if is_transit(pinged) {
            // This ping only tested whether the node is running.
            self.end_check(sender, Some(challenge.sent), now);
            return;
        }
        if record.is_at(pinged.ip()) {
            self.address_tests.note_answer(pinged.ip(), challenge.sent);
        }
        let published = record.address;
        if pinged == published {
            // The peer answers at its public address. Drop its LAN address if that has gone silent.
            let is_dropped = self.nat.drop_if_silent(published, now);
            if !is_dropped {
                return;
            }
            self.test_site(&sender.name, now);
        } else if record.reach() == Reach::Hidden || pinged == record.local_address() {
            self.nat.verify(published, pinged, now);
            self.send(published, &self.roster.gossiped().digest());
        } else {
            // A node that is not hidden is only ever reached at its published address or at its LAN
            // address.
            return;
        }
        // LAN addresses are displayed and stored, but hidden nodes' addresses aren't.
        if !is_transit(published) {
            self.roster.mark_outdated(&sender.name);
            self.store(now);
        }
    }

    /// The ping that tests whether `node` receives at `address`.
    pub(super) fn ping(&self, node: NodeId, address: SocketAddr, now: Time) -> Message {
        Message::Ping(self.challenge(node, address, now.monotonic.as_secs()))
    }

    /// Builds a ping's content. The cookie is a hash of the other fields and this process's secret
    /// seed, so that answers can be verified statelessly.
    fn challenge(&self, node: NodeId, address: SocketAddr, sent: u64) -> Challenge {
        let hash = encoded_hash(&self.settings.seed, &(node, address, sent));
        Challenge {
            node,
            address,
            sent,
            cookie: std::array::from_fn(|index| hash[index]),
        }
    }
}
