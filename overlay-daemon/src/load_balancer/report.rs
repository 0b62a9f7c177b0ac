//! What the operator is told: events for new holders, and warnings.

use std::collections::BTreeMap;
use std::net::IpAddr;

use itertools::Itertools;
use model::status::Warning;
use model::{Problem, Severity};

use super::ABOUT;
use super::heartbeat::PORT;
use super::holders::{Holder, Holders};
use crate::core::events::{EventDetails, EventKind};

/// The number of addresses that a message lists.
const LISTED: usize = 4;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Report {
    /// The number of addresses that this node holds.
    pub held: usize,
    pub warnings: Vec<Warning>,
}

/// One event for all addresses that have moved between the same holders.
pub(super) fn events(old: &Holders, new: &Holders) -> Vec<EventDetails> {
    let mut moves: BTreeMap<_, Vec<IpAddr>> = BTreeMap::new();
    for (address, holder) in &new.0 {
        if let (Holder::Node(node), Some(previous)) = (holder, old.0.get(address))
            && previous != holder
        {
            moves.entry((previous, node)).or_default().push(*address);
        }
    }
    let event = |((previous, node), addresses): ((&Holder, &String), Vec<IpAddr>)| EventDetails {
        kind: EventKind::Service,
        severity: Severity::Ok,
        object: list(&addresses),
        text: match previous {
            Holder::Node(previous) => format!("announced by {node} instead of {previous}"),
            _ => format!("announced by {node}"),
        },
        remedy: None,
    };
    moves.into_iter().map(event).collect()
}

/// `has_remote_peers`: whether another node can be in a segment that this one is not in.
pub(super) fn warnings(holders: &Holders, has_remote_peers: bool) -> Vec<Warning> {
    let about = |holder: Holder, text: &str, remedy: String| {
        let addresses: Vec<_> = holders
            .0
            .iter()
            .filter(|(_, other)| **other == holder)
            .map(|(address, _)| *address)
            .collect();
        (!addresses.is_empty()).then(|| Warning {
            about: ABOUT,
            verdict: Severity::Warning,
            text: format!("{text} {}", list(&addresses)),
            remedy,
        })
    };
    let nobody = about(
        Holder::Nobody,
        "no node of the segment is eligible to announce",
        "with externalTrafficPolicy: Local, run a ready pod of each of its Services on one node of the segment; remove the label \
         node.kubernetes.io/exclude-from-external-load-balancers from a node, or set \"load_balancer.announce_if_excluded\"".into(),
    );
    let unknown = about(
        Holder::Unknown,
        "a host that sends no heartbeats answers for",
        format!(
            "remove the address from that host or from the pool; if it is a node, start its daemon and allow UDP port {PORT}"
        ),
    );
    let outside = about(
        Holder::OtherSegment,
        "no segment of the nodes contains",
        "use a pool in a subnet of the nodes, add a route without a gateway for the pool, or set announce = \"bgp\"".into(),
    );
    nobody
        .into_iter()
        .chain(unknown)
        .chain(outside.filter(|_| !has_remote_peers))
        .collect()
}

pub(super) fn warning(problem: &Problem) -> Warning {
    Warning {
        about: ABOUT,
        verdict: Severity::Error,
        text: format!("{}: {}", problem.subject, problem.cause),
        remedy: problem
            .remedy
            .clone()
            .unwrap_or_else(|| "see the daemon's log; it tries again".into()),
    }
}

fn list(addresses: &[IpAddr]) -> String {
    let first = addresses.iter().take(LISTED).join(", ");
    match addresses.len().saturating_sub(LISTED) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
