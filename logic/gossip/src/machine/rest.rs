//! An idle node gossips ten times less often. The overlay's probes, which are much smaller than a signed datagram, then
//! watch the members.
//!
//! ```text
//! ┌──────┐  no change for ten seconds, and the probes confirm exactly the running members  ┌──────┐
//! │ BUSY ├────────────────────────────────────────────────────────────────────────────────▶│ REST │
//! └──────┘◀──────────── any change; SWIM first probes a member that is in doubt ───────────┴──────┘
//! ```
//!
//! A resting node answers at once, so no other node, of whatever version, takes it for dead.
//!
//! A *round* is the periodic work of gossip, and a *digest* the message by which two nodes compare their records. SWIM
//! is the failure detection.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Machine;
use crate::interface::{Member, Time};
use crate::node::Liveness;
use crate::record::name_hash;
use crate::swim::PROBE_TIMEOUT;

/// The time after a change in which digests repair what its updates have missed.
const BUSY_TIME: Duration = Duration::from_secs(10);
/// The interval of rounds. The greetings of a hidden node must follow each other within 15 s, see `nat.rs`.
const REST_TIME: Duration = Duration::from_secs(10);
/// A digest is sent in one of so many rounds.
const ROUNDS_PER_DIGEST: u64 = 3;

#[derive(Debug, Default)]
pub(super) struct Rest {
    /// See [`crate::Input::SetConfirmed`]; `None` if the caller has no probes.
    confirmed: Option<BTreeSet<String>>,
    busy_until: Duration,
    /// The number of rests since the node was busy.
    count: u64,
}

impl Rest {
    /// Whether this round sends a digest. While the node is busy, `count` is 0, and each round does.
    pub(super) fn is_digest_due(&self) -> bool {
        self.count.is_multiple_of(ROUNDS_PER_DIGEST)
    }

    fn is_resting(&self) -> bool {
        self.count > 0
    }
}

impl Machine {
    /// Takes the names of the peers that the overlay's probes confirm, and ends the rest. If this node was resting,
    /// SWIM at once probes a live peer that is missing among the names.
    pub(super) fn set_confirmed(&mut self, confirmed: BTreeSet<String>, now: Time) {
        let was_resting = self.rest.is_resting();
        let doubted = self
            .peers()
            .find(|peer| peer.state == Liveness::Alive && !confirmed.contains(&peer.node.name))
            .map(|peer| name_hash(&peer.node.name));
        self.rest.confirmed = Some(confirmed);
        self.end_rest(now);
        if was_resting && let Some(id) = doubted {
            let messages = self.swim.probe(id, now.monotonic);
            self.send_swim(messages);
            // The round publishes the result.
            self.next_round = now.monotonic + PROBE_TIMEOUT;
        }
    }

    /// Postpones the next round, if nothing needs it. Called after each round.
    pub(super) fn begin_rest_if_idle(&mut self, now: Time) {
        if self.rest.busy_until <= now.monotonic && self.do_probes_agree() {
            self.rest.count += 1;
            self.next_round = now.monotonic + REST_TIME;
            self.swim.rest_until(self.next_round);
        } else {
            self.rest.count = 0;
        }
    }

    /// Ends the rest if anything has changed or is in progress. Called after each input. `checked` has the running
    /// tests of whether a node still answers, which the rounds repeat.
    pub(super) fn end_rest_if_busy(&mut self, now: Time) {
        if self.changed || self.swim.is_busy() || self.has_updates() || !self.checked.is_empty() {
            self.end_rest(now);
        }
    }

    /// Whether changed records wait, and there is a member to send them to.
    pub(super) fn has_updates(&self) -> bool {
        self.records.has_updates() && !self.swim.active().is_empty()
    }

    /// Stays busy for [`BUSY_TIME`]. If this node was resting, the next round and SWIM's probes are due at once.
    fn end_rest(&mut self, now: Time) {
        self.rest.busy_until = now.monotonic + BUSY_TIME;
        if self.rest.is_resting() {
            self.rest.count = 0;
            self.next_round = now.monotonic;
            self.swim.rest_until(now.monotonic);
        }
    }

    /// Whether the overlay's probes confirm exactly the peers that SWIM considers alive. False for a node that has lost
    /// all its peers, so that it keeps looking for them.
    fn do_probes_agree(&self) -> bool {
        let Some(confirmed) = &self.rest.confirmed else {
            return false;
        };
        self.peers().all(|peer| {
            let is_confirmed = confirmed.contains(&peer.node.name);
            match peer.state {
                Liveness::Alive => is_confirmed,
                Liveness::Suspect => false,
                Liveness::Down => !is_confirmed && !self.swim.active().is_empty(),
            }
        })
    }

    fn peers(&self) -> impl Iterator<Item = &Member> {
        let members = self.members.values();
        members.filter(|member| member.node.name != self.settings.name)
    }
}
