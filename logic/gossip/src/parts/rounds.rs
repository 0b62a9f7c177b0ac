//! Schedules rounds and updates.
//!
//! An idle node *rests*: it gossips at a tenth of the usual rate, and relies on the overlay's
//! probes to watch the members. Those probes are much smaller than a signed datagram.
//!
//! ```text
//! ┌──────┐  no change for ten seconds, and the probes confirm exactly the running peers ┌──────┐
//! │ BUSY ├─────────────────────────────────────────────────────────────────────────────▶│ REST │
//! └──────┘◀────────── any change; SWIM first probes a member that is in doubt ──────────┴──────┘
//! ```
//!
//! A resting node still answers immediately, so no other node, whatever its version, mistakes it
//! for dead.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::{Rng, RngExt};

use super::roster::Roster;
use crate::interface::Time;
use crate::node::Liveness;
use crate::record::name_hash;
use crate::swim::{PROBE_TIMEOUT, Swim, SwimMessages};

/// Interval between two digests, and between two refreshes of the members.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);
/// How long to stay busy after a change, so that digests can repair whatever the updates missed.
const BUSY_TIME: Duration = Duration::from_secs(10);
/// The interval between rounds while resting. A hidden node's greetings must be at most 15 s apart;
/// see `nat.rs`.
const REST_TIME: Duration = Duration::from_secs(10);
/// While resting, only one round in this many sends a digest.
const ROUNDS_PER_DIGEST: u64 = 3;

#[derive(Debug)]
pub struct Rounds {
    next_round: Duration,
    next_updates: Duration,
    /// See [`crate::Input::SetConfirmed`]; `None` if the driver has no probes.
    confirmed: Option<BTreeSet<String>>,
    busy_until: Duration,
    /// The number of consecutive rests since the node was last busy.
    rests: u64,
}

impl Rounds {
    pub fn new(now: Time) -> Self {
        Self {
            next_round: now.monotonic + ROUND_INTERVAL,
            next_updates: now.monotonic,
            confirmed: None,
            busy_until: Duration::ZERO,
            rests: 0,
        }
    }

    pub fn next_tick(&self, has_updates: bool) -> Duration {
        if has_updates {
            self.next_round.min(self.next_updates)
        } else {
            self.next_round
        }
    }

    pub fn is_round_due(&self, now: Time) -> bool {
        self.next_round <= now.monotonic
    }

    pub fn schedule_round(&mut self, rng: &mut impl Rng, now: Time) {
        let jitter = rng.random_range(0.9..1.1);
        self.next_round = now.monotonic + ROUND_INTERVAL.mul_f64(jitter);
    }

    pub fn are_updates_due(&self, now: Time) -> bool {
        self.next_updates <= now.monotonic
    }

    pub fn schedule_updates(&mut self, now: Time) {
        self.next_updates = now.monotonic + UPDATE_INTERVAL;
    }

    /// Whether this round sends a digest. While the node is busy, `rests` is 0, and each round
    /// does.
    pub fn is_digest_due(&self) -> bool {
        self.rests.is_multiple_of(ROUNDS_PER_DIGEST)
    }

    /// Stores the names of the peers that the overlay's probes confirm, and ends the rest. If this
    /// node was resting, SWIM immediately probes a live peer that is missing from `confirmed`.
    pub fn set_confirmed(
        &mut self,
        confirmed: BTreeSet<String>,
        roster: &Roster,
        swim: &mut Swim,
        now: Time,
    ) -> SwimMessages {
        let was_resting = self.is_resting();
        let doubted = roster
            .peers()
            .find(|peer| peer.state == Liveness::Alive && !confirmed.contains(&peer.node.name))
            .map(|peer| name_hash(&peer.node.name));
        self.confirmed = Some(confirmed);
        self.end_rest(swim, now);
        if was_resting && let Some(id) = doubted {
            // Run the next round once the probe times out, to publish its result.
            self.next_round = now.monotonic + PROBE_TIMEOUT;
            return swim.probe(id, now.monotonic);
        }
        SwimMessages::new()
    }

    /// Postpones the next round, if nothing needs it. Called after each round.
    pub fn begin_rest_if_idle(&mut self, roster: &Roster, swim: &mut Swim, now: Time) {
        if self.busy_until <= now.monotonic && self.do_probes_agree(roster, swim) {
            self.rests += 1;
            self.next_round = now.monotonic + REST_TIME;
            swim.rest_until(self.next_round);
        } else {
            self.rests = 0;
        }
    }

    /// Stays busy for [`BUSY_TIME`]. If this node was resting, the next round and SWIM's probes are
    /// due at once.
    pub fn end_rest(&mut self, swim: &mut Swim, now: Time) {
        self.busy_until = now.monotonic + BUSY_TIME;
        if self.is_resting() {
            self.rests = 0;
            self.next_round = now.monotonic;
            swim.rest_until(now.monotonic);
        }
    }

    fn is_resting(&self) -> bool {
        self.rests > 0
    }

    /// Whether the overlay's probes confirm exactly the peers that SWIM considers alive. False for
    /// a node that has lost all its peers, so that it keeps looking for them.
    fn do_probes_agree(&self, roster: &Roster, swim: &Swim) -> bool {
        let Some(confirmed) = &self.confirmed else {
            return false;
        };
        roster.peers().all(|peer| {
            let is_confirmed = confirmed.contains(&peer.node.name);
            match peer.state {
                Liveness::Alive => is_confirmed,
                Liveness::Suspect => false,
                Liveness::Down => !is_confirmed && !swim.is_alone(),
            }
        })
    }
}
