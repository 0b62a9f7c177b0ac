//! Gossip across NAT. The rest of the machine knows a node by the address in its record. This module may know a
//! *verified address* of the node, to which its datagrams are sent instead:
//!
//! | node | address in its record | verified address |
//! |---|---|---|
//! | with a public address | that address | its LAN address, for the nodes of its *site* (behind the same router) |
//! | hidden | a [transit address](crate::transit) | the source of its datagrams, while they keep its router's mapping open |
//!
//! An address is verified only after the node has answered a ping there. Many sites have the same private addresses,
//! and anybody can replay a datagram with a forged source. The ping also tells its receiver at which address the sender
//! sees it: a *sighting*, from which a node can discover its public address.
//!
//! Each datagram is *sealed* for an address by which its receiver knows itself. `id.address(Lane::ANY)` is a node's
//! transit address: it follows from the key, so it fits wherever the node is. A *digest* is the periodic message with
//! the sender's record and the hashes of all others. A *seat* is an address in the list of electors.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use sha2::{Digest, Sha256};

use super::Machine;
use super::name_owners::Sender;
use crate::interface::Time;
use crate::node::Reach;
use crate::record::Record;
use crate::transit::{Lane, NodeId, is_private, is_transit};
use crate::wire::{Challenge, Message};

/// Interval at which a hidden node sends a digest to each elector.
const GREETING_INTERVAL: Duration = Duration::from_secs(4);
/// Routers keep an unused mapping for 30 s or more. A local address that is silent for this time may be given up.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);
/// A local address is tested this often in a row, then once in [`RETEST_INTERVAL`]: it may belong to a stranger.
const SITE_TESTS: u8 = 3;
const RETEST_INTERVAL: Duration = Duration::from_secs(600);
const MAX_PINGS_PER_ROUND: usize = 32;
/// A later answer to a ping is ignored.
const PING_TIMEOUT_SECONDS: u64 = 10;
/// How long the address at which a peer has seen this node is reported.
const SIGHTING_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum time between two changes of a discovered address, in case peers see different ones.
const DISCOVERY_PAUSE: Duration = Duration::from_secs(5);

/// What this node knows about addresses behind NAT, and the timers of its tests.
#[derive(Debug, Default)]
pub(super) struct Nat {
    /// The verified addresses of peers, by the address in their record.
    verified: BTreeMap<SocketAddr, VerifiedAddress>,
    /// The remaining tests of local addresses, by node name.
    site_tests: BTreeMap<String, u8>,
    next_retest: Duration,
    next_greeting: Duration,
    /// From when on the discovered public address may change again.
    next_discovery: Duration,
    sighting: Option<Sighting>,
}

/// An address at which a peer has answered a ping.
#[derive(Clone, Copy, Debug)]
struct VerifiedAddress {
    address: SocketAddr,
    /// When the last datagram came from there.
    heard: Duration,
}

/// The last address at which a peer has seen this node, and which this node did not know as its own.
#[derive(Clone, Copy, Debug)]
struct Sighting {
    address: IpAddr,
    time: Duration,
}

/// The addresses in one version of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordAddresses {
    gossip: SocketAddr,
    local: SocketAddr,
}

impl RecordAddresses {
    pub fn of(record: &Record) -> Self {
        Self {
            gossip: record.address,
            local: record.local_address(),
        }
    }
}

impl VerifiedAddress {
    fn is_silent(&self, now: Duration) -> bool {
        self.heard + SILENCE_TIMEOUT < now
    }

    /// Whether the address still reaches a peer whose record had the `former` addresses, and is now `record`. The LAN
    /// address of a public peer must still be its local one; a hidden peer must have kept its transit address.
    fn applies_to(&self, record: &Record, former: RecordAddresses) -> bool {
        if record.forgotten {
            return false;
        }
        match record.reach() {
            Reach::Local => false,
            Reach::Public(_) => {
                self.address == former.local && former.local == record.local_address()
            }
            Reach::Hidden => former.gossip == record.address,
        }
    }
}

impl Nat {
    /// Starts with the stored LAN addresses of the peers in this site, by their public ones. They count as heard at
    /// this time.
    pub fn new(site: BTreeMap<SocketAddr, SocketAddr>, heard: Duration) -> Self {
        let verified = site
            .into_iter()
            .map(|(public, address)| (public, VerifiedAddress { address, heard }));
        Self {
            verified: verified.collect(),
            ..Self::default()
        }
    }

    /// The LAN addresses of the peers in this site, by their public ones, to be stored.
    pub fn site(&self) -> BTreeMap<SocketAddr, SocketAddr> {
        // The entries under a transit address are those of hidden nodes.
        let in_site = self
            .verified
            .iter()
            .filter(|(published, _)| !is_transit(**published));
        in_site
            .map(|(public, lan)| (*public, lan.address))
            .collect()
    }

    /// Whether the peer with this public address answers at its LAN address.
    pub fn is_in_site(&self, address: SocketAddr) -> bool {
        !is_transit(address) && self.verified.contains_key(&address)
    }

    /// The verified address of the peer whose record has the address `published`.
    pub fn verified_address(&self, published: SocketAddr) -> Option<SocketAddr> {
        self.verified
            .get(&published)
            .map(|verified| verified.address)
    }
}

impl Machine {
    /// The address by which a peer has known this node within the last minute, if it is neither a local nor the public
    /// one.
    pub fn seen_at(&self, now: Time) -> Option<IpAddr> {
        let Sighting { address, time } = self.nat.sighting?;
        let is_recent = now.monotonic.saturating_sub(time) < SIGHTING_TIMEOUT;
        (is_recent && !self.record().is_at(address)).then_some(address)
    }

    /// Records that a peer knows this node by an address.
    pub fn note_sighting(&mut self, address: IpAddr, now: Time) {
        self.nat.sighting = Some(Sighting {
            address,
            time: now.monotonic,
        });
    }

    /// The addresses for which datagrams to this node may be sealed.
    pub fn receivers(&self) -> impl Iterator<Item = IpAddr> {
        let own = self.record();
        let local = own.node.endpoints.iter().copied();
        let transit = own.id().address(Lane::ANY);
        // A hidden node has no public address, but peers may know it by that of its router.
        let router = match own.reach() {
            Reach::Hidden => self.nat.sighting.map(|sighting| sighting.address),
            Reach::Local | Reach::Public(_) => None,
        };
        local
            .chain(own.reach().public())
            .chain([transit])
            .chain(router)
    }

    /// Performs the periodic work: expires the addresses of silent hidden nodes, tests LAN addresses, and greets the
    /// electors.
    pub(super) fn run_nat_round(&mut self, now: Time) {
        self.nat.verified.retain(|published, verified| {
            let is_hidden_node = is_transit(*published);
            !is_hidden_node || now.monotonic < verified.heard + SILENCE_TIMEOUT
        });
        if self.nat.next_retest <= now.monotonic {
            self.nat.next_retest = now.monotonic + RETEST_INTERVAL;
            let translated = self
                .peer_records()
                .filter(|record| record.reach().public().is_some());
            self.nat.site_tests = translated
                .map(|record| (record.node.name.clone(), SITE_TESTS))
                .collect();
        }
        let untested = self.nat.site_tests.keys().take(MAX_PINGS_PER_ROUND);
        let names: Vec<String> = untested.cloned().collect();
        for name in names {
            self.test_site(name, now);
        }
        if self.nat.next_greeting <= now.monotonic {
            self.nat.next_greeting = now.monotonic + GREETING_INTERVAL;
            self.greet_electors();
            self.test_public_addresses(now);
        }
    }

    /// Pings the LAN address of a peer with a public address, to find out whether it is in this node's site. The
    /// following rounds repeat the test until it has been made [`SITE_TESTS`] times.
    fn test_site(&mut self, name: String, now: Time) {
        let remaining = self.nat.site_tests.remove(&name).unwrap_or(SITE_TESTS);
        let Some(record) = self.known_record(&name) else {
            return;
        };
        if record.forgotten
            || record.reach().public().is_none()
            || self.nat.is_in_site(record.address)
        {
            return;
        }
        // A peer with this node's own LAN address is in another site, and the ping would return to this node.
        let peer_lan = record.local_address();
        let own_lan = self.record().local_address();
        // Hosting providers take packets from a public host to private addresses for a scan.
        let looks_like_scan = is_private(peer_lan.ip()) && !is_private(own_lan.ip());
        if peer_lan == own_lan || looks_like_scan {
            return;
        }
        // The ping is sealed for the LAN address, so that another member at that address can open it, and reports no
        // wrong key.
        let ping = self.ping(record.id(), peer_lan, now);
        self.transmit(peer_lan, peer_lan.ip(), &ping);
        if remaining > 1 {
            self.nat.site_tests.insert(name, remaining - 1);
        }
    }

    /// If this node is hidden, sends a digest to each elector, which keeps the router's mappings open for their
    /// datagrams.
    fn greet_electors(&mut self) {
        if self.record().reach() != Reach::Hidden {
            return;
        }
        for seat in self.election.list.addresses.clone() {
            let elector = self.locate(seat);
            let digest = self.records.digest();
            if self.settings.discovers_address {
                // The elector's LAN address is not used: only a datagram that passes the router reveals this node's
                // public address.
                self.transmit(self.route(elector), elector.ip(), &digest);
            } else {
                self.send(elector, &digest);
            }
        }
    }

    /// Pings the peers of this site that seem to be down at their public addresses, where they may still answer.
    fn test_public_addresses(&mut self, now: Time) {
        let silent = self
            .member_records()
            .filter(|record| self.nat.is_in_site(record.address) && !self.is_running(record));
        let silent: Vec<_> = silent
            .map(|record| (record.id(), record.address))
            .take(MAX_PINGS_PER_ROUND)
            .collect();
        for (id, address) in silent {
            self.transmit(address, address.ip(), &self.ping(id, address, now));
        }
    }

    /// Adapts the verified address of the named peer to the record that was just stored, and tests its LAN address.
    /// `former` has the addresses of the previous version.
    pub(super) fn follow_site(&mut self, name: &str, former: Option<RecordAddresses>, now: Time) {
        let Some(record) = self.records.get(name) else {
            return;
        };
        if let Some(former) = former {
            let verified = self.nat.verified.remove(&former.gossip);
            if let Some(verified) = verified
                && verified.applies_to(record, former)
            {
                self.nat.verified.insert(record.address, verified);
            }
        }
        self.test_site(name.to_owned(), now);
    }

    /// Drops the LAN addresses of all peers and tests them again, because this node has another local address, perhaps
    /// in another site.
    pub(super) fn leave_site(&mut self) {
        self.nat.verified.retain(|address, _| is_transit(*address));
        self.nat.next_retest = Duration::ZERO;
        self.outdated.extend(self.members.keys().cloned());
    }

    /// Notes the time if a datagram has come from its sender's verified address.
    pub(super) fn refresh_verified_address(&mut self, sender: &Sender, now: Time) {
        let published = self.address_of(sender);
        if let Some(verified) = self.nat.verified.get_mut(&published)
            && verified.address == sender.address
        {
            verified.heard = now.monotonic;
        }
    }

    /// Pings the source of a digest, unless that is where the sender is expected. `record` is the sender's own, from
    /// the digest. A source inside a tunnel needs no test, and a release without roaming knows no ping.
    pub(super) fn test_source(&mut self, record: &Record, sender: &Sender, now: Time) {
        let source = sender.address;
        if self.is_expected_source(record, sender)
            || is_transit(source)
            || !record.supports_roaming()
        {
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
                // For a known node, another source is more likely a replay than NAT, unless its address is private and
                // the source is not.
                let known = self.known_record(&sender.name);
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

    /// Answers a ping for this node at its source, and learns from the address to which it was sent.
    pub(super) fn handle_ping(&mut self, sender: &Sender, challenge: Challenge, now: Time) {
        if challenge.node != self.record().id() {
            return;
        }
        let receiver = NodeId::of(sender.key).address(Lane::ANY);
        self.transmit(sender.address, receiver, &Message::Pong(challenge));
        // A ping with a transit address only tests whether this node runs.
        if !is_transit(challenge.address) {
            self.learn_own_address(challenge.address.ip(), now);
        }
    }

    /// Notes an unknown address at which a peer has reached this node, and makes it the public one if this node
    /// discovers its address.
    fn learn_own_address(&mut self, seen: IpAddr, now: Time) {
        let public = self.settings.reach.public();
        let is_known = public == Some(seen) || self.settings.endpoints.contains(&seen);
        // A router that returns a packet into its own site gives it a private source.
        let is_hairpin = is_private(seen) && public.is_some_and(|public| !is_private(public));
        if is_known || is_hairpin {
            return;
        }
        self.note_sighting(seen, now);
        // The public address stands for the local gossip address, so it must have the same family.
        if self.settings.discovers_address
            && self.nat.next_discovery <= now.monotonic
            && seen.is_ipv4() == self.record().local_address().is_ipv4()
        {
            self.nat.next_discovery = now.monotonic + DISCOVERY_PAUSE;
            self.set_public_address(seen, now);
        }
    }

    /// Processes the answer to a ping of this node, which proves that the sender receives at the pinged address.
    pub(super) fn handle_pong(&mut self, sender: &Sender, challenge: Challenge, now: Time) {
        let pinged = challenge.address;
        // The answer must return a recent challenge that this process has made for the sender's key.
        let is_fresh =
            now.monotonic.as_secs().saturating_sub(challenge.sent) <= PING_TIMEOUT_SECONDS;
        if !is_fresh || challenge != self.challenge(NodeId::of(sender.key), pinged, challenge.sent)
        {
            return;
        }
        let Some(record) = self.known_record(&sender.name) else {
            return;
        };
        if record.key != sender.key {
            return;
        }
        if is_transit(pinged) {
            // The ping has only tested whether the node runs.
            self.end_check(sender, Some(challenge.sent), now);
            return;
        }
        let published = record.address;
        if pinged == published {
            // The peer answers at its public address. Its LAN address is given up if it has fallen silent.
            let verified = self.nat.verified.get(&published);
            if !verified.is_some_and(|verified| verified.is_silent(now.monotonic)) {
                return;
            }
            self.nat.verified.remove(&published);
            self.test_site(sender.name.clone(), now);
        } else if record.reach() == Reach::Hidden || pinged == record.local_address() {
            let verified = VerifiedAddress {
                address: pinged,
                heard: now.monotonic,
            };
            self.nat.verified.insert(published, verified);
            self.send(published, &self.records.digest());
        } else {
            // A node that is not hidden is only ever reached at its published address or at its LAN address.
            return;
        }
        // LAN addresses are shown and stored; the addresses of hidden nodes are not.
        if !is_transit(published) {
            self.outdated.insert(sender.name.clone());
            self.store(now);
        }
    }

    /// The ping that tests whether `node` receives at `address`.
    pub(super) fn ping(&self, node: NodeId, address: SocketAddr, now: Time) -> Message {
        Message::Ping(self.challenge(node, address, now.monotonic.as_secs()))
    }

    /// The content of a ping. Its cookie is a hash of the other fields and this process's secret seed, so that an
    /// answer can be verified without any state.
    fn challenge(&self, node: NodeId, address: SocketAddr, sent: u64) -> Challenge {
        // Encoding numbers and an address into a `Vec` cannot fail.
        let fields = postcard::to_allocvec(&(node, address, sent)).unwrap_or_default();
        let hash = Sha256::new_with_prefix(self.settings.seed)
            .chain_update(fields)
            .finalize();
        Challenge {
            node,
            address,
            sent,
            cookie: std::array::from_fn(|index| hash[index]),
        }
    }
}
