//! Passes the node list and this node's pod CIDRs to the policy thread.

use std::convert::Infallible;
use std::future::pending;

use node_api::{Node, overlay_addresses};
use tokio::sync::watch;

use super::enforcer::Enforcer;
use super::input::PolicyInput;
use crate::membership::Membership;
use crate::overlay::OverlayReport;

pub(super) async fn run(
    enforcer: Enforcer,
    mut membership: watch::Receiver<Membership>,
    mut report: watch::Receiver<OverlayReport>,
) -> Infallible {
    membership.mark_changed();
    report.mark_changed();
    loop {
        tokio::select! {
            // The first transaction waits for the CIDRs, so the nodes must precede them.
            biased;
            Ok(()) = membership.changed() => {
                let membership = membership.borrow_and_update();
                enforcer.send(PolicyInput::Nodes(membership.nodes.iter().map(|node| policy_node(node)).collect()));
                if let Some(nodes) = &membership.labeled_nodes {
                    enforcer.send(PolicyInput::LabeledNodes(nodes.clone()));
                }
            }
            Ok(()) = report.changed() => {
                let cidrs = report.borrow_and_update().programmed_cidrs.clone();
                enforcer.send(PolicyInput::PodCidrs(cidrs.unwrap_or_default()));
            }
            else => match pending::<Infallible>().await {},
        }
    }
}

/// A node sends to remote pods from its VXLAN or bridge address, which are the first two addresses
/// of its pod CIDR.
fn policy_node(node: &Node) -> policy::Node {
    let cidrs = node.pod_cidrs.iter();
    policy::Node {
        addresses: node.endpoints.clone(),
        overlay_addresses: cidrs.copied().flat_map(overlay_addresses).collect(),
    }
}
