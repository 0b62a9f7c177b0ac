//! Derives events about this node's addresses, its peers and kernel objects by comparing two status
//! documents. The messages are worded to suit both Kubernetes and plain hosts.

use std::collections::BTreeMap;

use itertools::{EitherOrBoth, Itertools};
use node_api::Severity;
use node_api::status::{About, Peer, PeerPath, PeerState, Status};

use crate::core::events::{EventDetails, EventKind, of_warnings};

/// If more peers than this change in the same way, they share a single event.
const MAX_EVENTS_PER_CHANGE: usize = 8;
/// How many peers a shared event lists by name.
const MAX_NAMED_PEERS: usize = 3;

/// The events between two documents, causes before their effects.
pub(super) fn between(old: &Status, new: &Status) -> Vec<EventDetails> {
    let mut events = node_events(old, new);
    events.extend(peer_events(old, new));
    events.extend(kernel_events(old, new));
    events.extend(of_warnings(old, new, &About::HANDSHAKES, "encryption"));
    events
}

fn node_events(old: &Status, new: &Status) -> Vec<EventDetails> {
    let events = [
        pod_cidr_event(old, new),
        underlay_event(old, new),
        key_event(old, new),
        mtu_event(old, new),
    ];
    events.into_iter().flatten().collect()
}

fn pod_cidr_event(old: &Status, new: &Status) -> Option<EventDetails> {
    let before = old.pod_cidrs.iter().join(", ");
    let now = new.pod_cidrs.iter().join(", ");
    if before == now {
        return None;
    }
    let event =
        |severity, text, remedy| node_event(new, EventKind::PodCidrs, severity, text, remedy);
    Some(if old.pod_cidrs.is_empty() {
        event(Severity::Ok, format!("has the subnets {now}"), None)
    } else if new.pod_cidrs.is_empty() {
        event(
            Severity::Error,
            format!("lost its subnets {before}"),
            Some("`heddle status` shows why there are no new ones"),
        )
    } else {
        event(
            Severity::Warning,
            format!("subnets changed from {before} to {now}"),
            Some("recreate what has an address from the old ones, which `heddle pods` shows"),
        )
    })
}

fn underlay_event(old: &Status, new: &Status) -> Option<EventDetails> {
    if old.underlay == new.underlay && old.endpoints == new.endpoints {
        return None;
    }
    let event =
        |severity, text, remedy| node_event(new, EventKind::Underlay, severity, text, remedy);
    Some(match &new.underlay {
        Some(underlay) => {
            let addresses = new.endpoints.iter().join(", ");
            event(
                Severity::Ok,
                format!("has the underlay addresses {addresses} on {underlay}"),
                None,
            )
        }
        None => event(
            Severity::Error,
            "lost its underlay addresses".to_owned(),
            Some("add an address to the uplink, or set \"underlay\" to another interface"),
        ),
    })
}

fn key_event(old: &Status, new: &Status) -> Option<EventDetails> {
    let before = &old.encryption.as_ref()?.public_key;
    let now = &new.encryption.as_ref()?.public_key;
    if before == now {
        return None;
    }
    let text = format!("has the new WireGuard key {now}");
    Some(node_event(
        new,
        EventKind::Underlay,
        Severity::Ok,
        text,
        None,
    ))
}

fn mtu_event(old: &Status, new: &Status) -> Option<EventDetails> {
    let before = old.mtu?;
    let now = new.mtu?;
    if before == now {
        return None;
    }
    Some(node_event(
        new,
        EventKind::Underlay,
        Severity::Warning,
        format!("overlay MTU changed from {before} to {now}"),
        Some("existing pods and containers keep theirs until you recreate them"),
    ))
}

fn node_event(
    status: &Status,
    kind: EventKind,
    severity: Severity,
    text: String,
    remedy: Option<&str>,
) -> EventDetails {
    EventDetails {
        kind,
        severity,
        object: status.node.clone(),
        text,
        remedy: remedy.map(str::to_owned),
    }
}

/// Returns an event for each kind of kernel object that was written. Writes are reported as a
/// repair unless a change to this node or its peers explains them.
fn kernel_events(old: &Status, new: &Status) -> Vec<EventDetails> {
    // A daemon's first pass writes whatever differs, which isn't a repair either.
    let has_cause = old.passes == 0 || !has_same_node(old, new) || !has_same_paths(old, new);
    let mut events = Vec::new();
    // `changes` counts the writes since the start, by kind of object.
    for (kind, count) in &new.changes {
        let before = old.changes.get(kind).copied().unwrap_or_default();
        let increase = count.saturating_sub(before);
        if increase == 0 {
            continue;
        }
        let event = |severity, text, remedy| EventDetails {
            kind: EventKind::Kernel,
            severity,
            object: kind.clone(),
            text,
            remedy,
        };
        let objects = count_objects(increase, kind);
        events.push(if has_cause {
            event(Severity::Ok, format!("updated {objects}"), None)
        } else {
            event(
                Severity::Warning,
                format!("repaired {objects} after a change by another program"),
                Some("`heddle doctor` names programs that manage all interfaces".to_owned()),
            )
        });
    }
    events
}

/// Formats a count of kernel objects, such as `2 FDB entries`.
fn count_objects(count: u64, kind: &str) -> String {
    let regular_plural = format!("{kind}s");
    let (singular, plural) = match kind {
        "address" => ("address", "addresses"),
        "fdb" => ("FDB entry", "FDB entries"),
        "nftables" => ("nftables object", "nftables objects"),
        "wireguard" => ("WireGuard setting", "WireGuard settings"),
        _ => (kind, regular_plural.as_str()),
    };
    format!("{count} {}", if count == 1 { singular } else { plural })
}

/// Whether this node is unchanged in everything that the kernel objects depend on.
fn has_same_node(old: &Status, new: &Status) -> bool {
    let keys_hash = |status: &Status| status.encryption.as_ref().map(|state| state.keys_hash);
    old.own_changes == new.own_changes
        && old.pod_cidrs == new.pod_cidrs
        && old.underlay == new.underlay
        && old.endpoints == new.endpoints
        && old.mtu == new.mtu
        && keys_hash(old) == keys_hash(new)
}

/// Whether both documents have the same peers, with the same paths, addresses, pod CIDRs and
/// encryption state.
fn has_same_paths(old: &Status, new: &Status) -> bool {
    let is_same = |((old_name, old), (name, new)): ((&String, &Peer), (&String, &Peer))| {
        old_name == name
            && old.path == new.path
            && old.endpoint == new.endpoint
            && old.pod_cidrs == new.pod_cidrs
            && old.encryption_reason == new.encryption_reason
            && old.missing_key == new.missing_key
            && old.is_in_handover == new.is_in_handover
    };
    old.peers.len() == new.peers.len() && old.peers.iter().zip(&new.peers).all(is_same)
}

/// A change to one peer. Changes with the same `text` can be combined into one event.
struct PeerEvent<'a> {
    name: &'a str,
    kind: EventKind,
    severity: Severity,
    text: String,
    details: Option<String>,
    remedy: Option<String>,
}

/// Returns events for added, changed and removed peers. The same change to many peers becomes one
/// event.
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
            EitherOrBoth::Right((name, _)) => changes.push(PeerEvent {
                name,
                kind: EventKind::PeerGone,
                severity: Severity::Warning,
                text: "removed".to_owned(),
                details: None,
                remedy: None,
            }),
        }
    }
    let mut groups: BTreeMap<(EventKind, String), Vec<PeerEvent>> = BTreeMap::new();
    for change in changes {
        let key = (change.kind, change.text.clone());
        groups.entry(key).or_default().push(change);
    }
    groups.into_values().flat_map(combine).collect()
}

/// One event for each change, or one for all if there are too many.
fn combine(changes: Vec<PeerEvent>) -> Vec<EventDetails> {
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

fn addition<'a>(name: &'a str, peer: &Peer) -> PeerEvent<'a> {
    let details = peer
        .endpoint
        .map(|ip| format!("underlay address {ip}, path {}", peer.path));
    PeerEvent {
        name,
        kind: EventKind::PeerAppeared,
        severity: Severity::Ok,
        text: "added".to_owned(),
        details,
        remedy: None,
    }
}

fn path_change<'a>(name: &'a str, old: &Peer, new: &Peer) -> Option<PeerEvent<'a>> {
    let ip = |peer: &Peer| peer.endpoint.map_or("none".into(), |ip| ip.to_string());
    let text = if old.path != new.path {
        format!("path changed from {} to {}", old.path, new.path)
    } else if old.endpoint != new.endpoint {
        format!("underlay address changed from {} to {}", ip(old), ip(new))
    } else {
        return None;
    };
    let is_filtered = new.is_direct_path_filtered && !old.is_direct_path_filtered;
    let starts_encryption = old.path != new.path && new.path == PeerPath::Wireguard;
    Some(PeerEvent {
        name,
        kind: EventKind::PeerPath,
        severity: if starts_encryption {
            Severity::Ok
        } else {
            Severity::Warning
        },
        text,
        details: is_filtered
            .then(|| "packets with overlay addresses are lost on the direct path".to_owned()),
        remedy: is_filtered.then(|| "heddle doctor".to_owned()),
    })
}

/// Returns an event if the peer's state changed. `probing` is transient, so it gets no event.
fn state_change<'a>(name: &'a str, old: Option<&Peer>, new: &Peer) -> Option<PeerEvent<'a>> {
    if old.is_some_and(|old| old.state == new.state) {
        return None;
    }
    let (severity, text, remedy) = match new.state {
        PeerState::Probing => return None,
        PeerState::Established => (Severity::Ok, "established", None),
        PeerState::Waiting => (Severity::Warning, "has no subnet yet", None),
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
            let remedy = format!("on {name}: `systemctl status heddle`; here: `heddle doctor`");
            let text = match new.state {
                PeerState::Suspect => "suspect: its daemon does not respond",
                _ => "down: its daemon does not respond",
            };
            (Severity::Error, text, Some(remedy))
        }
    };
    Some(PeerEvent {
        name,
        kind: EventKind::PeerState,
        severity,
        text: text.to_owned(),
        details: new.reason.clone(),
        remedy,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switch_to_wireguard_raises_no_alarm() {
        let status = |passes, path, is_in_handover| {
            let peer = Peer {
                path,
                is_in_handover,
                ..Peer::default()
            };
            Status {
                peers: [("n2".to_owned(), peer)].into(),
                passes,
                changes: [("nftables".to_owned(), passes)].into(),
                ..Status::default()
            }
        };
        let steps = [
            status(1, PeerPath::Vxlan, true),
            status(2, PeerPath::Wireguard, true),
            status(3, PeerPath::Wireguard, false),
        ];
        let events = steps
            .windows(2)
            .flat_map(|pair| between(&pair[0], &pair[1]));
        let severities = events.map(|event| event.severity).collect_vec();
        assert_eq!(severities, [Severity::Ok; 3]);
    }
}
