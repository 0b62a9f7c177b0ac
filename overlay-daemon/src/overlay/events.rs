//! Events of this node's addresses, of its peers and of kernel objects, from the differences between two status documents.

use std::collections::BTreeMap;

use itertools::{EitherOrBoth, Itertools};
use node_api::Severity;
use node_api::status::{Peer, PeerState, Status};

use crate::core::events::{EventDetails, EventKind};

/// If the same happens to more peers, there is one event for all of them.
const MAX_EVENTS_PER_CHANGE: usize = 8;
/// The number of peers that such an event names.
const MAX_NAMED_PEERS: usize = 3;

/// The events between two documents, causes before their effects.
pub(super) fn between(old: &Status, new: &Status) -> Vec<EventDetails> {
    let mut events = node_events(old, new);
    events.extend(peer_events(old, new));
    events.extend(kernel_events(old, new));
    events
}

/// Changes of this node's pod CIDRs, underlay addresses, WireGuard key and overlay MTU.
fn node_events(old: &Status, new: &Status) -> Vec<EventDetails> {
    let mut events = Vec::new();
    let mut add = |kind, severity, text: String, remedy: Option<&str>| {
        events.push(EventDetails {
            kind,
            severity,
            object: new.node.clone(),
            text,
            remedy: remedy.map(str::to_owned),
        });
    };
    let cidrs = |status: &Status| status.pod_cidrs.iter().join(", ");
    let (before, now) = (cidrs(old), cidrs(new));
    match (old.pod_cidrs.is_empty(), new.pod_cidrs.is_empty()) {
        _ if before == now => {}
        (true, _) => add(
            EventKind::PodCidrs,
            Severity::Ok,
            format!("has the pod CIDRs {now}"),
            None,
        ),
        (_, true) => add(
            EventKind::PodCidrs,
            Severity::Error,
            format!("lost its pod CIDRs {before}"),
            Some("`heddle status` shows why there are no new ones"),
        ),
        _ => add(
            EventKind::PodCidrs,
            Severity::Warning,
            format!("pod CIDRs changed from {before} to {now}"),
            Some("delete the pods with addresses from the old ones, which `heddle pods` shows"),
        ),
    }
    let uplink = |status: &Status| (status.underlay.clone(), status.endpoints.clone());
    match &new.underlay {
        _ if uplink(old) == uplink(new) => {}
        Some(underlay) => add(
            EventKind::Underlay,
            Severity::Ok,
            format!(
                "has the underlay addresses {} on {underlay}",
                new.endpoints.iter().join(", ")
            ),
            None,
        ),
        None => add(
            EventKind::Underlay,
            Severity::Error,
            "lost its underlay addresses".to_owned(),
            Some("add an address to the uplink, or set \"underlay\" to another interface"),
        ),
    }
    if let (Some(before), Some(now)) = (&old.encryption, &new.encryption)
        && before.public_key != now.public_key
    {
        let text = format!("has the new WireGuard key {}", now.public_key);
        add(EventKind::Underlay, Severity::Ok, text, None);
    }
    if let (Some(before), Some(now)) = (old.mtu, new.mtu)
        && before != now
    {
        add(
            EventKind::Underlay,
            Severity::Warning,
            format!("overlay MTU changed from {before} to {now}"),
            Some("recreate the pods to apply it to their interfaces"),
        );
    }
    events
}

/// Written kernel objects: as a result of another change, or as a repair.
fn kernel_events(old: &Status, new: &Status) -> Vec<EventDetails> {
    let own = |status: &Status| {
        (
            status.pod_cidrs.clone(),
            status.underlay.clone(),
            status.endpoints.clone(),
            status.mtu,
            status.encryption.as_ref().map(|state| state.keys_hash),
        )
    };
    let has_cause = old.passes == 0 || own(old) != own(new) || !has_same_paths(old, new);
    let increases = new.changes.iter().filter_map(|(kind, count)| {
        let before = old.changes.get(kind).copied().unwrap_or_default();
        let increase = count.saturating_sub(before);
        (increase > 0).then_some((kind, increase))
    });
    let events = increases.map(|(kind, increase)| {
        let (severity, text, remedy) = if has_cause {
            (
                Severity::Ok,
                format!("{increase} written to the kernel"),
                None,
            )
        } else {
            (
                Severity::Warning,
                format!("{increase} repaired after a change by another program"),
                Some("`heddle doctor` names programs that manage all interfaces".to_owned()),
            )
        };
        EventDetails {
            kind: EventKind::Kernel,
            severity,
            object: kind.clone(),
            text,
            remedy,
        }
    });
    events.collect()
}

fn has_same_paths(old: &Status, new: &Status) -> bool {
    let is_same = |((old_name, old), (name, new)): ((&String, &Peer), (&String, &Peer))| {
        old_name == name
            && old.path == new.path
            && old.endpoint == new.endpoint
            && old.pod_cidrs == new.pod_cidrs
    };
    old.peers.len() == new.peers.len() && old.peers.iter().zip(&new.peers).all(is_same)
}

/// A change of a peer. Changes with the same `text` can be combined into one event.
struct PeerChange<'a> {
    name: &'a str,
    kind: EventKind,
    severity: Severity,
    text: String,
    details: Option<String>,
    remedy: Option<String>,
}

fn peer_events(old: &Status, new: &Status) -> Vec<EventDetails> {
    let mut changes = Vec::new();
    let pairs = new
        .peers
        .iter()
        .merge_join_by(&old.peers, |a, b| a.0.cmp(b.0));
    for pair in pairs {
        match pair {
            EitherOrBoth::Both((name, peer), (_, before)) => {
                changes.extend(path_change(name, before, peer));
                changes.extend(state_change(name, Some(before), peer));
            }
            EitherOrBoth::Left((name, peer)) => {
                changes.push(addition(name, peer));
                changes.extend(state_change(name, None, peer));
            }
            EitherOrBoth::Right((name, _)) => changes.push(PeerChange {
                name,
                kind: EventKind::PeerGone,
                severity: Severity::Warning,
                text: "removed".to_owned(),
                details: None,
                remedy: None,
            }),
        }
    }
    let mut groups: BTreeMap<(EventKind, String), Vec<PeerChange>> = BTreeMap::new();
    for change in changes {
        let key = (change.kind, change.text.clone());
        groups.entry(key).or_default().push(change);
    }
    groups.into_values().flat_map(combine).collect()
}

/// One event for each change, or one for all if there are too many.
fn combine(changes: Vec<PeerChange>) -> Vec<EventDetails> {
    match &changes[..] {
        [first, ..] if changes.len() > MAX_EVENTS_PER_CHANGE => {
            let names = changes.iter().take(MAX_NAMED_PEERS);
            vec![EventDetails {
                kind: first.kind,
                severity: first.severity,
                object: format!("{} peers", changes.len()),
                text: format!(
                    "{}: {} and {} more",
                    first.text,
                    names.map(|change| change.name).join(", "),
                    changes.len() - MAX_NAMED_PEERS
                ),
                remedy: (first.severity != Severity::Ok)
                    .then(|| "`heddle peers` shows all of them".to_owned()),
            }]
        }
        _ => changes
            .into_iter()
            .map(|change| EventDetails {
                kind: change.kind,
                severity: change.severity,
                object: change.name.to_owned(),
                text: match change.details {
                    Some(details) => format!("{}: {details}", change.text),
                    None => change.text,
                },
                remedy: change.remedy,
            })
            .collect(),
    }
}

fn addition<'a>(name: &'a str, peer: &Peer) -> PeerChange<'a> {
    let details = peer
        .endpoint
        .map(|ip| format!("underlay address {ip}, path {}", peer.path));
    PeerChange {
        name,
        kind: EventKind::PeerAppeared,
        severity: Severity::Ok,
        text: "added".to_owned(),
        details,
        remedy: None,
    }
}

fn path_change<'a>(name: &'a str, old: &Peer, new: &Peer) -> Option<PeerChange<'a>> {
    let ip = |peer: &Peer| peer.endpoint.map_or("none".into(), |ip| ip.to_string());
    let text = match (old.path == new.path, old.endpoint == new.endpoint) {
        (true, true) => return None,
        (false, _) => format!("path changed from {} to {}", old.path, new.path),
        (true, false) => format!("underlay address changed from {} to {}", ip(old), ip(new)),
    };
    let is_filtered = new.is_direct_path_filtered && !old.is_direct_path_filtered;
    Some(PeerChange {
        name,
        kind: EventKind::PeerPath,
        severity: Severity::Warning,
        text,
        details: is_filtered
            .then(|| "packets with pod addresses are lost on the direct path".to_owned()),
        remedy: is_filtered.then(|| "heddle doctor".to_owned()),
    })
}

/// `probing` causes no event, because another state follows.
fn state_change<'a>(name: &'a str, old: Option<&Peer>, new: &Peer) -> Option<PeerChange<'a>> {
    if old.is_some_and(|old| old.state == new.state) {
        return None;
    }
    let (severity, text, remedy) = match new.state {
        PeerState::Probing => return None,
        PeerState::Established => (Severity::Ok, "established", None),
        PeerState::Waiting => (Severity::Warning, "has no pod CIDR yet", None),
        PeerState::Unreachable => {
            let trace = new.pod_cidrs.first().map(|cidr| {
                let address = cidr.network();
                format!("`heddle doctor`; `heddle trace node {address}`")
            });
            (Severity::Error, "unreachable", trace)
        }
        PeerState::Failed => (
            Severity::Error,
            "cannot be programmed",
            Some("`heddle doctor`".to_owned()),
        ),
        PeerState::Suspect | PeerState::Down => {
            let remedy = format!(
                "on {name}: `systemctl status heddle`; if the node no longer exists: `heddle forget {name}`"
            );
            let text = match new.state {
                PeerState::Suspect => "suspect: its daemon does not respond",
                _ => "down: its daemon does not respond",
            };
            (Severity::Error, text, Some(remedy))
        }
    };
    Some(PeerChange {
        name,
        kind: EventKind::PeerState,
        severity,
        text: text.to_owned(),
        details: new.reason.clone(),
        remedy,
    })
}
