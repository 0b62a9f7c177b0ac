//! Gossip across NAT. The rest of the machine knows a node by the address in its record; here that address gets a *shortcut*:
//!
//! | node | address in its record | shortcut |
//! |---|---|---|
//! | with a public address | that address | its local address, for the nodes of its site |
//! | hidden | a [transit address](crate::transit) | the source of its datagrams, while they keep its router's mapping open |
//!
//! A shortcut is used only after the node has answered a ping there. Many sites have the same private addresses, and anybody can
//! replay a datagram with a forged source. The ping also tells its receiver at which address the sender sees it.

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
const SHORTCUT_TIMEOUT: Duration = Duration::from_secs(15);
/// A local address is tested this often in a row, then once in [`RETEST_INTERVAL`]: it may belong to a stranger.
const SITE_TESTS: u8 = 3;
const RETEST_INTERVAL: Duration = Duration::from_secs(600);
const MAX_PINGS_PER_ROUND: usize = 32;
const PING_TIMEOUT_SECONDS: u64 = 10;
/// How long the address at which a peer has seen this node is reported.
const SIGHTING_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum time between two changes of a discovered address, in case peers see different ones.
const DISCOVERY_PAUSE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Nat {
    /// By the address in the record.
    shortcuts: BTreeMap<SocketAddr, Shortcut>,
    /// The remaining tests of local addresses, by node name.
    site_tests: BTreeMap<String, u8>,
    next_retest: Duration,
    next_greeting: Duration,
    next_discovery: Duration,
    /// The last foreign address at which a peer has seen this node, and when.
    sighting: Option<(IpAddr, Duration)>,
}

#[derive(Clone, Copy, Debug)]
struct Shortcut {
    address: SocketAddr,
    heard: Duration,
}

impl Nat {
    pub fn new(site: BTreeMap<SocketAddr, SocketAddr>, heard: Duration) -> Self {
        let shortcuts = site
            .into_iter()
            .map(|(public, address)| (public, Shortcut { address, heard }));
        Self {
            shortcuts: shortcuts.collect(),
            ..Self::default()
        }
    }

    /// The shortcuts to be stored.
    pub fn site(&self) -> BTreeMap<SocketAddr, SocketAddr> {
        let local = self
            .shortcuts
            .iter()
            .filter(|(address, _)| !is_transit(**address));
        local
            .map(|(public, shortcut)| (*public, shortcut.address))
            .collect()
    }

    pub fn is_in_site(&self, address: SocketAddr) -> bool {
        !is_transit(address) && self.shortcuts.contains_key(&address)
    }

    pub fn shortcut(&self, address: SocketAddr) -> Option<SocketAddr> {
        self.shortcuts
            .get(&address)
            .map(|shortcut| shortcut.address)
    }
}

impl Machine {
    /// See [`crate::Gossip::seen_at`].
    pub fn seen_at(&self, now: Time) -> Option<IpAddr> {
        let (address, time) = self.nat.sighting?;
        (now.monotonic.saturating_sub(time) < SIGHTING_TIMEOUT && !self.record().is_at(address))
            .then_some(address)
    }

    /// Records that a peer knows this node by an address.
    pub fn sighted(&mut self, address: IpAddr, now: Time) {
        self.nat.sighting = Some((address, now.monotonic));
    }

    /// The addresses for which datagrams to this node may be sealed.
    pub fn receivers(&self) -> impl Iterator<Item = IpAddr> {
        let own = self.record();
        let mapped = self
            .nat
            .sighting
            .filter(|_| own.reach() == Reach::Hidden)
            .map(|(address, _)| address);
        let local = own.node.endpoints.iter().copied();
        local
            .chain(own.reach().public())
            .chain([own.id().address(Lane::ANY)])
            .chain(mapped)
    }

    pub(super) fn nat_round(&mut self, now: Time) {
        let at = now.monotonic;
        self.nat.shortcuts.retain(|address, shortcut| {
            !is_transit(*address) || at < shortcut.heard + SHORTCUT_TIMEOUT
        });
        if self.nat.next_retest <= at {
            self.nat.next_retest = at + RETEST_INTERVAL;
            let translated = self
                .member_records()
                .skip(1)
                .filter(|record| record.reach().public().is_some());
            self.nat.site_tests = translated
                .map(|record| (record.node.name.clone(), SITE_TESTS))
                .collect();
        }
        let names: Vec<String> = self
            .nat
            .site_tests
            .keys()
            .take(MAX_PINGS_PER_ROUND)
            .cloned()
            .collect();
        for name in names {
            self.test_site(name, now);
        }
        if self.nat.next_greeting <= at {
            self.nat.next_greeting = at + GREETING_INTERVAL;
            self.greet_electors();
            self.test_public_addresses(now);
        }
    }

    fn test_site(&mut self, name: String, now: Time) {
        let remaining = self.nat.site_tests.remove(&name).unwrap_or(SITE_TESTS);
        let Some(record) = self
            .known_record(&name)
            .filter(|record| record.reach().public().is_some() && !record.forgotten)
        else {
            return;
        };
        let (id, local, own) = (
            record.id(),
            record.local_address(),
            self.record().local_address(),
        );
        // Hosting providers take packets to private addresses for a scan.
        let may_be_near = local != own && (is_private(own.ip()) || !is_private(local.ip()));
        if may_be_near && !self.nat.is_in_site(record.address) {
            // Another member at that address can then open the datagram, and reports no wrong key.
            self.transmit(local, local.ip(), &self.ping(id, local, now));
            self.nat
                .site_tests
                .extend((remaining > 1).then_some((name, remaining - 1)));
        }
    }

    fn greet_electors(&mut self) {
        if self.record().reach() != Reach::Hidden {
            return;
        }
        for seat in self.election.list.addresses.clone() {
            let (elector, digest) = (self.locate(seat), self.records.digest());
            if self.settings.discovers_address {
                // Only a datagram that passes the router reveals the address.
                self.transmit(self.route(elector), elector.ip(), &digest);
            } else {
                self.send(elector, &digest);
            }
        }
    }

    /// A node of this site that seems to be down may still answer at its public address.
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

    /// `former` has the addresses of the version of the record before: that for gossip, and the local one.
    pub(super) fn follow_site(
        &mut self,
        name: &str,
        former: Option<(SocketAddr, SocketAddr)>,
        now: Time,
    ) {
        let Some(record) = self.records.get(name) else {
            return;
        };
        if let Some((address, local)) = former
            && let Some(shortcut) = self.nat.shortcuts.remove(&address)
            && !record.forgotten
            && match record.reach() {
                Reach::Local => false,
                Reach::Public(_) => shortcut.address == local && local == record.local_address(),
                Reach::Hidden => address == record.address,
            }
        {
            self.nat.shortcuts.insert(record.address, shortcut);
        }
        self.test_site(name.to_owned(), now);
    }

    /// This node has another local address, perhaps in another site.
    pub(super) fn leave_site(&mut self) {
        self.nat.shortcuts.retain(|address, _| is_transit(*address));
        self.nat.next_retest = Duration::ZERO;
        self.outdated.extend(self.members.keys().cloned());
    }

    /// Keeps the shortcut by which a datagram has come.
    pub(super) fn heard_from(&mut self, sender: &Sender, now: Time) {
        let address = self.address_of(sender);
        if let Some(shortcut) = self.nat.shortcuts.get_mut(&address)
            && shortcut.address == sender.address
        {
            shortcut.heard = now.monotonic;
        }
    }

    /// Pings the source of a digest, unless that is where the sender is expected.
    pub(super) fn test_source(&mut self, own: &Record, sender: &Sender, now: Time) {
        let source = sender.address;
        let known = self.known_record(&sender.name);
        let is_expected = match own.reach() {
            Reach::Local if own.is_at(source.ip()) => true,
            // For a known node, another source is more likely a replay than NAT, unless its address is private and the source is not.
            Reach::Local => {
                known.is_some_and(|known| known.address == own.address)
                    && (!is_private(own.address.ip()) || is_private(source.ip()))
            }
            Reach::Public(public) if public == source.ip() => true,
            Reach::Public(public)
                if public.is_ipv4() != source.is_ipv4() && own.is_at(source.ip()) =>
            {
                true
            }
            Reach::Public(_) | Reach::Hidden => self.nat.shortcut(own.address) == Some(source),
        };
        if !is_expected && !is_transit(source) && own.supports_roaming() {
            let id = NodeId::of(sender.key);
            self.transmit(source, id.address(Lane::ANY), &self.ping(id, source, now));
        }
    }

    pub(super) fn ping_received(&mut self, sender: &Sender, challenge: Challenge, now: Time) {
        if challenge.node != self.record().id() {
            return;
        }
        self.transmit(
            sender.address,
            NodeId::of(sender.key).address(Lane::ANY),
            &Message::Pong(challenge),
        );
        let (seen, public) = (challenge.address.ip(), self.settings.reach.public());
        // A router that returns a packet into its own site gives it a private source.
        let is_hairpin = is_private(seen) && public.is_some_and(|public| !is_private(public));
        if is_hairpin
            || is_transit(challenge.address)
            || public == Some(seen)
            || self.settings.endpoints.contains(&seen)
        {
            return;
        }
        self.sighted(seen, now);
        if self.settings.discovers_address
            && self.nat.next_discovery <= now.monotonic
            && seen.is_ipv4() == self.record().local_address().is_ipv4()
        {
            self.nat.next_discovery = now.monotonic + DISCOVERY_PAUSE;
            self.set_public_address(seen, now);
        }
    }

    pub(super) fn pong_received(&mut self, sender: &Sender, challenge: Challenge, now: Time) {
        let Challenge { address, sent, .. } = challenge;
        let is_fresh = now.monotonic.as_secs().saturating_sub(sent) <= PING_TIMEOUT_SECONDS;
        let is_valid =
            is_fresh && challenge == self.challenge(NodeId::of(sender.key), address, sent);
        let Some(record) = self
            .known_record(&sender.name)
            .filter(|record| is_valid && record.key == sender.key)
        else {
            return;
        };
        if is_transit(address) {
            return self.owner_answered(sender, Some(sent), now);
        }
        let (published, heard) = (record.address, now.monotonic);
        let current = self.nat.shortcuts.get(&published);
        if address == published && current.is_some_and(|it| it.heard + SHORTCUT_TIMEOUT < heard) {
            self.nat.shortcuts.remove(&published);
            self.test_site(sender.name.clone(), now);
        } else if address != published
            && (record.reach() == Reach::Hidden || address == record.local_address())
        {
            self.nat
                .shortcuts
                .insert(published, Shortcut { address, heard });
            self.send(published, &self.records.digest());
        } else {
            return;
        }
        if !is_transit(published) {
            self.outdated.insert(sender.name.clone());
            self.store(now);
        }
    }

    pub(super) fn ping(&self, node: NodeId, address: SocketAddr, now: Time) -> Message {
        Message::Ping(self.challenge(node, address, now.monotonic.as_secs()))
    }

    fn challenge(&self, node: NodeId, address: SocketAddr, sent: u64) -> Challenge {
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
