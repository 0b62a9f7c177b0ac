//! Combines other features' outputs into the reconciler's input, and reports this node's addresses
//! to the membership source.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_util::ticks;
use node_api::Node;
use node_api::config::{Config, MembershipKind};
use node_api::names::vtep_mac;
use node_api::view::ViewTracker;
use tracing::debug;

use super::detours::Detours;
use super::underlay::ProbeFindings;
use super::wireguard::devices::OwnKey;
use super::worker::Inbox;
use super::{OverlayReport, ReconcilerInput};
use crate::core::{State, publish};
use crate::membership::{Membership, OwnNode};

/// Sends the reconciler a new input whenever one of its sources changes. The first input has no
/// view: the membership source needs the addresses that the first pass reads.
pub(super) async fn run(config: Config, state: State, reconciler: Inbox) -> Infallible {
    let mut membership = state.watch::<Membership>();
    let mut tunnel_key = state.watch::<Option<OwnKey>>();
    let mut findings = state.watch::<Arc<ProbeFindings>>();
    let mut detours = state.watch::<Arc<Detours>>();
    let mut report = state.watch::<OverlayReport>();
    let own = state.shared::<OwnNode>();
    let grace = Duration::from_secs(config.grace_seconds);
    let mut views = ViewTracker::new(config.cluster_cidrs.clone(), grace);
    let vtep_mac = vtep_mac(&config.node_name);
    let mut view_expiry = None;
    let mut revision = 0;
    loop {
        tokio::select! {
            Ok(()) = membership.changed() => {}
            Ok(()) = tunnel_key.changed() => {}
            Ok(()) = findings.changed() => {}
            Ok(()) = detours.changed() => {}
            () = ticks::until(view_expiry) => {}
            Ok(()) = report.changed() => {
                let report = report.borrow_and_update();
                publish_endpoints(&config, &report, &membership.borrow(), &own);
                publish(&own.address_test, report.address_test.clone());
                drop(report);
                // A report means that a pass just finished, so use the idle time to copy the view
                // for the next change.
                views.prepare();
                continue;
            }
        }
        let membership = membership.borrow_and_update();
        debug!(
            revision,
            nodes = membership.nodes.len(),
            "the cluster's membership has changed"
        );
        let now = Instant::now();
        let view = if membership.is_known {
            Some(views.update(&membership.nodes, &membership.rejected, now))
        } else {
            None
        };
        view_expiry = views.next_expiry(now).map(Into::into);
        reconciler.send(ReconcilerInput {
            revision,
            own: Node {
                name: config.node_name.clone(),
                // The reconciler reads the endpoints from the kernel, and gets the keys below.
                endpoints: Vec::new(),
                vtep_mac,
                pod_cidrs: membership.own_cidrs.clone(),
                tunnel_keys: None,
                is_trusting: false,
            },
            known_addresses: membership.known_addresses.clone(),
            view,
            is_complete: membership.is_settled,
            absent_nodes: membership.absent_nodes.clone(),
            answered: membership.answered.clone(),
            findings: Arc::new(ProbeFindings {
                // NAT router addresses come from the membership source, not from the probes.
                translated: membership.translated.clone(),
                behind_nat: Arc::clone(&membership.behind_nat),
                ..ProbeFindings::clone(&findings.borrow_and_update())
            }),
            transit: membership.transit.clone(),
            detours: Arc::clone(&detours.borrow_and_update()),
            tunnel_key: tunnel_key.borrow_and_update().clone(),
        });
        revision += 1;
    }
}

/// Reports this node's underlay addresses, and whether it is trusting, to the membership source.
/// The previous values stay published while there is no uplink, and until a pass has taken the
/// source's current `known_addresses` into account.
fn publish_endpoints(
    config: &Config,
    report: &OverlayReport,
    membership: &Membership,
    own: &OwnNode,
) {
    // On Kubernetes, the Node object's addresses select the uplink, so a choice made before we have
    // seen the Node may be wrong.
    let awaits_node = config.membership == MembershipKind::Kubernetes && !membership.is_known;
    if let Some(underlay) = &report.underlay
        && !awaits_node
        && report.known_addresses == membership.known_addresses
    {
        // Publish the flags first, so that the source never combines the new addresses with
        // outdated ones.
        let tunnels = report.tunnels.as_ref();
        let uses_relays = tunnels.is_some_and(|it| it.has_ipv6 && it.transit.is_some());
        publish(&own.uses_relays, uses_relays);
        publish(&own.is_trusting, underlay.trust.is_trusting());
        publish(&own.endpoints, underlay.endpoints.clone());
    }
}
