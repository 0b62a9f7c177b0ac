//! Finds `nodes_file` entries that would keep a node from working.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use base::IpFamily;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::view::{Conflict, InvalidNode, UniqueValue, View};
use node_api::{Node, Problem};

use super::entries::{EXAMPLE, invalid_key};

/// A pod CIDR needs addresses for the network, the gateway and a pod.
const MIN_HOST_BITS: u8 = 2;

/// Returns the first mistake as an error: a duplicate name, a conflict between nodes, an empty
/// list, a pod CIDR that is too small, or one that contains an underlay address.
pub(super) fn check(
    nodes: &[Arc<Node>],
    path: &Path,
    cluster_cidrs: &[IpNetwork],
) -> Result<(), Problem> {
    let wrong = |node: &str, key, cause: String| invalid_key(path, node, key, cause);
    let names = nodes.iter().map(|node| &node.name).sorted();
    if let Some((name, _)) = names.tuple_windows().find(|(one, next)| one == next) {
        return Err(wrong(name, "name", "it occurs twice".into())
            .with_remedy("give each node its own name"));
    }
    let view = View::new(nodes.iter().cloned(), cluster_cidrs);
    if let Some((name, conflict)) = view.conflicts().next() {
        return Err(wrong(name, key_of(conflict), conflict.to_string()));
    }
    let cidrs = view.nodes().flat_map(|node| {
        node.pod_cidrs
            .iter()
            .map(move |cidr| (cidr.network(), (cidr, &node.name)))
    });
    // Keyed by network address, so the only CIDR that can contain an address is the last one that
    // starts at or before it.
    let cidrs: BTreeMap<_, _> = cidrs.collect();
    for node in view.nodes() {
        for (key, is_empty) in [
            ("endpoints", node.endpoints.is_empty()),
            ("pod_cidrs", node.pod_cidrs.is_empty()),
        ] {
            if is_empty {
                return Err(wrong(&node.name, key, "the list is empty".into()).with_remedy(EXAMPLE));
            }
        }
        let bits = |cidr: &IpNetwork| IpFamily::of(cidr.ip()).bits();
        if let Some(cidr) = node
            .pod_cidrs
            .iter()
            .find(|cidr| cidr.prefix() + MIN_HOST_BITS > bits(cidr))
        {
            let cause = format!("{cidr} has no address to assign");
            return Err(wrong(&node.name, "pod_cidrs", cause)
                .with_remedy("write a larger range, usually a /24 or a /64"));
        }
        for ip in &node.endpoints {
            if let Some((_, (cidr, owner))) = cidrs.range(..=*ip).next_back()
                && cidr.contains(*ip)
            {
                let cause = format!(
                    "{cidr} contains {ip}, which is in \"endpoints\" of {}",
                    node.name
                );
                return Err(wrong(owner, "pod_cidrs", cause)
                    .with_remedy("choose a range that is not in use"));
            }
        }
    }
    Ok(())
}

/// The key of an entry that causes this conflict.
fn key_of(conflict: &Conflict) -> &'static str {
    match conflict {
        Conflict::Invalid(InvalidNode::Name | InvalidNode::VtepMac(_))
        | Conflict::Duplicate {
            value: UniqueValue::Name(_) | UniqueValue::VtepMac(_),
            ..
        } => "name",
        Conflict::Invalid(
            InvalidNode::Endpoint(_)
            | InvalidNode::EndpointInClusterCidr(_)
            | InvalidNode::SeveralEndpoints,
        )
        | Conflict::Duplicate {
            value: UniqueValue::Endpoint(_),
            ..
        } => "endpoints",
        Conflict::Duplicate {
            value: UniqueValue::TunnelKey(_),
            ..
        } => "wireguard_key",
        _ => "pod_cidrs",
    }
}
