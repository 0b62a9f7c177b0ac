//! Incremental update of the view, see [the module `view`](super).
//!
//! The view's `index` holds the node values that must be unique, such as names, addresses and
//! CIDRs. A view with excluded nodes (`conflicts`) is always evaluated in full, because any change
//! may resolve a conflict.

use std::sync::Arc;

use ipnetwork::IpNetwork;
use itertools::EitherOrBoth::Both;
use itertools::Itertools;

use super::View;
use super::unique::tunnel_keys;
use super::validate::validate;
use crate::node_lists::changed_ranges;
use crate::{Node, overlap};

/// With more changed nodes than this, the view is evaluated in full.
const MAX_CHANGES: usize = 16;

impl View {
    /// Returns the same as [`View::new`], computed from the previous view if few nodes changed and
    /// there are no conflicts.
    pub fn apply_changes(
        previous: Option<Self>,
        nodes: &[Arc<Node>],
        cluster_cidrs: &[IpNetwork],
    ) -> Self {
        previous
            .and_then(|previous| previous.updated(nodes, cluster_cidrs))
            .unwrap_or_else(|| Self::new(nodes.iter().cloned(), cluster_cidrs))
    }

    /// The view for `nodes`, made by replacing only the nodes that differ. `None` if a full
    /// evaluation is necessary: there are many changes, an invalid node or a possible conflict, or
    /// `nodes` is not sorted.
    fn updated(mut self, nodes: &[Arc<Node>], cluster_cidrs: &[IpNetwork]) -> Option<Self> {
        let (old, new) = changed_ranges(&self.nodes, nodes);
        // The unchanged parts are sorted, so it is enough to test the changed part with one more
        // node on each side.
        let with_neighbours = &nodes[new.start.saturating_sub(1)..nodes.len().min(new.end + 1)];
        if !self.conflicts.is_empty() || !with_neighbours.is_sorted_by(|a, b| a.name < b.name) {
            return None;
        }
        // The nodes that take the place of the range `old`.
        let mut replacement = Vec::new();
        let mut removed = Vec::new();
        let mut added = Vec::new();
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
                    if let Some(old) = old {
                        removed.push(old);
                    }
                    if let Some(new) = new {
                        // The full evaluation records why a node is invalid.
                        let new = validate(Arc::clone(new), cluster_cidrs).ok()?;
                        added.push(Arc::clone(&new));
                        replacement.push(new);
                    }
                }
            }
        }
        let index = &mut self.index;
        for node in removed {
            index.remove(node);
        }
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
    if a.name == b.name {
        return false;
    }
    let overlaps = |cidr| b.pod_cidrs.iter().any(|other| overlap(cidr, *other));
    a.vtep_mac == b.vtep_mac
        || a.endpoints.iter().any(|ip| b.endpoints.contains(ip))
        || tunnel_keys(a).any(|key| tunnel_keys(b).any(|other| key == other))
        || a.pod_cidrs.iter().any(|cidr| overlaps(*cidr))
}
