//! The results of the probes, for other features and for the peers in the status.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use ipnetwork::IpNetwork;
use node_api::config::Config;
use node_api::status::{Peer, PeerPath, PeerState, Status};

use super::inherited::StoredFindings;
use super::lost_ipv6;
use super::probe::ProbeTable;
use crate::core::{State, publish};
use crate::membership::OwnNode;
use crate::overlay::OverlayReport;
use crate::overlay::underlay::ProbeFindings;

/// The names of peers that need encryption, and whose paths lose all probes, or lose packets of the minimum MTU.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TroubledPeers(pub BTreeSet<String>);

/// Publishes the previous daemon's findings, so that the first pass of the overlay keeps its paths.
pub(super) fn inherit_findings(config: &Config, state: &State, stored: &StoredFindings) {
    state.output::<ProbeTable>().send_modify(|probes| {
        probes.inherited_fallbacks = stored.inherited_fallbacks();
        probes.inherited_filtered = stored.inherited_filtered(config);
        publish(&state.output(), findings_of(probes));
    });
}

/// Publishes the probe results for the membership source, the relays and the overlay whenever the
/// probe table changes.
pub(super) async fn publish_results(state: State, mut stored: StoredFindings) -> Infallible {
    let mut probes = state.watch::<ProbeTable>();
    let own = state.shared::<OwnNode>();
    let findings = state.output();
    let troubled = state.output();
    // The loop ends when the state, which owns the table, is dropped.
    while probes.changed().await.is_ok() {
        let probes = probes.borrow_and_update();
        publish(&own.reachable, probes.reachable());
        publish(&own.confirmed, probes.confirmed());
        publish(&troubled, TroubledPeers(probes.troubled()));
        // Store the findings before publishing them. A new fallback can make the daemon reload in
        // order to start WireGuard, and the next daemon must inherit that fallback.
        stored.fallbacks.store(probes.fallbacks());
        stored.filtered.store(probes.filtered());
        publish(&findings, findings_of(&probes));
    }
    std::future::pending().await
}

fn findings_of(probes: &ProbeTable) -> Arc<ProbeFindings> {
    Arc::new(ProbeFindings {
        filtered: probes.filtered(),
        unreachable: probes.unreachable_endpoints().clone(),
        inherited_fallbacks: probes.inherited_fallbacks.clone(),
        path_mtus: probes.path_mtus(),
        ..ProbeFindings::default()
    })
}

/// Adds probe results to the peers that the overlay put in the status.
pub(super) fn add_results(state: &State, status: &mut Status) {
    let programmed = Arc::clone(&state.watch::<OverlayReport>().borrow().peers);
    let probes = state.watch::<ProbeTable>();
    let probes = probes.borrow();
    let now = Instant::now();
    for (name, peer) in &mut status.peers {
        peer.unreachable_endpoint = programmed
            .get(name.as_str())
            .and_then(|paths| paths.other_endpoint)
            .filter(|ip| probes.unreachable_endpoints().contains(ip));
        // The peer's VXLAN device has the network address of each of its pod CIDRs.
        let addresses = || peer.pod_cidrs.iter().map(IpNetwork::network);
        let received = |address: Option<IpAddr>| probes.received_from(name, address?, now);
        peer.received_ipv4 = received(addresses().find(IpAddr::is_ipv4));
        peer.received_ipv6 = received(addresses().find(IpAddr::is_ipv6));
        add_probe(&probes, name, peer, now);
        if peer.state == PeerState::Established
            && let Some(loss) = probes.ipv6_loss(name, now)
            && let Some(paths) = programmed.get(name.as_str())
        {
            peer.ipv6_problem = lost_ipv6::problem(&probes, name, paths, loss);
            peer.has_had_ipv6 = probes.get(name).map(|probe| probe.has_had_ipv6);
        }
    }
    let warning = lost_ipv6::warning(status);
    status.warnings.extend(warning);
}

/// Adds the results of the probes to the status of a peer. A peer that is `probing` becomes
/// established or unreachable when there is a result.
fn add_probe(probes: &ProbeTable, name: &str, peer: &mut Peer, now: Instant) {
    let Some(probe) = probes.get(name) else {
        return;
    };
    peer.mtu = probe.mtu();
    peer.rtt_us = probe
        .rtt
        .map(|rtt| rtt.as_micros().try_into().unwrap_or(u64::MAX));
    peer.loss_percent = Some(probe.loss_percent());
    peer.next_probe_s = Some(probe.due_in(now).as_secs());
    if peer.state != PeerState::Probing {
        return;
    }
    if probe.is_reachable() {
        peer.state = PeerState::Established;
        peer.reason = probe.lost_size().map(|size| {
            format!("packets of {size} bytes, which pods send, are lost, but small ones arrive")
        });
    } else if !probe.is_new() {
        peer.state = PeerState::Unreachable;
        peer.reason = Some(unreachable_reason(probes, name, peer.path, now));
    }
}

/// What the operator should check if a peer does not reply on this path.
fn unreachable_reason(probes: &ProbeTable, name: &str, path: PeerPath, now: Instant) -> String {
    let port = match path {
        PeerPath::Wireguard => probes.wireguard_port,
        _ => probes.vxlan_port,
    };
    match path {
        PeerPath::Direct => format!(
            "no reply to probes on the direct path: check that {name} and its daemon are running"
        ),
        PeerPath::Native => format!(
            "no reply to probes through the routers of the underlay: check that they have routes to the subnets of {name} and of this node"
        ),
        _ if probes.receives_from(name, now) => format!(
            "no reply to probes through the overlay, but probes of {name} arrive: packets from this node to UDP port {port} of {name} are lost"
        ),
        // The peer may be off. `heddle doctor` finds out whether a port is the cause.
        _ => "no reply to probes through the overlay".to_owned(),
    }
}
