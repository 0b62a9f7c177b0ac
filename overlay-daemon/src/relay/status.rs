//! Which peers are relayed, and why.

use std::collections::BTreeMap;

use gossip::NodeId;
use node_api::Severity;
use node_api::status::{About, PeerState, Relay, RelayCause, Status, Warning};

use crate::core::State;
use crate::overlay::OverlayReport;

/// Why the probes have chosen a relay.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RelayCauses {
    pub(super) by_peer: BTreeMap<NodeId, RelayCause>,
    /// The UDP port of WireGuard, for messages.
    pub(super) port: u16,
}

/// Adds to each peer in the status whether it is hidden, and which relay carries its packets and
/// why.
pub(super) fn fill(state: &State, status: &mut Status) {
    let report = state.watch::<OverlayReport>();
    let causes = state.watch::<RelayCauses>();
    let report = report.borrow();
    let causes = causes.borrow();
    let Some(tunnels) = &report.tunnels else {
        return;
    };
    let Some(transit) = &tunnels.transit else {
        return;
    };
    for (name, peer) in &mut status.peers {
        let Some(node) = transit.peers.get(name) else {
            continue;
        };
        let Some(paths) = report.peers.get(name.as_str()) else {
            continue;
        };
        let cause = if !transit.share_family(transit.own.id, node.id) {
            RelayCause::Families
        } else {
            causes.by_peer.get(&node.id).copied().unwrap_or_default()
        };
        let relay = paths.relay.and_then(|relay| transit.relays.get(&relay));
        let dialed = if node.is_hidden { "this node" } else { name };
        peer.is_hidden |= node.is_hidden;
        peer.relay = relay.map(|relay| Relay {
            node: relay.clone(),
            cause,
            reason: reason(cause, causes.port, dialed),
        });
        if peer.state == PeerState::Unreachable && (relay.is_some() || node.is_hidden) {
            let path = relay.map_or("the overlay".into(), |relay| format!("the relay {relay}"));
            peer.reason = Some(format!("no reply to probes through {path}"));
        }
    }
}

/// The explanation of a cause for the operator. `dialed` names the node that receives the first
/// packet on the WireGuard `port`.
fn reason(cause: RelayCause, port: u16, dialed: &str) -> String {
    match cause {
        RelayCause::Untested => "the direct path is being tested".into(),
        RelayCause::Nat => {
            "both nodes are behind NAT, and their routers have let no direct packet pass".into()
        }
        RelayCause::RandomNat => {
            "both nodes are behind NAT, and a router chooses another port for each destination"
                .into()
        }
        RelayCause::Blocked => {
            format!("direct packets to or from UDP port {port} of {dialed} are lost")
        }
        RelayCause::Families => "one node has only IPv4, and the other only IPv6".into(),
        RelayCause::SmallMtu => "the direct path has a smaller MTU, and loses large packets".into(),
    }
}

/// A warning if the cluster has a hidden node, but the tunnels of this node have no IPv6: hidden
/// nodes are reached at transit addresses, which are IPv6.
pub(super) fn missing_ipv6(state: &State) -> Option<Warning> {
    let report = state.watch::<OverlayReport>();
    let report = report.borrow();
    let tunnels = report.tunnels.as_ref()?;
    if tunnels.has_ipv6 {
        return None;
    }
    let transit = tunnels.transit.as_ref()?;
    let has_hidden_node =
        transit.own.is_hidden || transit.peers.values().any(|node| node.is_hidden);
    if !has_hidden_node {
        return None;
    }
    Some(Warning::new(
        About::ADDRESSES,
        Severity::Error,
        "nodes behind NAT need IPv6 inside the tunnels, which this node lacks",
        "sysctl -w net.ipv6.conf.all.disable_ipv6=0, and use an underlay with an MTU of 1360 or more",
    ))
}
