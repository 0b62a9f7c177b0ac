//! Detects that the settings that determine the node CIDRs were edited after the node joined.
//!
//! The state records only this node's slot, but the stored peer records have both slot and CIDRs,
//! so we check the settings against those.

use ipnetwork::IpNetwork;
use node_api::config::Config;
use node_api::{Node, Problem, contains};

/// Returns a CIDR that `node` publishes but that does not match its slot.
pub(super) fn ungranted_cidr(node: &Node, slot: Option<u32>, config: &Config) -> Option<IpNetwork> {
    let slot = slot.filter(|slot| *slot < config.slots());
    let granted = slot.map_or_else(Vec::new, |slot| config.cidrs_of_slot(slot));
    node.pod_cidrs
        .iter()
        .find(|cidr| !granted.contains(cidr))
        .copied()
}

/// Returns a problem naming the edited setting, if every peer's CIDRs and slot contradict it.
pub(super) fn contradiction<'a>(
    peers: impl Iterator<Item = (&'a Node, Option<u32>)>,
    config: &Config,
) -> Option<Problem> {
    let mut example = None;
    for (node, slot) in peers.filter(|(node, slot)| slot.is_some() && !node.pod_cidrs.is_empty()) {
        example = Some((&node.name, ungranted_cidr(node, slot, config)?));
    }
    let (name, cidr) = example?;
    let mut ranges = config.cluster_cidrs.iter();
    let has_other_size =
        ranges.any(|range| contains(*range, cidr) && !config.is_node_cidr(cidr, *range));
    let (key, value) = match cidr {
        IpNetwork::V4(_) if has_other_size => ("node_prefix_v4", config.node_prefix_v4.to_string()),
        IpNetwork::V6(_) if has_other_size => ("node_prefix_v6", config.node_prefix_v6.to_string()),
        _ => (
            "cluster_cidrs",
            itertools::join(&config.cluster_cidrs, ", "),
        ),
    };
    let cause = format!("{value} is not the value of the cluster, in which {name} has {cidr}");
    Some(
        Problem::new(format!("{key:?}"), cause)
            .with_remedy("restore it and restart the daemon, or run `heddle join TOKEN`"),
    )
}
