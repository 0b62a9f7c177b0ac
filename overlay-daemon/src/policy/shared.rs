//! Interns the namespaces, labels, ports and node names that many pods have in common. This saves more than half of the memory for a pod.

use std::collections::HashSet;
use std::hash::Hash;
use std::sync::Arc;

use policy::{Labels, NamedPort, Pod};

/// The parts of the stored pods.
#[derive(Debug, Default)]
pub(super) struct SharedParts {
    namespaces: Shared<str>,
    labels: Shared<Labels>,
    ports: Shared<[NamedPort]>,
    nodes: Shared<str>,
}

impl SharedParts {
    /// Replaces the parts of a new pod by equal ones of other pods.
    pub fn share(&mut self, pod: &mut Pod) {
        self.namespaces.share(&mut pod.namespace);
        self.labels.share(&mut pod.labels);
        self.ports.share(&mut pod.ports);
    }

    pub fn share_node(&mut self, name: &mut Arc<str>) {
        self.nodes.share(name);
    }
}

#[derive(Debug)]
struct Shared<T: ?Sized>(HashSet<Arc<T>>);

impl<T: ?Sized> Default for Shared<T> {
    fn default() -> Self {
        Self(HashSet::new())
    }
}

impl<T: Eq + Hash + ?Sized> Shared<T> {
    fn share(&mut self, value: &mut Arc<T>) {
        if let Some(stored) = self.0.get(value) {
            value.clone_from(stored);
            return;
        }
        if self.0.len() == self.0.capacity() {
            self.0.retain(|stored| Arc::strong_count(stored) > 1);
            // Doubling the capacity amortises the search for unused values.
            self.0.reserve(self.0.len() + 1);
        }
        self.0.insert(value.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_values_are_stored_once() {
        let mut shared = Shared::<str>::default();
        let [mut first, mut second] = [Arc::from("a"), Arc::from("a")];
        shared.share(&mut first);
        shared.share(&mut second);
        assert!(Arc::ptr_eq(&first, &second));
    }

    #[test]
    fn unused_values_are_removed() {
        let mut shared = Shared::<str>::default();
        let mut used: Arc<str> = "used".into();
        shared.share(&mut used);
        for number in 0..1000 {
            shared.share(&mut number.to_string().into());
        }
        assert!(shared.0.len() < 10, "{}", shared.0.len());
        assert!(shared.0.contains("used"));
    }
}
