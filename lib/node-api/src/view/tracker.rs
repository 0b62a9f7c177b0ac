//! Protects existing peers from conflicting or invalid data of other nodes.
//!
//! The *view* holds the valid nodes, and its `conflicts` map each excluded node's name to the
//! reason. A node in its grace period appears in both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnetwork::IpNetwork;

use super::update::conflict;
use super::validate::InvalidNode;
use super::{Conflict, View};
use crate::Node;

/// Computes the view after each change of the membership.
///
/// A node keeps its addresses and CIDRs until its source removes it or it publishes others: a node
/// that claims them later is excluded. If an existing peer is excluded, because its new data are
/// invalid or in conflict, its previous data stay in use for the grace period.
#[derive(Debug)]
pub struct ViewTracker {
    cluster_cidrs: Vec<IpNetwork>,
    grace: Duration,
    view: Arc<View>,
    /// A copy of `view` for the next update to modify. The reconciler shares `view` itself.
    copy: Option<View>,
    /// The last valid data of excluded nodes, by name.
    retained: BTreeMap<String, RetainedNode>,
}

/// The last valid data of an excluded node.
#[derive(Debug)]
struct RetainedNode {
    node: Arc<Node>,
    /// The end of the grace period, until which the data are used.
    until: Instant,
}

impl ViewTracker {
    pub fn new(cluster_cidrs: Vec<IpNetwork>, grace: Duration) -> Self {
        Self {
            cluster_cidrs,
            grace,
            view: Arc::default(),
            copy: None,
            retained: BTreeMap::new(),
        }
    }

    /// Computes the view from `nodes` and from the nodes that the source `rejected`. The update is
    /// incremental only if `nodes` is sorted by name.
    pub fn update(
        &mut self,
        nodes: &[Arc<Node>],
        rejected: &BTreeMap<String, InvalidNode>,
        now: Instant,
    ) -> Arc<View> {
        let previous = Arc::clone(&self.view);
        self.prepare();
        let mut view = View::apply_changes(self.copy.take(), nodes, &self.cluster_cidrs);
        if !view.conflicts.is_empty() || !rejected.is_empty() {
            // `apply_changes` decides conflicts by name. Evaluate again, so that the existing peers
            // win.
            view = View::with_incumbents(nodes.iter().cloned(), &self.cluster_cidrs, &previous);
            for (name, reason) in rejected {
                view.conflicts
                    .insert(name.clone(), Conflict::from(reason.clone()));
            }
        }
        self.remember_excluded(&previous, &view, now);
        self.restore_retained(&mut view, now);
        self.view = Arc::new(view);
        Arc::clone(&self.view)
    }

    /// Copies the view for the next update in advance. Copying thousands of nodes would otherwise
    /// delay that update.
    pub fn prepare(&mut self) {
        if self.copy.is_none() {
            self.copy = Some(View::clone(&self.view));
        }
    }

    /// Starts the grace period of each node that `previous` had and `view` excludes, and forgets
    /// the nodes that are not excluded any more.
    fn remember_excluded(&mut self, previous: &View, view: &View, now: Instant) {
        self.retained
            .retain(|name, _| view.conflicts.contains_key(name));
        for name in view.conflicts.keys() {
            let Ok(index) = previous.nodes.binary_search_by(|node| node.name.cmp(name)) else {
                // There is no previous valid data to retain.
                continue;
            };
            self.retained
                .entry(name.clone())
                .or_insert_with(|| RetainedNode {
                    node: Arc::clone(&previous.nodes[index]),
                    until: now + self.grace,
                });
        }
    }

    /// Puts the last valid data of the nodes in their grace period into `view`, unless they
    /// conflict with a node there.
    fn restore_retained(&self, view: &mut View, now: Instant) {
        for RetainedNode { node, until } in self.retained.values() {
            if *until <= now {
                continue;
            }
            let Err(position) = view
                .nodes
                .binary_search_by(|other| other.name.cmp(&node.name))
            else {
                // The view has a valid node with this name.
                continue;
            };
            if !view.nodes.iter().any(|other| conflict(node, other)) {
                // The view's index need not be updated: it is not used while the view has
                // conflicts, and this node has one.
                view.nodes.insert(position, Arc::clone(node));
            }
        }
    }

    /// When the grace period of an excluded node ends, so that [`ViewTracker::update`] must be
    /// called again.
    pub fn next_expiry(&self, now: Instant) -> Option<Instant> {
        let deadlines = self.retained.values().map(|retained| retained.until);
        deadlines.filter(|until| *until > now).min()
    }
}

#[cfg(test)]
mod tests;
