//! Incremental evaluation after few changes, see [the module `view`](node_api::view).

use std::sync::Arc;

use gossip::PublicKey;
use node_api::Node;
use node_api::config::Config;

use super::{Evaluation, NodeData, NodeSet, different_settings};

/// Up to this many changed Nodes are compared with all others one by one.
const MAX_CHANGES: usize = 16;

impl NodeSet {
    /// Returns the same as [`NodeSet::evaluate`], computed from the previous result and the names
    /// of the changed Nodes.
    pub fn apply_changes(
        &self,
        previous: Option<Evaluation>,
        changed: &[String],
        config: &Config,
    ) -> Evaluation {
        previous
            .and_then(|previous| self.updated(previous, changed, config))
            .unwrap_or_else(|| self.evaluate(config))
    }

    /// Applies the changes one by one. Returns `None` if a full evaluation is needed: when there
    /// are many changes or a conflict, when there are notes or rejections (which only a full
    /// evaluation maintains), when this node changed, since its site determines every peer's
    /// address, or when the change may concern hidden Nodes.
    fn updated(
        &self,
        mut evaluation: Evaluation,
        changed: &[String],
        config: &Config,
    ) -> Option<Evaluation> {
        if !evaluation.notes.is_empty()
            || !evaluation.rejected.is_empty()
            || changed.len() > MAX_CHANGES
            || changed.contains(&config.node_name)
        {
            return None;
        }
        let mut entries = changed.iter().filter_map(|name| self.0.get(name));
        let may_hide =
            |entry: &NodeData| entry.is_control_plane || evaluation.nat.hides(entry, config);
        if evaluation.nat.depends_on(changed) || entries.any(may_hide) {
            return None;
        }
        for name in changed {
            let entry = self.0.get(name);
            if entry.is_some_and(|entry| entry.is_gone) {
                evaluation.gone.insert(name.clone());
            } else {
                evaluation.gone.remove(name);
            }
            if let Some(entry) = entry
                && self.needs_full_evaluation(entry, &evaluation, config)
            {
                return None;
            }
            evaluation.set_key(name, entry.and_then(|entry| entry.key));
            evaluation.set_node(name, entry.map(|entry| self.as_dialed(entry, config)));
        }
        Some(evaluation)
    }

    /// Whether a changed Node is rejected, causes a note, or has a conflict that changes the
    /// result.
    fn needs_full_evaluation(
        &self,
        entry: &NodeData,
        evaluation: &Evaluation,
        config: &Config,
    ) -> bool {
        let conflicts =
            |other: &NodeData| other.node.name != entry.node.name && entry.conflicts_with(other);
        // A conflict changes the result only if one of the Nodes is gone.
        let has_conflict = if entry.is_gone {
            self.0.values().any(conflicts)
        } else {
            evaluation
                .gone
                .iter()
                .filter_map(|name| self.0.get(name))
                .any(conflicts)
        };
        entry.invalid.is_some() || has_conflict || different_settings(entry, config).is_some()
    }
}

impl Evaluation {
    fn set_key(&mut self, name: &str, key: Option<PublicKey>) {
        if self.keys.get(name) == key.as_ref() {
            return;
        }
        // Copies all keys, because the last membership shares them. Keys change rarely.
        let keys = Arc::make_mut(&mut self.keys);
        match key {
            Some(key) => keys.insert(name.to_owned(), key),
            None => keys.remove(name),
        };
    }

    /// Adds, replaces or removes a peer, and keeps the list sorted.
    fn set_node(&mut self, name: &str, node: Option<Arc<Node>>) {
        let position = self
            .nodes
            .binary_search_by(|node| node.name.as_str().cmp(name));
        match (position, node) {
            (Ok(index), Some(node)) => self.nodes[index] = node,
            (Err(index), Some(node)) => self.nodes.insert(index, node),
            (Ok(index), None) => {
                self.nodes.remove(index);
            }
            (Err(_), None) => {}
        }
    }
}
