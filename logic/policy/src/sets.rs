//! The sets that chains use, and which pods belong to them.
//!
//! Chains acquire and release sets by their [`Definition`]. The first use creates a set for each
//! family and fills it from the [`Cluster`]. Afterwards, each changed pod, namespace or node
//! updates the sets that select it. Once there are [`MAX_SETS`] sets, pod selectors no longer get
//! their own. Instead they share one set per kind and family, in which each element is tagged with
//! its selector's number. All changes are written to [`Output`].

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use base::IpFamily;

use crate::cluster::{Cluster, Template};
use crate::definition::{Definition, NamespaceSelector};
use crate::elements::{Element, Elements, Presence};
use crate::index::Index;
use crate::names::{SetBase, SetName, free_hash};
use crate::object::{LabeledNodes, Labels};
use crate::output::Output;

/// For each change, the kernel searches all of the table's sets for the right one. With 1,000 sets,
/// a change takes four times as long as with 100 (measured on Linux 6.18).
const MAX_SETS: usize = 480;

/// The sets in use, with their reference counts.
#[derive(Debug)]
pub struct Sets {
    /// Each active definition's number, which is used in its set names.
    numbers: HashMap<Arc<Definition>, u64>,
    /// Keyed by definition number.
    sets: HashMap<u64, UsedSet>,
    index: Index,
    /// If set, only this family gets sets.
    family: Option<IpFamily>,
    /// Once there are this many sets, additional pod selectors use shared sets.
    max_sets: usize,
    /// The selectors in shared sets, as [`Definition::prefix`] and the number that tags their
    /// elements.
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

    /// Acquires the sets for a definition and returns their names. The first use adds them to the
    /// rule set.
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
            output.set_element(&names, element, Presence::Present);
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

    /// Releases one use of a definition's sets. Releasing the last use removes them from the rule
    /// set. Shared sets that other selectors still use only lose this definition's elements.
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
        let mut is_used_by_others = false;
        // Only a selector in shared sets has a number.
        if let Some(selector_number) = set.names.number {
            output.remove_elements(&set.names);
            let kind = definition.prefix();
            self.shared.remove(&(kind, selector_number));
            is_used_by_others = is_shared(&self.shared, kind);
        }
        if !is_used_by_others {
            for name in [&set.names.ipv4, &set.names.ipv6].into_iter().flatten() {
                output.remove_set(name);
            }
        }
        if let Some(pods) = definition.pods() {
            self.index.remove(pods, number);
        }
        self.sets.remove(&number);
        self.numbers.remove(definition);
    }

    /// Adds the sets for a new definition, without any pods or nodes yet. If there are too many
    /// sets, a pod selector gets a number in the shared sets instead.
    fn add_sets(&mut self, definition: &Definition, number: u64, output: &mut Output) -> SetBase {
        let is_full = output.rules().sets.len() >= self.max_sets;
        if is_full && definition.pods().is_some() {
            return self.join_shared_sets(definition, number, output);
        }
        let mut add_set = |family| {
            let elements = self.initial_elements(definition, family)?;
            let name = SetName::new(definition.prefix(), number, family);
            output.add_set(name.clone(), elements);
            Some(name)
        };
        SetBase {
            ipv4: add_set(IpFamily::Ipv4),
            ipv6: add_set(IpFamily::Ipv6),
            number: None,
        }
    }

    /// Gives a selector a free number in the shared sets of its kind. The first such selector
    /// creates these sets.
    fn join_shared_sets(
        &mut self,
        definition: &Definition,
        number: u64,
        output: &mut Output,
    ) -> SetBase {
        let kind = definition.prefix();
        let is_first = !is_shared(&self.shared, kind);
        // The elements have room for the lower 32 bits of the number.
        let is_used = |candidate: u64| self.shared.contains(&(kind, candidate as u32));
        let selector_number = free_hash(number, is_used) as u32;
        self.shared.insert((kind, selector_number));
        let mut join_set = |family| {
            let elements = self.initial_elements(definition, family)?;
            let name = SetName::shared(kind, family);
            if is_first {
                output.add_set(name.clone(), elements.shared());
            }
            Some(name)
        };
        SetBase {
            ipv4: join_set(IpFamily::Ipv4),
            ipv6: join_set(IpFamily::Ipv6),
            number: Some(selector_number),
        }
    }

    /// The content of a new set without pods and nodes; `None` if the definition needs no set for
    /// this family.
    fn initial_elements(&self, definition: &Definition, family: IpFamily) -> Option<Elements> {
        if self.family.is_some_and(|only| only != family) {
            return None;
        }
        definition.fixed_elements(family)
    }

    /// Adds an address of a pod to all sets that select it, or removes it from them. `template` has
    /// the pod's namespace, labels and named ports.
    pub fn set_member(
        &self,
        template: &Template,
        address: IpAddr,
        presence: Presence,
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
                    output.set_element(&set.names, element, presence);
                }
            }
        }
    }

    /// Updates a node's overlay address in all sets. `node` holds the node's other addresses, or is
    /// `None` if the node was removed.
    pub fn update_node(&self, address: IpAddr, node: Option<&[IpAddr]>, output: &mut Output) {
        let sets = self.sets.values();
        for set in sets.filter(|set| matches!(*set.definition, Definition::Nodes(_))) {
            let is_present = node.is_some_and(|node| set.definition.contains_node(node));
            output.set_element(
                &set.names,
                Element::Address(address),
                Presence::present_if(is_present),
            );
        }
    }

    /// Updates the sets that select nodes by label. Several nodes can share an address, so this
    /// compares whole sets.
    pub fn update_labeled_nodes(
        &self,
        previous: &LabeledNodes,
        current: &LabeledNodes,
        output: &mut Output,
    ) {
        for set in self.sets.values() {
            let old = set.definition.labeled_addresses(previous);
            let new = set.definition.labeled_addresses(current);
            for address in old.symmetric_difference(&new) {
                output.set_element(
                    &set.names,
                    Element::Address(*address),
                    Presence::present_if(new.contains(address)),
                );
            }
        }
    }

    /// Updates the sets that select the namespace by either its previous or its current labels.
    /// `cluster` must already have the current labels. Only `Matching` selectors depend on labels.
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
                    output.set_element(&set.names, element, Presence::present_if(is_selected));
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
