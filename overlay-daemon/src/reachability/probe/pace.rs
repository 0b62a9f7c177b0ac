//! How often each peer is probed. All nodes in a cluster use the same pace, so it also determines
//! when a peer's probes count as missing.

use std::time::Duration;

use super::MAX_PROBES_PER_SECOND;

/// The minimum time between two probes of one peer. Slightly less than two send intervals, whose
/// length varies.
pub(super) const MIN_INTERVAL: Duration = Duration::from_millis(1900);
/// With gossip, a node probes two peers per second, so the cluster probes each node twice per
/// second.
const INTERVAL_PER_PEER: Duration = Duration::from_millis(500);
/// Bounds the time in which the failure of a single path goes unnoticed.
const MAX_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    pub peers: usize,
    /// Whether the first node that misses a peer tells all others. Otherwise each node has to find
    /// out by itself.
    pub has_gossip: bool,
}

impl Pace {
    /// The time until the next probe on a path that works. `random`, from 0 to 1, keeps the nodes
    /// from probing a peer all at once.
    pub(super) fn interval(self, random: f64) -> Duration {
        let mean = MAX_INTERVAL.min(INTERVAL_PER_PEER.mul_f64(self.peers as f64));
        if self.has_gossip && mean > MIN_INTERVAL + INTERVAL_PER_PEER {
            // From half of the mean to one and a half times the mean.
            let factor = 0.5 + random;
            MIN_INTERVAL.max(mean.mul_f64(factor))
        } else {
            MIN_INTERVAL
        }
    }

    /// The longest time between two probes of a peer that has doubts.
    pub(super) fn gap_in_doubt(self) -> Duration {
        // Seconds needed to probe all peers. A peer is probed at most every other send interval.
        let round = self.peers as f64 / f64::from(MAX_PROBES_PER_SECOND);
        Duration::from_secs_f64(round.max(2.0))
    }

    /// The longest time between two probes of any peer.
    pub(super) fn gap(self) -> Duration {
        self.gap_in_doubt().max(self.interval(1.0))
    }
}
