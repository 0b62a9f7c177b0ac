//! Warnings about other nodes: outdated releases, duplicate names and missing electors.

use std::net::IpAddr;

use gossip::{Electors, Gossip, Liveness, NameConflict, Time};
use itertools::Itertools;
use node_api::Severity;
use node_api::config::Config;
use node_api::status::Warning;

use super::evidence;
use crate::membership::ABOUT_GOSSIP;

/// Maximum number of nodes to name in a warning.
const LISTED: usize = 5;

/// The warnings about keys, clocks, and a host that has the name of this node.
pub(super) fn warnings(gossip: &Gossip, now: Time) -> Vec<Warning> {
    let duplicate = match gossip.name_conflict() {
        Some(NameConflict::KeptAgainst(other)) => Some(same_name(other.ip())),
        _ => None,
    };
    let mut warnings = evidence::warnings(gossip, now);
    warnings.extend(duplicate);
    warnings
}

fn same_name(other: IpAddr) -> Warning {
    Warning::new(
        ABOUT_GOSSIP,
        Severity::Warning,
        format!("the host at {other} has the same name as this node, and cannot join"),
        format!("on {other}: heddle status"),
    )
}

/// Warns if electors are down, or do not confirm this node's claim.
pub(super) fn missing_electors(electors: &Electors, config: &Config) -> Option<Warning> {
    let down = format!(
        "no gossip from {} of {} electors ({})",
        electors.missing.len(),
        electors.list.addresses.len(),
        electors
            .missing
            .iter()
            .map(|elector| elector.ip())
            .join(", ")
    );
    // A claim that can expire is valid for half of the quarantine after its last confirmation.
    let limit = config.quarantine_seconds / 2;
    let limit = match limit / 3600 {
        0 | 1 => format!("{limit} seconds"),
        hours => format!("{hours} hours"),
    };
    let effect = if electors.keep_own_slot {
        "no node can join".to_owned()
    } else {
        format!(
            "no node can join, and this one assigns no new addresses after at most {limit} without a majority"
        )
    };
    let restore = "start the daemon there, or run `heddle doctor` there";
    let (verdict, text, remedy) = if !electors.have_majority() {
        let remedy = format!(
            "{restore}; only if these electors are lost for good, replace them with `heddle electors set --force`: if they are merely cut off, two nodes can get the same subnet"
        );
        (Severity::Error, format!("{down}: {effect}"), remedy)
    } else if electors.is_confirmation_overdue {
        let text = format!("no majority of the electors confirms this node's subnet: {effect}");
        let remedy =
            "run `heddle status` on the electors, and set the same \"electors\" on all nodes";
        (Severity::Error, text, remedy.to_owned())
    } else if electors.missing.is_empty() {
        return None;
    } else if electors.are_automatic && electors.nodes.iter().any(|(_, node)| node.is_none()) {
        let text = format!("{down}; a seat is vacant, because its node was removed");
        let remedy =
            "the next host that joins takes it; `heddle electors set` chooses other electors";
        (Severity::Warning, text, remedy.to_owned())
    } else {
        let text = format!("{down}; the others still have a quorum");
        let remedy =
            format!("{restore}; `heddle electors set` replaces an elector that will not return");
        (Severity::Warning, text, remedy)
    };
    Some(Warning::new(ABOUT_GOSSIP, verdict, text, remedy))
}

/// Warns if at least three quarters of the CIDRs have an owner.
pub(super) fn scarce_cidrs(gossip: &Gossip, config: &Config) -> Option<Warning> {
    let owners = || gossip.nodes().filter(|member| member.slot.is_some());
    let owned = owners().count();
    let all = config.slots() as usize;
    if 4 * owned < 3 * all {
        return None;
    }
    let down = owners()
        .filter(|member| member.state == Liveness::Down)
        .count();
    let remedy = if down > 0 {
        format!(
            "run `heddle forget NODE` for nodes that will never return: `heddle nodes` lists {down} as down"
        )
    } else {
        "more nodes need a cluster with larger \"cluster_cidrs\"".to_owned()
    };
    Some(Warning::new(
        ABOUT_GOSSIP,
        Severity::Warning,
        format!("the subnets are running out: nodes own {owned} of {all}"),
        remedy,
    ))
}

/// Warns that `electors` was edited after a command had set the list, and by more than the one
/// elector at a time that the manual procedure allows.
pub(super) fn ignored_edit() -> Warning {
    Warning::new(
        ABOUT_GOSSIP,
        Severity::Warning,
        "the edit of \"electors\" is ignored: it differs by more than one elector from the list set with `heddle electors`",
        "restore the addresses that `heddle electors` shows, and change them with `heddle electors set`",
    )
}

/// The warning about peers that answer probes through the overlay, but from which no gossip is
/// received.
pub(super) fn no_gossip(names: &[&str], remedy: String) -> Warning {
    let peers = match names {
        [name] => (*name).to_owned(),
        _ => format!("{} peers", names.len()),
    };
    Warning::new(
        ABOUT_GOSSIP,
        Severity::Error,
        format!("no gossip from {peers}, although probes through the overlay are answered"),
        remedy,
    )
}

/// Builds the warning about peers whose gossip we ignore because their release is too old.
pub(super) fn outdated_peers(names: &[&str]) -> Warning {
    let peers = base::short_list(names, LISTED);
    Warning::new(
        ABOUT_GOSSIP,
        Severity::Error,
        format!("the release of Heddle on {peers} is too old, so this node ignores its gossip"),
        "upgrade Heddle there, or run `heddle forget` for a node that you no longer need",
    )
}
