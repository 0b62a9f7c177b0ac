//! Diagnostics for keys, ports and clocks. They name a cause only if this node has seen evidence
//! for it, because silence alone may just mean that a host is off.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use gossip::{Gossip, Mismatch, Time};
use itertools::Itertools;
use node_api::Severity;
use node_api::status::Warning;

use crate::membership::{ABOUT_CLOCK, ABOUT_KEYS};

/// Allowance for clocks that are not synchronized with a time server.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(30);

/// The warnings about datagrams that cannot be decrypted, and about a clock that is behind.
pub(super) fn warnings(gossip: &Gossip, now: Time) -> Vec<Warning> {
    let sessions = gossip.nodes().map(|member| member.session).collect_vec();
    gossip
        .mismatches(now)
        .map(|(from, mismatch)| unreadable_gossip(gossip, from, mismatch))
        .chain(slow_clock(&sessions, now.wall))
        .collect()
}

/// The warning about a sender whose datagrams cannot be decrypted.
fn unreadable_gossip(gossip: &Gossip, from: IpAddr, mismatch: Mismatch) -> Warning {
    let member = gossip
        .nodes()
        .find(|member| member.address.ip() == from || member.node.endpoints.contains(&from));
    // An unknown host may be a new node, or not belong to the cluster at all.
    let (sender, verdict) = match member {
        Some(member) => (format!("{} at {from}", member.node.name), Severity::Error),
        None => (from.to_string(), Severity::Warning),
    };
    let (text, remedy) = match mismatch {
        Mismatch::Key => (
            format!("cannot decrypt gossip from {sender}: unknown key"),
            "if that host belongs to this cluster, give it the same \"keys\", which `heddle gossip-key show` prints, and restart its daemon",
        ),
        Mismatch::Receiver => (
            format!(
                "gossip from {sender} is meant for other ranges, or for another address of this node"
            ),
            "compare \"cluster_cidrs\", \"node_prefix_v4\" and \"node_prefix_v6\" on both nodes; behind NAT, set \"public_address\" here",
        ),
    };
    Warning::new(ABOUT_KEYS, verdict, text, remedy)
}

/// Warns if most nodes appear to have started in the future. A session number is at least the
/// process's start time in microseconds since the epoch. One such node is not enough to tell whose
/// clock is wrong.
fn slow_clock(sessions: &[u64], wall: Duration) -> Option<Warning> {
    let is_ahead = |session: &&u64| Duration::from_micros(**session) > wall + CLOCK_TOLERANCE;
    let ahead = sessions.iter().filter(is_ahead).count();
    (ahead > 1 && 2 * ahead > sessions.len()).then(|| {
        Warning::new(
            ABOUT_CLOCK,
            Severity::Warning,
            "this node's clock is behind: it shows a time before most nodes started",
            "timedatectl set-ntp true; the cluster keeps working in the meantime",
        )
    })
}

/// The remedy for a node that has not been granted a CIDR by a majority of the electors.
pub(super) fn searching_remedy(gossip: &Gossip, now: Time) -> String {
    let dialed = |elector: SocketAddr| {
        let member = gossip.nodes().find(|member| member.address == elector);
        member.map_or(elector, |member| gossip.dialed_address(member))
    };
    let missing = gossip.electors(now).missing;
    let missing = missing.into_iter().map(dialed).collect_vec();
    let own = &gossip.record().node.endpoints;
    let addresses = missing.iter().map(|elector| elector.ip()).join(", ");
    let lacks_family = missing
        .iter()
        .all(|elector| own.iter().all(|ip| ip.is_ipv4() != elector.is_ipv4()));
    if let Some((from, mismatch)) = gossip.mismatches(now).next() {
        let Warning { text, remedy, .. } = unreadable_gossip(gossip, from, mismatch);
        format!("{text}: {remedy}")
    } else if missing.is_empty() {
        "the electors are running: if this persists, run `heddle status` on them".into()
    } else if lacks_family {
        format!(
            "this node has no address of the family of {addresses}: add one, or choose electors with both families by `heddle electors set`"
        )
    } else {
        format!("there is no gossip from {addresses}: run `heddle doctor` there")
    }
}

/// What to do about peers that answer probes, but whose gossip is missing.
pub(super) fn no_gossip_remedy(gossip: &Gossip, port: u16, now: Time) -> String {
    match gossip.mismatches(now).next() {
        Some((from, mismatch)) => unreadable_gossip(gossip, from, mismatch).remedy,
        None => format!("open UDP port {port} between all nodes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_is_blamed_only_if_most_nodes_contradict_it() {
        let wall = Duration::from_secs(10_000);
        let (past, future) = (1, 13_600_000_000);
        assert!(slow_clock(&[future, future, past], wall).is_some());
        assert!(slow_clock(&[future, past], wall).is_none());
        assert!(slow_clock(&[future], wall).is_none());
    }
}
