//! Changes to a rule set since the last call to
//! [`Compiler::take_changes`](crate::Compiler::take_changes).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::elements::Elements;
use crate::names::{ChainName, SetName};
use crate::rules::{RuleSet, Verdict};

/// The difference between two rule sets. It omits sets, chains and entries that were changed and
/// then changed back.
///
/// The contents of added sets, and of added or replaced chains, are in
/// [`Compiler::rules`](crate::Compiler::rules). To ensure that every name exists when it is used,
/// apply the changes in this order: add sets, change elements, add and replace chains, change
/// entries, remove chains, remove sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub added_sets: BTreeSet<SetName>,
    pub removed_sets: BTreeSet<SetName>,
    /// Element changes in sets that were neither added nor removed.
    pub elements: BTreeMap<SetName, ElementChanges>,
    pub added_chains: BTreeSet<ChainName>,
    /// Chains whose rules changed.
    pub replaced_chains: BTreeSet<ChainName>,
    pub removed_chains: BTreeSet<ChainName>,
    /// Addresses added to [`RuleSet::known`].
    pub added_known: BTreeSet<IpAddr>,
    /// Addresses removed from [`RuleSet::known`].
    pub removed_known: BTreeSet<IpAddr>,
    pub ingress: EntryChanges,
    pub egress: EntryChanges,
}

/// Elements added to and removed from an existing set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElementChanges {
    pub added: Elements,
    pub removed: Elements,
}

/// Changes to a map from addresses to chains. An address that moved to another chain appears in
/// both fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntryChanges {
    pub added: BTreeMap<IpAddr, ChainName>,
    /// Removed entries with their previous chain.
    pub removed: BTreeMap<IpAddr, ChainName>,
}

impl Changes {
    /// Whether an existing connection may now be forbidden, or a pod at either end may have
    /// terminated. `rules` is the new rule set.
    pub fn may_end_connections(&self, rules: &RuleSet) -> bool {
        let has_ended_pods = !self.removed_known.is_empty();
        let has_changed_rules = !self.replaced_chains.is_empty();
        let has_smaller_sets = self.elements.values().any(|set| !set.removed.is_empty());
        if has_ended_pods || has_changed_rules || has_smaller_sets {
            return true;
        }
        // A larger set allows more, except in a ClusterNetworkPolicy rule that denies or passes.
        let has_larger_sets = self.elements.values().any(|set| !set.added.is_empty());
        let mut all_rules = rules.chains.values().flat_map(|chain| &chain.rules);
        if has_larger_sets && all_rules.any(|rule| rule.verdict != Verdict::Allow) {
            return true;
        }
        // A different chain can forbid a pod's connections, but a new pod has none yet.
        let mut with_new_chain = self.ingress.added.keys().chain(self.egress.added.keys());
        with_new_chain.any(|address| !self.added_known.contains(address))
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
