//! Direct paths between two hidden nodes. Both send to the other one at the same time, so that each router takes the other's packets for
//! answers. The node with the lower id leads through the stages.
//!
//! A packet that arrives too early can make a router give its own node another port, for as long as more such packets follow. Both nodes
//! are therefore silent between two series of attempts, and take turns in sending first.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// WireGuard repeats a handshake after five seconds.
const STAGE_SECONDS: u64 = 10;
/// Longer than the 30 s for which Linux tracks an unanswered flow. It doubles after each series.
const FIRST_REST_SECONDS: u64 = 40;
/// In every second series, the leader waits this long for the first packet of the other node.
const YIELD_SECONDS: u64 = 2;
const MAX_DOUBLINGS: u32 = 4;

/// The address that both nodes try. The order of the variants is part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    Mapped,
    LocalV6,
    LocalV4,
}

/// Where the first WireGuard device of a hidden node may receive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Candidates {
    /// Its own addresses, IPv4 first.
    pub local: [Option<IpAddr>; 2],
    /// Where a relay sees it.
    pub mapped: Option<SocketAddr>,
    /// Whether two relays see different ports.
    pub is_random: bool,
}

impl Candidates {
    pub fn endpoint(&self, stage: Stage, port: u16) -> Option<SocketAddr> {
        let local = |index: usize| Some(SocketAddr::new(self.local[index]?, port));
        match stage {
            Stage::Mapped => self.mapped.filter(|_| !self.is_random),
            Stage::LocalV4 => local(0),
            Stage::LocalV6 => local(1),
        }
    }

    /// The stages that may work with a peer, the most likely first.
    fn stages(&self, peer: &Self) -> Vec<Stage> {
        let mut stages = vec![Stage::Mapped, Stage::LocalV6, Stage::LocalV4];
        if self.mapped.map(|it| it.ip()) == peer.mapped.map(|it| it.ip()) {
            stages.reverse();
        }
        stages.retain(|stage| {
            self.endpoint(*stage, 0)
                .zip(peer.endpoint(*stage, 0))
                .is_some_and(|(own, peer)| own != peer)
        });
        stages
    }
}

/// The leader's timetable, in seconds.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// The candidates of both nodes at the start of the series.
    tried: [Candidates; 2],
    deadline: u64,
    failed_series: u32,
}

impl Attempts {
    /// The stage from now on.
    pub fn advance(
        &mut self,
        stage: Option<Stage>,
        both: [Candidates; 2],
        now: u64,
    ) -> Option<Stage> {
        let is_new = both != self.tried;
        if both.iter().any(|it| it.mapped.is_none())
            || now < self.deadline && !(is_new && stage.is_none())
        {
            return stage;
        }
        let stages = both[0].stages(&both[1]);
        let done = stages.iter().position(|it| Some(*it) == stage && !is_new);
        let next = stages.get(done.map_or(0, |done| done + 1)).copied();
        if is_new {
            (self.tried, self.failed_series) = (both, 0);
        }
        self.deadline = now + STAGE_SECONDS;
        if next.is_none() {
            self.deadline = now + (FIRST_REST_SECONDS << self.failed_series.min(MAX_DOUBLINGS));
            self.failed_series += 1;
        }
        next
    }

    /// Whether the other node has to send first.
    pub fn is_yielding(&self, now: u64) -> bool {
        self.failed_series % 2 == 1 && now + STAGE_SECONDS < self.deadline + YIELD_SECONDS
    }

    /// The stage works, so it gets its full time again.
    pub fn hold(&mut self, now: u64) {
        (self.deadline, self.failed_series) = (now + STAGE_SECONDS, 0);
    }
}
