//! NAT hole punching between two hidden nodes. Both send to each other at the same time, so that
//! each router treats the incoming packets as replies. The node with the lower id leads through the
//! stages.
//!
//! A packet that arrives too early can make a router assign its own node a different port, for as
//! long as such packets keep coming. Both nodes therefore stay silent between series of attempts,
//! and take turns sending first.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use base::Backoff;
use serde::{Deserialize, Serialize};

/// The duration of a stage, enough for two handshakes: WireGuard repeats one after five seconds.
const STAGE_SECONDS: u64 = 10;
/// The silence after the first failed series, longer than the 30 s for which Linux tracks an
/// unanswered flow. It doubles after each series.
const FIRST_SILENCE: Duration = Duration::from_secs(40);
const MAX_SILENCE: Duration = Duration::from_secs(640);
/// In every second series, the leader waits this long for the first packet of the other node.
const YIELD_SECONDS: u64 = 2;

/// The address that both nodes try. The order of the variants is part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    Mapped,
    LocalV6,
    LocalV4,
}

/// The addresses where a hidden node's first WireGuard device may be reachable. The field order is
/// part of the protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Candidates {
    /// The node's own addresses: IPv4, then IPv6.
    pub local: [Option<IpAddr>; 2],
    /// The address and port at which a relay sees the node.
    pub mapped: Option<SocketAddr>,
    /// Whether two relays see different ports.
    pub is_random: bool,
}

impl Candidates {
    /// The endpoint to try in `stage`, if the node has a usable one. `port` is the WireGuard port,
    /// used with the node's own addresses.
    pub fn endpoint(&self, stage: Stage, port: u16) -> Option<SocketAddr> {
        let [ipv4, ipv6] = self.local;
        match stage {
            Stage::Mapped if self.is_random => None,
            Stage::Mapped => self.mapped,
            Stage::LocalV4 => ipv4.map(|ip| SocketAddr::new(ip, port)),
            Stage::LocalV6 => ipv6.map(|ip| SocketAddr::new(ip, port)),
        }
    }

    /// The stages that may work with a peer, the most likely first.
    fn stages(&self, peer: &Self) -> Vec<Stage> {
        let mut stages = vec![Stage::Mapped, Stage::LocalV6, Stage::LocalV4];
        let router = |node: &Self| node.mapped.map(|mapped| mapped.ip());
        if router(self) == router(peer) {
            // Both nodes are behind the same router, so their own addresses are more likely to
            // work.
            stages.reverse();
        }
        // Both nodes need an endpoint, and the two must differ. They use the same port, so its
        // number doesn't matter here.
        stages.retain(|stage| {
            self.endpoint(*stage, 0)
                .zip(peer.endpoint(*stage, 0))
                .is_some_and(|(own, peer)| own != peer)
        });
        stages
    }
}

/// The leader's timetable, in seconds.
#[derive(Debug)]
pub(super) struct Attempts {
    /// The candidates of both nodes at the start of the series.
    tried: [Candidates; 2],
    /// The end of the current stage, or of the silence after a series.
    deadline: u64,
    failed_series: u32,
    silence: Backoff,
}

impl Default for Attempts {
    fn default() -> Self {
        Self {
            tried: Default::default(),
            deadline: 0,
            failed_series: 0,
            silence: Backoff::new(FIRST_SILENCE, MAX_SILENCE),
        }
    }
}

impl Attempts {
    /// Advances from `stage` if its time is up, and returns the stage to use. `None` is the silence
    /// after a series. `both` holds this node's and the peer's candidates; a change in either
    /// starts a new series.
    pub fn advance(
        &mut self,
        stage: Option<Stage>,
        both: [Candidates; 2],
        now: u64,
    ) -> Option<Stage> {
        let [own, peer] = both;
        // The choice and the order of the stages depend on the mappings of both nodes, so the
        // series waits for them.
        if own.mapped.is_none() || peer.mapped.is_none() {
            return stage;
        }
        let has_new_candidates = both != self.tried;
        let ends_silence = has_new_candidates && stage.is_none();
        if now < self.deadline && !ends_silence {
            return stage;
        }
        let stages = own.stages(&peer);
        let next_index = if has_new_candidates {
            self.tried = both;
            self.failed_series = 0;
            self.silence.reset();
            0
        } else {
            let current = stages
                .iter()
                .position(|candidate| Some(*candidate) == stage);
            current.map_or(0, |current| current + 1)
        };
        let next = stages.get(next_index).copied();
        if next.is_some() {
            self.deadline = now + STAGE_SECONDS;
        } else {
            let silence = self.silence.advance();
            self.deadline = now + silence.as_secs();
            self.failed_series += 1;
        }
        next
    }

    /// Whether the other node has to send first: in every second series, for the first
    /// [`YIELD_SECONDS`] of a stage.
    pub fn is_yielding(&self, now: u64) -> bool {
        let is_turn_of_peer = self.failed_series % 2 == 1;
        // The stage began `STAGE_SECONDS` before its deadline. Both sides are sums, so that nothing
        // underflows.
        let has_just_begun = now + STAGE_SECONDS < self.deadline + YIELD_SECONDS;
        is_turn_of_peer && has_just_begun
    }

    /// Called while the current stage works. Restarts its timer and forgets the failed series.
    pub fn hold(&mut self, now: u64) {
        self.deadline = now + STAGE_SECONDS;
        self.failed_series = 0;
        self.silence.reset();
    }
}
