//! Moves the traffic of a *pair*, this node and one peer, between a plain path and WireGuard
//! without losing packets. Such a move is called a *handover*.
//!
//! The two nodes learn of a change at different times, and one of them may not be able to encrypt
//! yet. So a pair that is plain stays plain until its first handshake:
//!
//! ```text
//!              no longer trusted            handshake               OVERLAP
//!     plain ───────────────────▶ AwaitsHandshake ───▶ AdmitsPlain ───────▶ encrypted
//!       ▲                                                                      │
//!       └──────────── OVERLAP ───────── KeepsTunnel ◀───────── trusted ────────┘
//! ```
//!
//! We tell from the kernel's routes which pairs are plain. A peer that is new or has changed its
//! address has no such route, so it is encrypted from the start. The wait for the handshake has no
//! deadline, because a deadline would only turn a working plain path into an outage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;
use node_api::config::Config;
use node_api::state_files::UNTRUSTED_PEERS;
use node_api::trust::AddressPair;
use node_api::tunnels::EncryptionMode;
use node_host::state_file::{self, IfDamaged};
use serde::{Deserialize, Serialize};

/// How long both paths stay open after this node has switched to the tunnel, or before it leaves
/// the tunnel. This must cover the peer's [`POLL_INTERVAL`], and the time that a changed node
/// record takes to reach the peer.
const OVERLAP: Duration = Duration::from_secs(5);
/// The maximum interval between checks for a completed handshake.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The current step of a pair that is moving to or from WireGuard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handover {
    /// The pair needs encryption, but stays plain until its first handshake. This only holds while
    /// both nodes keep these underlay addresses.
    AwaitsHandshake(AddressPair),
    /// This node encrypts, but still accepts plain packets, because the peer may not have noticed
    /// the handshake yet.
    AdmitsPlain,
    /// The pair is trusted, but this node still uses the tunnel, because the peer may not accept
    /// plain packets yet.
    KeepsTunnel,
}

/// The current step of each handover, by peer name.
pub type Handovers = BTreeMap<String, Handover>;

/// What a pass has found out about a peer that needs encryption or has a tunnel.
#[derive(Clone, Copy, Debug)]
pub struct PairState {
    pub needs_encryption: bool,
    pub addresses: Option<AddressPair>,
    pub has_handshake: bool,
    pub can_handshake: bool,
    pub route: KernelRoute,
}

/// How the kernel reaches a peer before a pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KernelRoute {
    /// Through a plain path that uses the pair's current addresses.
    Plain,
    Tunnel,
    /// The kernel has no route to the peer, or the route uses an outdated address.
    Other,
}

/// The state about untrusted peers that is saved to disk. After a reboot, it cannot be recovered
/// from the kernel's routes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UntrustedPeers {
    /// The peers' subnets that get reject routes, so that packets to them cannot follow the default
    /// route unencrypted. A subnet stays listed while its node is absent.
    pub subnets: BTreeSet<IpNetwork>,
    /// The pairs that await their first handshake, by peer name.
    pub plain_pairs: BTreeMap<String, AddressPair>,
    /// Whether the last pass knew nodes with transit addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_transit: bool,
}

impl UntrustedPeers {
    /// The port for relayed packets that the barriers must admit; `None` without relays.
    pub fn relayed_port(&self, config: &Config, mode: EncryptionMode) -> Option<u16> {
        if self.has_transit {
            mode.possible_relayed_port(config)
        } else {
            mode.relayed_port(config)
        }
    }

    pub fn load(config: &Config) -> Self {
        let path = UNTRUSTED_PEERS.path(&config.state_dir);
        state_file::load(&path, IfDamaged::Ignore).unwrap_or_default()
    }
}

/// Tracks the handovers of all pairs. The caller passes in the current time.
#[derive(Debug, Default)]
pub struct HandoverTracker {
    steps: Arc<Handovers>,
    /// When each peer's step ends. [`Handover::AwaitsHandshake`] has no deadline.
    deadlines: BTreeMap<String, Instant>,
    expects_handshake: bool,
}

impl HandoverTracker {
    pub fn new(plain_pairs: &BTreeMap<String, AddressPair>) -> Self {
        let steps = plain_pairs
            .iter()
            .map(|(name, addresses)| (name.clone(), Handover::AwaitsHandshake(*addresses)));
        Self {
            steps: Arc::new(steps.collect()),
            ..Self::default()
        }
    }

    pub fn steps(&self) -> &Arc<Handovers> {
        &self.steps
    }

    /// See [`UntrustedPeers::plain_pairs`].
    pub fn plain_pairs(&self) -> BTreeMap<String, AddressPair> {
        let waiting = self.steps.iter().filter_map(|(name, step)| match step {
            Handover::AwaitsHandshake(addresses) => Some((name.clone(), *addresses)),
            Handover::AdmitsPlain | Handover::KeepsTunnel => None,
        });
        waiting.collect()
    }

    /// Advances the handovers of `pairs`, and returns whether any step changed. If a pair awaits
    /// its handshake and is missing from `pairs`, it keeps waiting, because the peer may just be
    /// switched off.
    pub fn update<'a>(
        &mut self,
        pairs: impl Iterator<Item = (&'a str, PairState)>,
        now: Instant,
    ) -> bool {
        let mut steps = Handovers::clone(&self.steps);
        self.expects_handshake = false;
        for (name, pair) in pairs {
            let step = next_step(steps.remove(name), pair);
            if let Some(Handover::AdmitsPlain | Handover::KeepsTunnel) = step {
                self.deadlines.entry(name.into()).or_insert(now + OVERLAP);
            } else {
                self.deadlines.remove(name);
                self.expects_handshake |= step.is_some() && pair.can_handshake;
            }
            steps.extend(step.map(|step| (name.to_owned(), step)));
        }
        self.deadlines.retain(|name, deadline| {
            if *deadline <= now {
                steps.remove(name);
            }
            *deadline > now
        });
        let has_changed = steps != *self.steps;
        if has_changed {
            self.steps = Arc::new(steps);
        }
        has_changed
    }

    /// Returns the time until [`Self::update`] must run again to check for a deadline or a
    /// handshake, or `None` if there is nothing to check.
    pub fn check_delay(&self, now: Instant) -> Option<Duration> {
        let deadlines = self.deadlines.values();
        let delays = deadlines.map(|deadline| deadline.saturating_duration_since(now));
        delays
            .chain(self.expects_handshake.then_some(POLL_INTERVAL))
            .min()
    }
}

fn next_step(step: Option<Handover>, pair: PairState) -> Option<Handover> {
    if !pair.needs_encryption {
        let uses_tunnel = pair.route == KernelRoute::Tunnel && pair.has_handshake;
        return uses_tunnel.then_some(Handover::KeepsTunnel);
    }
    if step == Some(Handover::AdmitsPlain) {
        return step;
    }
    let waiting = Handover::AwaitsHandshake(pair.addresses?);
    let is_plain = match pair.route {
        KernelRoute::Plain => true,
        // The kernel's route overrides a stored step, which may be outdated if the daemon was
        // killed.
        KernelRoute::Tunnel => false,
        KernelRoute::Other => step == Some(waiting),
    };
    let step = if pair.has_handshake {
        Handover::AdmitsPlain
    } else {
        waiting
    };
    is_plain.then_some(step)
}

#[cfg(test)]
mod tests {
    use super::Handover::{AdmitsPlain, AwaitsHandshake, KeepsTunnel};
    use super::*;

    fn addresses(peer: u8) -> AddressPair {
        AddressPair {
            own: [203, 0, 113, 1].into(),
            peer: [203, 0, 113, peer].into(),
        }
    }

    fn untrusted(route: KernelRoute, has_handshake: bool) -> PairState {
        PairState {
            needs_encryption: true,
            addresses: Some(addresses(2)),
            has_handshake,
            can_handshake: true,
            route,
        }
    }

    fn step(tracker: &mut HandoverTracker, pair: PairState, now: Instant) -> Option<Handover> {
        tracker.update([("n2", pair)].into_iter(), now);
        tracker.steps().get("n2").copied()
    }

    #[test]
    fn plain_pair_waits_for_its_handshake_and_never_returns() {
        let (mut tracker, start) = (HandoverTracker::default(), Instant::now());
        let later = start + 1000 * OVERLAP;
        for (route, has_handshake, now, expected) in [
            (
                KernelRoute::Plain,
                false,
                start,
                Some(AwaitsHandshake(addresses(2))),
            ),
            (
                KernelRoute::Other,
                false,
                later,
                Some(AwaitsHandshake(addresses(2))),
            ),
            (KernelRoute::Plain, true, later, Some(AdmitsPlain)),
            (
                KernelRoute::Tunnel,
                true,
                later + OVERLAP / 2,
                Some(AdmitsPlain),
            ),
            (KernelRoute::Tunnel, true, later + OVERLAP, None),
            (KernelRoute::Other, false, later + OVERLAP, None),
        ] {
            let pair = untrusted(route, has_handshake);
            assert_eq!(step(&mut tracker, pair, now), expected, "{pair:?}");
            assert_eq!(tracker.check_delay(now).is_some(), expected.is_some());
        }
    }

    #[test]
    fn new_peer_is_never_plain() {
        let pair = untrusted(KernelRoute::Other, false);
        assert_eq!(
            step(&mut HandoverTracker::default(), pair, Instant::now()),
            None
        );
    }

    #[test]
    fn waiting_survives_a_reboot_and_an_absence_but_not_a_move() {
        let stored = [("n2".to_owned(), addresses(2))].into();
        let (mut tracker, now) = (HandoverTracker::new(&stored), Instant::now());
        assert!(!tracker.update(std::iter::empty(), now));
        let pair = untrusted(KernelRoute::Other, false);
        step(&mut tracker, pair, now);
        assert_eq!(tracker.plain_pairs(), stored);
        let moved = PairState {
            addresses: Some(addresses(3)),
            ..pair
        };
        assert_eq!(step(&mut tracker, moved, now), None);
        assert_eq!(step(&mut tracker, pair, now), None);
    }

    #[test]
    fn trusted_pair_leaves_the_tunnel_after_the_overlap() {
        let (mut tracker, start) = (HandoverTracker::default(), Instant::now());
        let pair = PairState {
            needs_encryption: false,
            ..untrusted(KernelRoute::Tunnel, true)
        };
        assert_eq!(step(&mut tracker, pair, start), Some(KeepsTunnel));
        assert_eq!(step(&mut tracker, pair, start + OVERLAP), None);
    }
}
