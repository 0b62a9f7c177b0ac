//! Incremental update of the view, see [the module `view`](super).

use std::sync::Arc;

use ipnetwork::IpNetwork;
use itertools::EitherOrBoth::Both;
use itertools::Itertools;

use super::View;
use super::unique::tunnel_keys;
use super::validate::validate;
use crate::node_lists::changed_ranges;
use crate::{Node, overlap};

/// Up to this many nodes are added and removed one by one.
const MAX_CHANGES: usize = 16;

impl View {
    /// Returns the same as [`View::new`], computed from the previous view if few nodes changed and there are no conflicts.
    pub fn apply_changes(
        previous: Option<Self>,
        nodes: &[Arc<Node>],
        cluster_cidrs: &[IpNetwork],
    ) -> Self {
        previous
            .and_then(|previous| previous.updated(nodes, cluster_cidrs))
            .unwrap_or_else(|| Self::new(nodes.iter().cloned(), cluster_cidrs))
    }

    /// `None` if a full evaluation is necessary.
    fn updated(mut self, nodes: &[Arc<Node>], cluster_cidrs: &[IpNetwork]) -> Option<Self> {
        let (old, new) = changed_ranges(&self.nodes, nodes);
        let with_neighbours = &nodes[new.start.saturating_sub(1)..nodes.len().min(new.end + 1)];
        if !self.conflicts.is_empty() || !with_neighbours.is_sorted_by(|a, b| a.name < b.name) {
            return None;
        }
        let (mut replacement, mut removed, mut added) = (Vec::new(), Vec::new(), Vec::new());
        let pairs = self.nodes[old.clone()]
            .iter()
            .merge_join_by(&nodes[new], |a, b| a.name.cmp(&b.name));
        for pair in pairs {
            match pair {
                Both(old, new) if Arc::ptr_eq(old, new) || old == new => {
                    replacement.push(Arc::clone(new))
                }
                _ if removed.len().max(added.len()) == MAX_CHANGES => return None,
                pair => {
                    let (old, new) = pair.left_and_right();
                    removed.extend(old);
                    if let Some(new) = new {
                        let new = validate(Arc::clone(new), cluster_cidrs).ok()?;
                        added.push(Arc::clone(&new));
                        replacement.push(new);
                    }
                }
            }
        }
        let index = &mut self.index;
        removed.into_iter().for_each(|node| index.remove(node));
        for node in &added {
            if index.may_conflict(node) {
                return None;
            }
            index.insert(node);
        }
        self.nodes.splice(old, replacement);
        Some(self)
    }
}

/// Whether two nodes with different names have a value in common that must be unique.
pub(super) fn conflict(a: &Node, b: &Node) -> bool {
    let overlaps = |cidr| b.pod_cidrs.iter().any(|other| overlap(cidr, *other));
    (a.vtep_mac == b.vtep_mac
        || a.endpoints.iter().any(|ip| b.endpoints.contains(ip))
        || tunnel_keys(a).any(|key| tunnel_keys(b).any(|other| key == other))
        || a.pod_cidrs.iter().any(|cidr| overlaps(*cidr)))
        && a.name != b.name
}
