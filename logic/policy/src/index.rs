//! Finds the selectors that may select a pod, without evaluating all of them.
//!
//! Most selectors require a particular label value. They are indexed by that value, and a pod is
//! looked up by each of its labels. Namespace selectors work the same way, and each index key
//! combines one namespace value with one pod value.

use std::collections::HashMap;

use crate::definition::{NamespaceSelector, PodSelector};
use crate::names::StableHash;
use crate::object::Labels;
use crate::selector::Selector;

/// To bound memory use, selectors with more values than this are indexed as if they required no
/// value.
const MAX_VALUES: usize = 16;

/// Selector numbers, keyed by the hash of the required values. Hash collisions only cost time,
/// since the caller evaluates the selectors anyway.
#[derive(Debug, Default)]
pub struct Index(HashMap<u64, Vec<u64>>);

impl Index {
    pub fn insert(&mut self, selector: &PodSelector, number: u64) {
        for key in keys(selector) {
            self.0.entry(key).or_default().push(number);
        }
    }

    pub fn remove(&mut self, selector: &PodSelector, number: u64) {
        for key in keys(selector) {
            if let Some(numbers) = self.0.get_mut(&key) {
                numbers.retain(|found| *found != number);
                if numbers.is_empty() {
                    self.0.remove(&key);
                }
            }
        }
    }

    /// The numbers of the selectors that may select pods with these labels. `namespace_labels` is
    /// `None` while the namespace is unknown.
    pub fn candidates(
        &self,
        namespace: &str,
        namespace_labels: Option<&Labels>,
        labels: &Labels,
    ) -> Vec<u64> {
        let mut namespace_keys = vec![ANY, name_hash(namespace)];
        let namespace_labels = namespace_labels.into_iter().flatten();
        namespace_keys.extend(namespace_labels.map(|(key, value)| label_hash(key, value)));
        let mut pod_keys = vec![ANY];
        pod_keys.extend(labels.iter().map(|(key, value)| label_hash(key, value)));

        let mut found = Vec::new();
        for namespace in &namespace_keys {
            for pod in &pod_keys {
                if let Some(numbers) = self.0.get(&combine(*namespace, *pod)) {
                    found.extend(numbers);
                }
            }
        }
        found
    }
}

/// Stands for selectors that require no value.
const ANY: u64 = 0;

/// The keys under which a selector is stored: each value that it requires of the namespace,
/// combined with each that it requires of the pod.
fn keys(selector: &PodSelector) -> Vec<u64> {
    let namespaces = match &selector.namespaces {
        NamespaceSelector::All => vec![ANY],
        NamespaceSelector::Named(name) => vec![name_hash(name)],
        NamespaceSelector::Matching(selector) => required_labels(selector),
    };
    let pods = required_labels(&selector.pods);
    let keys = namespaces
        .iter()
        .flat_map(|namespace| pods.iter().map(|pod| combine(*namespace, *pod)));
    keys.collect()
}

/// Hashes of the labels that the selector requires (any one of them), or just [`ANY`].
fn required_labels(selector: &Selector) -> Vec<u64> {
    match selector.required_values() {
        Some((key, values)) if values.len() <= MAX_VALUES => {
            let hashes = values.iter().map(|value| label_hash(key, value));
            hashes.collect()
        }
        _ => vec![ANY],
    }
}

fn name_hash(namespace: &str) -> u64 {
    hash("name", "", namespace)
}

fn label_hash(key: &str, value: &str) -> u64 {
    hash("label", key, value)
}

fn hash(kind: &str, key: &str, value: &str) -> u64 {
    let mut hash = StableHash::new(kind);
    hash.add(key);
    hash.add(value);
    hash.finish()
}

/// Combines a namespace hash and a pod hash into one key. Without the rotation, equal hashes would
/// cancel out.
fn combine(namespace: u64, pod: u64) -> u64 {
    namespace.rotate_left(32) ^ pod
}
