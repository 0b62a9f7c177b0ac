//! What this node knows about addresses behind NAT, and when it tests them. `machine/nat.rs`
//! explains the terms, and sends the tests.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::interface::Time;
use crate::node::Reach;
use crate::record::Record;
use crate::transit::{is_private, is_transit};

/// Interval at which a hidden node sends a digest to each elector.
const GREETING_INTERVAL: Duration = Duration::from_secs(4);
/// A verified address that is silent for this long may be dropped. Routers keep an idle NAT mapping
/// for 30 s or more.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);
/// A LAN address is pinged this many times in a row and then left alone for [`RETEST_INTERVAL`],
/// because it may belong to an unrelated host.
const SITE_TESTS: u8 = 3;
const RETEST_INTERVAL: Duration = Duration::from_secs(600);
pub const MAX_PINGS_PER_ROUND: usize = 32;
/// How long a sighting is reported.
const SIGHTING_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum time between two changes of a discovered address, in case peers see different ones.
const DISCOVERY_PAUSE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Nat {
    /// Peers' verified addresses, keyed by the address in their record.
    verified: BTreeMap<SocketAddr, VerifiedAddress>,
    /// The number of LAN address tests remaining, by node name.
    site_tests: BTreeMap<String, u8>,
    next_retest: Duration,
    next_greeting: Duration,
    /// The earliest time at which the discovered public address may change again.
    next_discovery: Duration,
    sighting: Option<Sighting>,
}

/// An address at which a peer has answered a ping.
#[derive(Clone, Copy, Debug)]
struct VerifiedAddress {
    address: SocketAddr,
    /// When the last datagram arrived from this address.
    heard: Duration,
}

/// The most recent address at which a peer saw this node, and which this node didn't recognize as
/// its own.
#[derive(Clone, Copy, Debug)]
struct Sighting {
    address: IpAddr,
    time: Duration,
}

/// The addresses in one version of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordAddresses {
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

    /// Whether this address still reaches a peer whose addresses changed from `former` to those in
    /// `record`. For a public peer, the LAN address must be unchanged. A hidden peer must have kept
    /// its transit address.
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
    /// Creates the state from `site`, the stored map from public to LAN addresses for peers in this
    /// site. Each address is treated as last heard from at `heard`.
    pub fn new(site: BTreeMap<SocketAddr, SocketAddr>, heard: Duration) -> Self {
        let verified = site
            .into_iter()
            .map(|(public, address)| (public, VerifiedAddress { address, heard }));
        Self {
            verified: verified.collect(),
            ..Self::default()
        }
    }

    /// Returns the map from public to LAN addresses for peers in this site, to be stored.
    pub fn site(&self) -> BTreeMap<SocketAddr, SocketAddr> {
        // Entries keyed by a transit address belong to hidden nodes.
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

    /// Notes that a peer has answered a ping at `address`.
    pub fn verify(&mut self, published: SocketAddr, address: SocketAddr, now: Time) {
        let heard = now.monotonic;
        self.verified
            .insert(published, VerifiedAddress { address, heard });
    }

    /// Refreshes the sender's verified address if the datagram came from it.
    pub fn note_datagram(&mut self, published: SocketAddr, source: SocketAddr, now: Time) {
        if let Some(verified) = self.verified.get_mut(&published)
            && verified.address == source
        {
            verified.heard = now.monotonic;
        }
    }

    /// Drops a peer's verified address if it has gone silent, and returns whether it did.
    pub fn drop_if_silent(&mut self, published: SocketAddr, now: Time) -> bool {
        let verified = self.verified.get(&published);
        let is_silent = verified.is_some_and(|verified| verified.is_silent(now.monotonic));
        if is_silent {
            self.verified.remove(&published);
        }
        is_silent
    }

    pub fn expire_hidden_nodes(&mut self, now: Time) {
        self.verified.retain(|published, verified| {
            let is_hidden_node = is_transit(*published);
            !is_hidden_node || now.monotonic < verified.heard + SILENCE_TIMEOUT
        });
    }

    /// Adapts a peer's verified address to a new version of its record.
    pub fn follow_record(&mut self, record: &Record, former: RecordAddresses) {
        let verified = self.verified.remove(&former.gossip);
        if let Some(verified) = verified
            && verified.applies_to(record, former)
        {
            self.verified.insert(record.address, verified);
        }
    }

    /// Drops the LAN addresses of all peers, and tests them again.
    pub fn leave_site(&mut self) {
        self.verified.retain(|address, _| is_transit(*address));
        self.next_retest = Duration::ZERO;
    }

    /// Returns the names of the peers whose LAN addresses this round tests.
    pub fn plan_site_tests<'a>(
        &mut self,
        peers: impl Iterator<Item = &'a Record>,
        now: Time,
    ) -> Vec<String> {
        if self.next_retest <= now.monotonic {
            self.next_retest = now.monotonic + RETEST_INTERVAL;
            self.site_tests = peers
                .filter(|record| record.reach().public().is_some())
                .map(|record| (record.node.name.clone(), SITE_TESTS))
                .collect();
        }
        let untested = self.site_tests.keys().take(MAX_PINGS_PER_ROUND);
        untested.cloned().collect()
    }

    /// Whether a peer has a public address, and a LAN address that is worth a ping.
    pub fn needs_site_test(&self, peer: &Record, own: &Record) -> bool {
        if peer.forgotten || peer.reach().public().is_none() || self.is_in_site(peer.address) {
            return false;
        }
        let peer_lan = peer.local_address();
        let own_lan = own.local_address();
        // Hosting providers treat packets from a public host to private addresses as a scan.
        let looks_like_scan = is_private(peer_lan.ip()) && !is_private(own_lan.ip());
        // A peer with this node's own LAN address is in another site, and the ping would return to
        // this node.
        peer_lan != own_lan && !looks_like_scan
    }

    /// Counts one test. Later rounds repeat it until it has run [`SITE_TESTS`] times.
    pub fn count_site_test(&mut self, name: &str) {
        let remaining = self.site_tests.remove(name).unwrap_or(SITE_TESTS);
        if remaining > 1 {
            self.site_tests.insert(name.to_owned(), remaining - 1);
        }
    }

    pub fn cancel_site_tests(&mut self, name: &str) {
        self.site_tests.remove(name);
    }

    /// Returns whether the greeting is due, and if so, schedules the next one.
    pub fn admit_greeting(&mut self, now: Time) -> bool {
        let is_due = self.next_greeting <= now.monotonic;
        if is_due {
            self.next_greeting = now.monotonic + GREETING_INTERVAL;
        }
        is_due
    }

    /// Returns whether the discovered address may change now and, if so, starts the next cooldown.
    pub fn admit_address_change(&mut self, now: Time) -> bool {
        let is_due = self.next_discovery <= now.monotonic;
        if is_due {
            self.next_discovery = now.monotonic + DISCOVERY_PAUSE;
        }
        is_due
    }

    pub fn note_sighting(&mut self, address: IpAddr, now: Time) {
        self.sighting = Some(Sighting {
            address,
            time: now.monotonic,
        });
    }

    pub fn last_sighting(&self) -> Option<IpAddr> {
        self.sighting.map(|sighting| sighting.address)
    }

    pub fn recent_sighting(&self, now: Time) -> Option<IpAddr> {
        let Sighting { address, time } = self.sighting?;
        let is_recent = now.monotonic.saturating_sub(time) < SIGHTING_TIMEOUT;
        is_recent.then_some(address)
    }
}
