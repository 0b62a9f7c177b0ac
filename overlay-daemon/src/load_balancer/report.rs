//! Reporting to the operator: warnings, and events when an address gets a new holder.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::short_list;
use node_api::config::Config;
use node_api::status::Warning;
use node_api::{Problem, Severity};

use super::ABOUT;
use super::heartbeat::PORT;
use super::holders::{Holder, Holders};
use crate::core::events::{EventDetails, EventKind};

/// The maximum number of addresses listed in a message.
const LISTED: usize = 4;

/// The state after the last tick.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct BalancerReport {
    /// The number of addresses that this node holds.
    pub held: usize,
    pub warnings: Vec<Warning>,
    pub faults: BTreeMap<IpAddr, Fault>,
    /// The addresses that this node probes on behalf of its segment.
    pub probed: BTreeSet<IpAddr>,
}

/// Why no node announces an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    NoEligibleNode,
    OtherHost,
    NoSegment,
}

impl Fault {
    /// The `reason` of a Kubernetes Event.
    pub fn reason(self) -> &'static str {
        match self {
            Self::OtherHost => "AddressConflict",
            Self::NoEligibleNode | Self::NoSegment => "NotAnnounced",
        }
    }

    /// The start of a message, to which the caller appends the addresses.
    pub fn text(self) -> &'static str {
        match self {
            Self::NoEligibleNode => "no node of the segment is eligible to announce",
            Self::OtherHost => "a host that sends no heartbeats answers for",
            Self::NoSegment => "no segment of the nodes contains",
        }
    }

    pub fn remedy(self) -> String {
        match self {
            Self::NoEligibleNode => "with externalTrafficPolicy: Local, run a ready pod of each of its Services on one node of the segment; check the \
                 pool's \"node_selectors\"; remove the label node.kubernetes.io/exclude-from-external-load-balancers from a node, or set \
                 \"load_balancer.announce_if_excluded\"".into(),
            Self::OtherHost => format!("remove the address from that host or from the pool; if it is a node, start its daemon and allow UDP port {PORT}"),
            Self::NoSegment => "use a pool in a subnet of the nodes, add a route without a gateway for it, or set announce = \"bgp\"".into(),
        }
    }
}

/// Creates one event per pair of old and new holder, listing the addresses that moved.
pub(super) fn events(old: &Holders, new: &Holders) -> Vec<EventDetails> {
    // The moved addresses, keyed by previous holder and new holder's name.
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
        object: short_list(&addresses, LISTED),
        text: match previous {
            Holder::Node(previous) => format!("announced by {node} instead of {previous}"),
            _ => format!("announced by {node}"),
        },
        remedy: None,
    };
    moves.into_iter().map(event).collect()
}

/// The addresses that no node announces, each with the reason. `has_remote_peers` says whether
/// another node can be in a segment that this one is not in.
pub(super) fn faults(
    holders: &Holders,
    has_remote_peers: bool,
    config: &Config,
) -> BTreeMap<IpAddr, Fault> {
    // If a pool is limited to certain interfaces or nodes, other nodes may be able to serve it.
    let is_for_all = |address| {
        config
            .pool_of(address)
            .is_none_or(|pool| pool.interfaces.is_empty() && pool.node_selectors.is_empty())
    };
    let fault = |(address, holder): (&IpAddr, &Holder)| match holder {
        Holder::Nobody => Some((*address, Fault::NoEligibleNode)),
        Holder::Unknown => Some((*address, Fault::OtherHost)),
        Holder::OtherSegment if !has_remote_peers && is_for_all(*address) => {
            Some((*address, Fault::NoSegment))
        }
        _ => None,
    };
    holders.0.iter().filter_map(fault).collect()
}

/// Creates one warning per kind of fault, listing the affected addresses.
pub(super) fn fault_warnings(faults: &BTreeMap<IpAddr, Fault>) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for fault in [Fault::NoEligibleNode, Fault::OtherHost, Fault::NoSegment] {
        let addresses: Vec<_> = faults
            .iter()
            .filter(|(_, other)| **other == fault)
            .map(|(address, _)| *address)
            .collect();
        if !addresses.is_empty() {
            let text = format!("{} {}", fault.text(), short_list(&addresses, LISTED));
            warnings.push(Warning::new(ABOUT, Severity::Warning, text, fault.remedy()));
        }
    }
    warnings
}

/// The warning for a local failure.
pub(super) fn problem_warning(problem: &Problem) -> Warning {
    Warning::new(
        ABOUT,
        Severity::Error,
        format!("{}: {}", problem.subject, problem.cause),
        problem
            .remedy
            .clone()
            .unwrap_or_else(|| "see the daemon's log; it tries again".into()),
    )
}
