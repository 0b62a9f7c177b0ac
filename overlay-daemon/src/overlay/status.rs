//! Reports the overlay's conditions, status and metrics.

use itertools::Itertools;
use node_api::Severity;
use node_api::status::{
    About, Peer, PeerPath, PeerState, PendingEncryption, Status, TrustState, Warning,
};

use super::OverlayReport;
use super::overdue::OverduePeers;
use super::plan::{Path, PeerPaths};
use super::underlay::Underlay;
use super::wireguard::counters::TunnelCounters;
use super::wireguard::demand::MissingTunnels;
use crate::core::conditions::{Conditions, Impact};
use crate::core::{Metrics, State};
use crate::membership::source::Outage;
use crate::membership::{Membership, PeerLiveness};

/// Adds the problems and warnings from the last pass. A peer that can't be programmed doesn't
/// count, or a single invalid node would make all the others unready.
pub(super) fn conditions(state: &State, conditions: &mut Conditions) {
    let report = state.watch::<OverlayReport>();
    let report = report.borrow();
    if report.programmed_cidrs.is_none() && report.problems.is_empty() {
        conditions.wait(Impact::NoTraffic);
    }
    conditions.fail(Impact::NoTraffic, report.problems.iter().cloned());
    conditions.fail(Impact::NoNewPods, report.small_mtu.clone());
    conditions.warn(unknown_endpoints(&report));
    conditions.warn(unencrypted_pairs(&report, &state.watch().borrow()));
    let tunnel_conflicts = report
        .tunnels
        .iter()
        .flat_map(|tunnels| &tunnels.port_conflicts);
    let port_conflicts = report.replaced_port.iter().chain(tunnel_conflicts);
    conditions.warn(port_conflicts.map(|text| {
        Warning::new(
            About::PORTS,
            Severity::Warning,
            text.clone(),
            "stop that program and restart the daemon",
        )
    }));
}

/// Builds the warnings about overdue peers whose traffic is still unencrypted, one warning per
/// cause. The text doesn't name the peers, because every step of a rolling upgrade would otherwise
/// cause new events on every node.
fn unencrypted_pairs(report: &OverlayReport, overdue: &OverduePeers) -> Vec<Warning> {
    let is_awaited = |awaited: &PendingEncryption| {
        let names = overdue.0.iter().filter(|(_, found)| *found == awaited);
        let mut peers = names.filter_map(|(name, _)| report.peers.get(name));
        peers.any(|paths| paths.pending_encryption == Some(*awaited))
    };
    let causes = PendingEncryption::ALL.into_iter().filter(is_awaited);
    let warnings = causes.map(|awaited| {
        Warning::new(
            About::HANDSHAKES,
            Severity::Warning,
            format!("traffic to an untrusted peer is not encrypted yet, because {awaited}"),
            "`heddle doctor` names the peers and the likely cause",
        )
    });
    warnings.collect()
}

/// Warns if the uplink has none of the addresses that other nodes use for this node. This is only a
/// warning, because a router may be translating the address.
fn unknown_endpoints(report: &OverlayReport) -> Option<Warning> {
    let underlay = report.underlay.as_ref()?;
    let known = &report.known_addresses;
    if known.is_empty() || known.iter().any(|ip| underlay.endpoints.contains(&ip)) {
        return None;
    }
    let text = format!(
        "the underlay {} has {}, but not {}, to which the other nodes send their packets",
        underlay.name,
        underlay.endpoints.iter().join(", "),
        known.iter().join(", ")
    );
    Some(Warning::new(
        About::ADDRESSES,
        Severity::Warning,
        text,
        "unless a router translates the address, set \"underlay\" to the interface that has it, or correct this node's entry at the membership source",
    ))
}

/// Adds the peers, uplink, encryption state and reconciler counters to the status.
pub(super) fn fill(state: &State, status: &mut Status) {
    let report = state.watch::<OverlayReport>();
    let membership = state.watch::<Membership>();
    let counters = state.watch::<TunnelCounters>();
    let report = report.borrow();
    let membership = membership.borrow();
    let counters = counters.borrow();
    let overdue = state.watch::<OverduePeers>();
    let overdue = overdue.borrow();
    let obstacle = state.watch::<MissingTunnels>().borrow().0.clone();
    let peers = report.peers.iter();
    // `collect` needs half the memory of repeated `insert`, which leaves the B-tree half empty.
    status.peers = peers
        .map(|(name, paths)| {
            let liveness = membership.states.get(&**name).copied().unwrap_or_default();
            // Don't report a missing key while it is still likely to arrive.
            let is_starting =
                paths.missing_key.is_some() && obstacle.is_none() && !overdue.0.contains_key(name);
            let problem = paths.problem.as_ref().filter(|_| !is_starting);
            if let Some(problem) = problem {
                status.problems.push(format!("{name}: {problem}"));
            }
            (name.to_string(), peer(paths, problem, liveness, &counters))
        })
        .collect();
    for (name, outage) in &membership.outages {
        add_outage(status, name, outage);
    }
    if let Some(underlay) = &report.underlay {
        status.underlay = Some(underlay.name.clone());
        status.vpn = underlay.vpn.as_ref().map(|vpn| vpn.name.clone());
        status.endpoints.clone_from(&underlay.endpoints);
        let mut transit = report.tunnels.iter().flat_map(|it| &it.transit);
        let is_relay = transit.any(|transit| {
            transit.relays.contains_key(&transit.own.id)
                && transit.peers.len() > 1
                && transit.peers.values().any(|peer| peer.is_hidden)
        });
        status.trust = Some(TrustState {
            networks: underlay.trust.networks.clone(),
            exposure: underlay.trust.exposure.map(|cause| cause.to_string()),
            obstacle,
            is_hidden: report.known_addresses.is_hidden,
            is_relay,
        });
    }
    status.mtu = report.underlay.as_ref().map(Underlay::overlay_mtu);
    status.encryption = report
        .tunnels
        .as_ref()
        .map(|tunnels| counters.encryption_state(tunnels));
    status.passes = report.passes;
    status.writes = report.writes;
    status.own_changes = report.own_changes;
    let changes = report.changes.iter();
    status.changes = changes
        .map(|(kind, count)| ((*kind).to_owned(), *count))
        .collect();
}

/// Marks a member as down. The member stays in the list after its routes are gone.
fn add_outage(status: &mut Status, name: &str, outage: &Outage) {
    let mut reason = format!("down since {}", outage.since);
    if !outage.pod_cidrs.is_empty() {
        reason += &format!("; it owns {}", outage.pod_cidrs.iter().join(", "));
    }
    let peer = status.peers.entry(name.to_owned()).or_insert_with(|| Peer {
        state: PeerState::Down,
        endpoint: outage.endpoint,
        reason: Some(reason),
        ..Peer::default()
    });
    peer.down_since = Some(outage.since);
}

/// Builds a peer's status. A programmed peer shows as `probing` until the probe results are filled
/// in.
fn peer(
    paths: &PeerPaths,
    problem: Option<&String>,
    liveness: PeerLiveness,
    counters: &TunnelCounters,
) -> Peer {
    Peer {
        state: match liveness {
            _ if problem.is_some() => PeerState::Failed,
            PeerLiveness::Down => PeerState::Down,
            PeerLiveness::Suspect => PeerState::Suspect,
            PeerLiveness::Up if paths.paths.is_empty() && paths.missing_key.is_none() => {
                PeerState::Waiting
            }
            PeerLiveness::Up => PeerState::Probing,
        },
        path: summarize_paths(paths),
        endpoint: paths.endpoint,
        pod_cidrs: paths.cidrs().copied().collect(),
        reason: problem.cloned(),
        is_direct_path_filtered: paths.is_filtered,
        tunnel: paths.tunnel.map(|tunnel| counters.tunnel(tunnel)),
        encryption_reason: paths.encryption_cause.map(|cause| cause.to_string()),
        pending_encryption: paths.pending_encryption,
        missing_key: paths.missing_key,
        has_wireguard_key: paths.has_key,
        is_in_handover: paths.is_in_handover,
        is_hidden: paths.is_hidden,
        ..Peer::default()
    }
}

/// Summarizes the paths to all of a peer's pod CIDRs as a single value.
fn summarize_paths(paths: &PeerPaths) -> PeerPath {
    let uses = |path| paths.paths.iter().any(|(_, found)| *found == path);
    if uses(Path::Native) {
        PeerPath::Native
    } else if uses(Path::Wireguard) {
        PeerPath::Wireguard
    } else if uses(Path::Direct) && uses(Path::Vxlan) {
        PeerPath::DirectAndVxlan
    } else if uses(Path::Direct) {
        PeerPath::Direct
    } else if uses(Path::Vxlan) {
        PeerPath::Vxlan
    } else {
        PeerPath::None
    }
}

/// Adds the number of peers by state and path, and the counters of the reconciler.
pub(super) fn metrics(report: &OverlayReport, status: &Status, metrics: &mut Metrics) {
    let peers = status
        .peers
        .values()
        .map(|peer| [peer.state.as_str(), peer.path.as_str()])
        .sorted_unstable()
        .dedup_with_count()
        .map(|(count, labels)| (labels, count));
    metrics.gauges(
        "peers",
        "Number of peers by state and path",
        ["state", "path"],
        peers,
    );
    let peers = status.peers.values();
    let pending = peers.filter(|peer| peer.pending_encryption.is_some());
    metrics.gauge(
        "peers_pending_encryption",
        "Number of peers that need encryption, but are unencrypted until their first handshake",
        pending.count(),
    );
    metrics.counter("kernel_passes", "Passes of the reconciler", report.passes);
    let durations = report.pass_durations.0.clone();
    metrics.add(
        "kernel_pass_seconds",
        "Duration of the reconciler's passes",
        durations,
    );
    let writes = report.changes.iter().map(|(kind, count)| (kind, *count));
    metrics.counters(
        "kernel_writes",
        "Changed kernel objects by kind of object",
        "kind",
        writes,
    );
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use node_api::config::Config;

    use super::*;
    use crate::overlay::Overlay;
    use crate::overlay::events::between;

    /// Returns the status for a peer n2 with these `paths`, before and after n2 becomes overdue.
    fn before_and_after_deadline(paths: PeerPaths) -> [Status; 2] {
        let state = State::new(&Config::default(), &[&Overlay]);
        state.output().send_replace(OverlayReport {
            peers: Arc::new([("n2".into(), Arc::new(paths))].into()),
            programmed_cidrs: Some(Vec::new()),
            ..OverlayReport::default()
        });
        let before = state.status();
        let overdue = OverduePeers([("n2".into(), PendingEncryption::PeerKey)].into());
        state.output().send_replace(overdue);
        [before, state.status()]
    }

    #[test]
    fn missing_key_raises_no_alarm_until_it_is_overdue() {
        let [starting, stuck] = before_and_after_deadline(PeerPaths {
            problem: Some("it has no key".into()),
            missing_key: Some(PendingEncryption::PeerKey),
            ..PeerPaths::default()
        });
        assert_eq!(starting.peers["n2"].state, PeerState::Probing);
        assert_eq!(starting.problems, [""; 0]);
        let events = between(&Status::default(), &starting);
        assert!(events.iter().all(|event| event.severity == Severity::Ok));
        assert_eq!(stuck.peers["n2"].state, PeerState::Failed);
        assert_eq!(stuck.problems, ["n2: it has no key"]);
    }

    #[test]
    fn overdue_handshake_is_a_warning_and_an_event_on_a_ready_node() {
        let [starting, stuck] = before_and_after_deadline(PeerPaths {
            pending_encryption: Some(PendingEncryption::PeerKey),
            ..PeerPaths::default()
        });
        assert_eq!(starting.warnings, []);
        assert!(stuck.ready && stuck.problems.is_empty());
        let events = between(&starting, &stuck);
        assert!(events[0].text.contains("not encrypted yet"), "{events:?}");
    }
}
