//! Incremental evaluation after few changes, see [the module `view`](node_api::view).

use std::sync::Arc;

use itertools::Either;
use node_api::config::Config;

use super::{Evaluation, NodeSet, different_settings};

/// Up to this many changed Nodes are compared with all others one by one.
const MAX_CHANGES: usize = 16;

impl NodeSet {
    /// Returns the same as [`NodeSet::evaluate`], computed from the previous result and the names of the changed Nodes.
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

    /// `None` if a full evaluation is necessary, because Nodes conflict or there are notes.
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
        for name in changed {
            let index = evaluation
                .nodes
                .binary_search_by(|node| node.name.cmp(name));
            let entry = self.0.get(name);
            match entry.is_some_and(|entry| entry.is_gone) {
                true => evaluation.gone.insert(name.clone()),
                false => evaluation.gone.remove(name),
            };
            if let Some(entry) = entry {
                // A conflict changes the result only if one of the Nodes is gone.
                let others = match entry.is_gone {
                    true => Either::Left(self.0.values()),
                    false => {
                        Either::Right(evaluation.gone.iter().filter_map(|name| self.0.get(name)))
                    }
                };
                let mut others = others.filter(|other| other.node.name != *name);
                if entry.invalid.is_some()
                    || others.any(|other| entry.conflicts_with(other))
                    || different_settings(entry, config).is_some()
                {
                    return None;
                }
            }
            let key = entry.and_then(|entry| entry.key);
            if evaluation.keys.get(name) != key.as_ref() {
                // Copies all keys, because the last membership shares them. They change rarely.
                let keys = Arc::make_mut(&mut evaluation.keys);
                match key {
                    Some(key) => drop(keys.insert(name.clone(), key)),
                    None => drop(keys.remove(name)),
                }
            }
            match (index, entry.map(|entry| self.as_dialed(entry, config))) {
                (Ok(index), Some(node)) => evaluation.nodes[index] = node,
                (Err(index), Some(node)) => evaluation.nodes.insert(index, node),
                (Ok(index), None) => drop(evaluation.nodes.remove(index)),
                (Err(_), None) => {}
            }
        }
        Some(evaluation)
    }
}
