//! The sets that chains use, and which pods belong to them.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use base::IpFamily;

use crate::cluster::{Cluster, Template};
use crate::definition::{Definition, NamespaceSelector};
use crate::elements::Element;
use crate::index::Index;
use crate::names::{SetBase, SetName, free_hash};
use crate::object::{LabeledNodes, Labels};
use crate::output::Output;

/// The kernel searches a set among all of the table for each change: with 1,000 sets, a change takes four times as long as with 100.
/// Measured on Linux 6.18.
const MAX_SETS: usize = 480;

#[derive(Debug)]
pub struct Sets {
    /// The number of each definition in use, which is part of the names.
    numbers: HashMap<Arc<Definition>, u64>,
    sets: HashMap<u64, UsedSet>,
    index: Index,
    /// The only family with sets, if not both have them.
    family: Option<IpFamily>,
    /// With this number of sets, further selectors of pods share them.
    max_sets: usize,
    /// The selectors that share sets: [`Definition::prefix`], and the number in the elements.
    shared: BTreeSet<(&'static str, u32)>,
}

impl Default for Sets {
    fn default() -> Self {
        Self {
            numbers: HashMap::new(),
            sets: HashMap::new(),
            index: Index::default(),
            family: None,
            max_sets: MAX_SETS,
            shared: BTreeSet::new(),
        }
    }
}

#[derive(Debug)]
struct UsedSet {
    definition: Arc<Definition>,
    names: SetBase,
    /// How many rules use the set.
    uses: usize,
}

impl Sets {
    pub fn for_family(family: IpFamily) -> Self {
        Self {
            family: Some(family),
            ..Self::default()
        }
    }

    #[cfg(test)]
    pub fn with_max_sets(max_sets: usize) -> Self {
        Self {
            max_sets,
            ..Self::default()
        }
    }

    /// Adds a use. With the first one, the set becomes part of the rule set.
    pub fn acquire(
        &mut self,
        definition: &Arc<Definition>,
        cluster: &Cluster,
        output: &mut Output,
    ) -> SetBase {
        let number = self.numbers.get(definition);
        if let Some(set) = number.and_then(|number| self.sets.get_mut(number)) {
            set.uses += 1;
            return set.names.clone();
        }
        let is_used = |number| self.sets.contains_key(&number);
        let number = free_hash(definition.stable_hash(), is_used);
        let names = self.add_sets(definition, number, output);
        for element in cluster.elements(definition) {
            output.set_element(&names, element, true);
        }
        if let Some(pods) = definition.pods() {
            self.index.insert(pods, number);
        }
        self.numbers.insert(definition.clone(), number);
        let set = UsedSet {
            definition: definition.clone(),
            names: names.clone(),
            uses: 1,
        };
        self.sets.insert(number, set);
        names
    }

    /// Removes a use. With the last one, the set is removed from the rule set.
    pub fn release(&mut self, definition: &Definition, output: &mut Output) {
        let Some(number) = self.numbers.get(definition).copied() else {
            return;
        };
        let Some(set) = self.sets.get_mut(&number) else {
            return;
        };
        set.uses -= 1;
        if set.uses > 0 {
            return;
        }
        let mut is_unused = true;
        if let Some(number) = set.names.number {
            output.remove_elements(&set.names);
            let kind = definition.prefix();
            self.shared.remove(&(kind, number));
            is_unused = !is_shared(&self.shared, kind);
        }
        let names = [&set.names.ipv4, &set.names.ipv6].into_iter().flatten();
        for name in names.filter(|_| is_unused) {
            output.remove_set(name);
        }
        if let Some(pods) = definition.pods() {
            self.index.remove(pods, number);
        }
        self.sets.remove(&number);
        self.numbers.remove(definition);
    }

    /// Adds the sets of a new definition, or its number to shared ones.
    fn add_sets(&mut self, definition: &Definition, number: u64, output: &mut Output) -> SetBase {
        let kind = definition.prefix();
        let is_full = output.rules().sets.len() >= self.max_sets;
        let shared = (is_full && definition.pods().is_some()).then(|| {
            let is_used = |number: u64| self.shared.contains(&(kind, number as u32));
            free_hash(number, is_used) as u32
        });
        let is_new = shared.is_none() || !is_shared(&self.shared, kind);
        let [ipv4, ipv6] = [IpFamily::Ipv4, IpFamily::Ipv6].map(|family| {
            let is_used = self.family.is_none_or(|only| only == family);
            let elements = definition.fixed_elements(family).filter(|_| is_used)?;
            let (name, elements) = match shared {
                Some(_) => (SetName::shared(kind, family), elements.shared()),
                None => (SetName::new(kind, number, family), elements),
            };
            if is_new {
                output.add_set(name.clone(), elements);
            }
            Some(name)
        });
        self.shared.extend(shared.map(|number| (kind, number)));
        SetBase {
            ipv4,
            ipv6,
            number: shared,
        }
    }

    /// Adds an address of a pod to all sets that select it, or removes it from them.
    pub fn set_member(
        &self,
        template: &Template,
        address: IpAddr,
        is_present: bool,
        cluster: &Cluster,
        output: &mut Output,
    ) {
        let Template {
            namespace, labels, ..
        } = template;
        let namespace_labels = cluster.namespace_labels(namespace);
        let candidates = self.index.candidates(namespace, namespace_labels, labels);
        for set in candidates.iter().filter_map(|number| self.sets.get(number)) {
            let pods = set.definition.pods();
            if pods.is_some_and(|pods| pods.matches(namespace, namespace_labels, labels)) {
                for element in set.definition.elements(address, &template.ports) {
                    output.set_element(&set.names, element, is_present);
                }
            }
        }
    }

    /// Updates the overlay address of a node in all sets. `node` contains the node's other addresses.
    pub fn update_node(&self, address: IpAddr, node: Option<&[IpAddr]>, output: &mut Output) {
        let sets = self.sets.values();
        for set in sets.filter(|set| matches!(*set.definition, Definition::Nodes(_))) {
            let is_present = node.is_some_and(|node| set.definition.contains_node(node));
            output.set_element(&set.names, Element::Address(address), is_present);
        }
    }

    /// Updates the sets that select nodes by their labels. Nodes can have an address in common, so whole sets are compared.
    pub fn update_labeled_nodes(
        &self,
        previous: &LabeledNodes,
        current: &LabeledNodes,
        output: &mut Output,
    ) {
        for set in self.sets.values() {
            let [old, new] =
                [previous, current].map(|nodes| set.definition.labeled_addresses(nodes));
            for address in old.symmetric_difference(&new) {
                output.set_element(
                    &set.names,
                    Element::Address(*address),
                    new.contains(address),
                );
            }
        }
    }

    /// Updates the sets that select the namespace by either its previous or its current labels.
    pub fn update_namespace(
        &self,
        name: &str,
        previous_labels: Option<&Labels>,
        cluster: &Cluster,
        output: &mut Output,
    ) {
        let labels = cluster.namespace_labels(name);
        for set in self.sets.values() {
            let namespaces = set.definition.pods().map(|pods| &pods.namespaces);
            let Some(selector @ NamespaceSelector::Matching(_)) = namespaces else {
                continue;
            };
            let is_selected = selector.matches(name, labels);
            if is_selected != selector.matches(name, previous_labels) {
                for element in cluster.elements_of_namespace(&set.definition, name) {
                    output.set_element(&set.names, element, is_selected);
                }
            }
        }
    }
}

/// Whether any selector shares the sets of this kind.
fn is_shared(shared: &BTreeSet<(&'static str, u32)>, kind: &'static str) -> bool {
    shared.range((kind, 0)..=(kind, u32::MAX)).next().is_some()
}

#[cfg(test)]
mod tests;
