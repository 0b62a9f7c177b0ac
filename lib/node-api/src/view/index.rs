//! The unique values of all nodes of a view, so that a changed node need not be compared with each of the others.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::unique::unique_values;
use crate::{Node, overlap};

/// Both lists are sorted. They are compact, because each change copies them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    hashes: Vec<u32>,
    /// They have no host bits, and do not overlap.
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

    /// False if the node has no value in common with those in the index.
    pub fn may_conflict(&self, node: &Node) -> bool {
        let overlaps = |cidr: &IpNetwork| {
            let next = self.cidrs.partition_point(|other| other < cidr);
            let mut neighbours = self.cidrs[next.saturating_sub(1)..].iter().take(2);
            neighbours.any(|other| overlap(*cidr, *other))
        };
        hashes(node).any(|hash| self.hashes.binary_search(&hash).is_ok())
            || node.pod_cidrs.iter().any(overlaps)
    }

    pub fn insert(&mut self, node: &Node) {
        hashes(node).for_each(|hash| insert(&mut self.hashes, hash));
        node.pod_cidrs
            .iter()
            .for_each(|cidr| insert(&mut self.cidrs, *cidr));
    }

    pub fn remove(&mut self, node: &Node) {
        hashes(node).for_each(|hash| remove(&mut self.hashes, &hash));
        node.pod_cidrs
            .iter()
            .for_each(|cidr| remove(&mut self.cidrs, cidr));
    }
}

fn hashes(node: &Node) -> impl Iterator<Item = u32> {
    unique_values(node)
        .map(|value| BuildHasherDefault::<DefaultHasher>::new().hash_one(value) as u32)
}

fn insert<T: Ord>(list: &mut Vec<T>, value: T) {
    list.insert(list.partition_point(|other| *other < value), value);
}

fn remove<T: Ord>(list: &mut Vec<T>, value: &T) {
    if let Ok(position) = list.binary_search(value) {
        list.remove(position);
    }
}
