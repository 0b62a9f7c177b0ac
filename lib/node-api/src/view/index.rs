//! Indexes the unique values of a view's nodes, so that a changed node need not be compared with
//! every other node.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::unique::unique_values;
use crate::{Node, overlap};

/// The values in use by a view's nodes. Both lists are sorted, and are kept compact because every
/// change copies them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    /// A hash of each unique value. A collision only causes a full evaluation.
    hashes: Vec<u32>,
    /// The pod CIDRs, which have no host bits and do not overlap.
    cidrs: Vec<IpNetwork>,
}

impl Index {
    pub fn new(nodes: &[Arc<Node>]) -> Self {
        let mut index = Self {
            hashes: nodes.iter().flat_map(|node| hashes(node)).collect(),
            cidrs: nodes
                .iter()
                .flat_map(|node| &node.pod_cidrs)
                .copied()
                .collect(),
        };
        index.hashes.sort_unstable();
        index.cidrs.sort_unstable();
        index
    }

    /// Whether the node may share a value with an indexed node. False positives are possible.
    pub fn may_conflict(&self, node: &Node) -> bool {
        let overlaps = |cidr: &IpNetwork| {
            // The CIDRs in the index are disjoint, so only the two around the position of this one
            // need a test.
            let next = self.cidrs.partition_point(|other| other < cidr);
            let mut neighbours = self.cidrs[next.saturating_sub(1)..].iter().take(2);
            neighbours.any(|other| overlap(*cidr, *other))
        };
        hashes(node).any(|hash| self.hashes.binary_search(&hash).is_ok())
            || node.pod_cidrs.iter().any(overlaps)
    }

    pub fn insert(&mut self, node: &Node) {
        for hash in hashes(node) {
            insert_sorted(&mut self.hashes, hash);
        }
        for cidr in &node.pod_cidrs {
            insert_sorted(&mut self.cidrs, *cidr);
        }
    }

    pub fn remove(&mut self, node: &Node) {
        for hash in hashes(node) {
            remove_sorted(&mut self.hashes, &hash);
        }
        for cidr in &node.pod_cidrs {
            remove_sorted(&mut self.cidrs, cidr);
        }
    }
}

/// The hashes of a node's unique values, truncated to 32 bits.
fn hashes(node: &Node) -> impl Iterator<Item = u32> {
    unique_values(node)
        .map(|value| BuildHasherDefault::<DefaultHasher>::new().hash_one(value) as u32)
}

fn insert_sorted<T: Ord>(list: &mut Vec<T>, value: T) {
    list.insert(list.partition_point(|other| *other < value), value);
}

fn remove_sorted<T: Ord>(list: &mut Vec<T>, value: &T) {
    if let Ok(position) = list.binary_search(value) {
        list.remove(position);
    }
}
