//! Warnings about other nodes: different versions or encryption keys, wrong clocks, duplicate names and missing electors.

use std::net::IpAddr;
use std::time::Duration;

use gossip::{Electors, Gossip, NameConflict, Time};
use itertools::Itertools;
use node_api::Severity;
use node_api::config::Config;
use node_api::status::Warning;

use crate::membership::ABOUT_CLOCK;
use crate::membership::ABOUT_GOSSIP;
use crate::membership::ABOUT_KEYS;

/// Tolerated clock difference: a small fraction of the quarantine, which is measured with the clocks.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(30);
/// The number of nodes that a warning names.
const LISTED: usize = 5;

pub(super) fn warnings(gossip: &Gossip, now: Time, own_name: &str) -> Vec<Warning> {
    let keys = gossip
        .unknown_key_senders(now)
        .map(|from| unknown_key(gossip, from));
    let clocks = gossip.nodes().filter_map(|member| {
        let started = Duration::from_micros(member.session);
        let ahead = started.saturating_sub(now.wall);
        let is_own = member.node.name == own_name;
        (ahead > MAX_CLOCK_DIFFERENCE).then(|| clock_difference(&member.node.name, ahead, is_own))
    });
    let duplicate = match gossip.name_conflict() {
        Some(NameConflict::KeptAgainst(other)) => Some(same_name(other.ip())),
        _ => None,
    };
    keys.chain(clocks).chain(duplicate).collect()
}

fn same_name(other: IpAddr) -> Warning {
    Warning {
        about: ABOUT_GOSSIP,
        verdict: Severity::Warning,
        text: format!("the host at {other} has the same name as this node, and cannot join"),
        remedy: format!("on {other}: heddle status"),
    }
}

/// Electors are down, or do not confirm this node's claim.
pub(super) fn missing_electors(electors: &Electors, config: &Config) -> Option<Warning> {
    let down = format!(
        "no gossip from {} of {} electors ({})",
        electors.missing.len(),
        electors.list.addresses.len(),
        electors.missing.iter().map(|it| it.ip()).join(", ")
    );
    let limit = config.quarantine_seconds / 2;
    let limit = match limit / 3600 {
        0 | 1 => format!("{limit} seconds"),
        hours => format!("{hours} hours"),
    };
    let effect = format!(
        "no node can join, and this one assigns no new pod addresses after at most {limit} without a majority"
    );
    let restore = format!(
        "start the daemon there, and allow UDP port {} in the firewalls",
        config.gossip_port
    );
    let (verdict, text, remedy) = if !electors.have_majority() {
        let remedy = format!(
            "{restore}; only if these electors are lost for good, replace them with `heddle electors set --force`: if they are merely cut off, two nodes can get the same CIDR"
        );
        (Severity::Error, format!("{down}: {effect}"), remedy)
    } else if electors.is_confirmation_overdue {
        let text = format!("no majority of the electors confirms this node's CIDR: {effect}");
        let remedy =
            "run `heddle status` on the electors, and set the same \"electors\" on all nodes";
        (Severity::Error, text, remedy.to_owned())
    } else if electors.missing.is_empty() {
        return None;
    } else {
        let text = format!("{down}; the others are a majority");
        let remedy =
            format!("{restore}; `heddle electors set` replaces an elector that will not return");
        (Severity::Warning, text, remedy)
    };
    Some(Warning {
        about: ABOUT_GOSSIP,
        verdict,
        text,
        remedy,
    })
}

/// The configuration was edited after a command, by more than a step of the manual procedure.
pub(super) fn ignored_edit() -> Warning {
    Warning {
        about: ABOUT_GOSSIP,
        verdict: Severity::Warning,
        text: "the edit of \"electors\" is ignored: it differs by more than one elector from the list that a command has set".to_owned(),
        remedy: "write the addresses that `heddle electors` shows, and change them with `heddle electors set`".to_owned(),
    }
}

/// Peers answer probes through the overlay, but no gossip is received from them.
pub(super) fn no_gossip(names: &[&str], port: u16) -> Warning {
    let peers = match names {
        [name] => (*name).to_owned(),
        _ => format!("{} peers", names.len()),
    };
    Warning {
        about: ABOUT_GOSSIP,
        verdict: Severity::Error,
        text: format!("no gossip from {peers}, although probes through the overlay are answered"),
        remedy: format!("open UDP port {port} between all nodes"),
    }
}

/// Peers use version 1 of the protocol.
pub(super) fn older_version(names: &[&str]) -> Warning {
    let (listed, others) = names.split_at(names.len().min(LISTED));
    let mut peers = listed.join(", ");
    if !others.is_empty() {
        peers = format!("{peers} and {} more", others.len());
    }
    Warning {
        about: ABOUT_GOSSIP,
        verdict: Severity::Error,
        text: format!(
            "gossip of an older version from {peers}: these nodes exchange no changes with this one, which keeps its routes to them"
        ),
        remedy:
            "upgrade them before their \"grace_seconds\" have passed; `heddle cluster status` shows the versions"
                .to_owned(),
    }
}

fn unknown_key(gossip: &Gossip, from: IpAddr) -> Warning {
    let mut nodes = gossip
        .nodes()
        .filter(|it| it.address.ip() == from || it.node.endpoints.contains(&from));
    // A known node has wrong keys. An unknown host may be a new node, or not belong to the cluster at all.
    let (sender, verdict) = match nodes.next() {
        Some(member) => (format!("{} at {from}", member.node.name), Severity::Error),
        None => (from.to_string(), Severity::Warning),
    };
    Warning {
        about: ABOUT_KEYS,
        verdict,
        text: format!("cannot decrypt gossip from {sender}: unknown key"),
        remedy:
            "set the same \"keys\" and \"cluster_cidrs\" in /etc/heddle/heddle.toml on all nodes, then restart the daemons; `heddle gossip-key show` prints the keys in force"
                .to_owned(),
    }
}

/// The difference is only known for the time at which the node's daemon started. It is rounded to minutes, so that the text
/// does not change continuously.
fn clock_difference(name: &str, ahead: Duration, is_own: bool) -> Warning {
    let minutes = ahead.as_secs().div_ceil(60);
    let text = if is_own {
        format!("this node's clock was set back by {minutes} minutes or more")
    } else {
        format!(
            "{name}'s clock is ahead of this node's by {minutes} minutes, or was when its daemon started"
        )
    };
    Warning {
        about: ABOUT_CLOCK,
        verdict: Severity::Error,
        text,
        remedy: format!("on {name}: timedatectl set-ntp true, then systemctl restart heddle"),
    }
}
