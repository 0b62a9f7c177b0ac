//! Keeps the rule set up to date while objects change.
//!
//! A changed pod, namespace or node updates the elements of the sets at once. For chains, the
//! setters only record the changed policies and the addresses of the affected local pods.
//! [`Compiler::take_changes`] then rebuilds these chains, gives each recorded address its chain,
//! and returns the difference. To *mark* a pod is to record its addresses in this way.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use base::IpFamily;

use crate::chains::{Chains, SelectingPolicies};
use crate::changes::Changes;
use crate::cluster::{Cluster, StoredPod, Template};
use crate::cluster_spec::ClusterNetworkPolicy;
use crate::direction::Direction;
use crate::elements::Presence;
use crate::names::ChainName;
use crate::object::{LabeledNodes, Namespace, Node, Pod, are_unknown};
use crate::output::Output;
use crate::policy::{Policy, Tier, cluster_policy_key, cluster_policy_name};
use crate::problem::PolicyProblem;
use crate::rules::RuleSet;
use crate::selection::{SelectedAddress, ServiceSelector};
use crate::sets::Sets;
use crate::spec::NetworkPolicy;
use crate::unlisted::UnlistedPods;

/// The pseudo-namespace under which ClusterNetworkPolicies are stored.
const CLUSTER: &str = "";

/// Compiles the objects of a cluster to the rule set of one node.
///
/// The result does not depend on the order of the calls. The chains of local pods are only updated
/// by [`take_changes`](Self::take_changes): thousands of policies may select the same pods, and
/// each of them would change all of these chains.
#[derive(Debug, Default)]
pub struct Compiler {
    cluster: Cluster,
    /// Keyed by namespace, then by [`Policy::key`].
    policies: BTreeMap<String, BTreeMap<Arc<str>, Arc<Policy>>>,
    /// The number of policies for which [`Policy::needs_remote_pods`] is true.
    policies_with_pod_peers: usize,
    sets: Sets,
    chains: Chains,
    /// [`Policy::number`] of the next new policy.
    next_number: u64,
    /// Numbers of removed policies that the chains still contain, by key.
    removed_policies: BTreeMap<Arc<str>, u64>,
    /// Policies whose new version is not in the chains yet, by key.
    changed_policies: BTreeMap<Arc<str>, Arc<Policy>>,
    /// Addresses whose entries may have changed.
    changed_addresses: BTreeSet<IpAddr>,
    output: Output,
}

impl Compiler {
    /// Creates a compiler for a single-stack node. It omits the sets for the other family, which
    /// nothing would use.
    pub fn for_family(family: IpFamily) -> Self {
        Self {
            sets: Sets::for_family(family),
            ..Self::default()
        }
    }

    #[cfg(test)]
    pub(crate) fn with_max_sets(max_sets: usize) -> Self {
        Self {
            sets: Sets::with_max_sets(max_sets),
            ..Self::default()
        }
    }

    /// The rule set as of the last call to [`take_changes`](Self::take_changes). Only the set
    /// elements may be more recent.
    pub fn rules(&self) -> &RuleSet {
        self.output.rules()
    }

    /// Updates the rule set and returns the changes since the last call. The first call returns
    /// everything.
    pub fn take_changes(&mut self) -> Changes {
        let policies = mem::take(&mut self.changed_policies);
        self.chains
            .update_policies(&policies, &mut self.sets, &self.cluster, &mut self.output);
        for address in mem::take(&mut self.changed_addresses) {
            self.update_entries(address);
        }
        self.removed_policies.clear();
        self.output.take_changes()
    }

    /// The parts of the current policies that aren't applied because they are invalid, ordered by
    /// policy.
    pub fn problems(&self) -> impl Iterator<Item = &PolicyProblem> {
        let policies = self.policies.values().flat_map(BTreeMap::values);
        policies.flat_map(|policy| &policy.problems)
    }

    /// Whether any policy has a pod or namespace selector as a peer, or a named egress port. If
    /// not, the rule set does not depend on the pods of other nodes.
    pub fn needs_remote_pods(&self) -> bool {
        self.policies_with_pod_peers > 0
    }

    /// The UIDs of the pods that have this address, the owner last.
    pub fn claimants(&self, address: IpAddr) -> impl Iterator<Item = &Arc<str>> {
        self.cluster.claimants(address)
    }

    /// The sorted addresses whose owners a Service selects.
    pub fn select(&self, selector: &ServiceSelector) -> Vec<SelectedAddress> {
        self.cluster.select(selector)
    }

    /// Declares that pods on other nodes are still missing. `None`, the default, means that all
    /// pods have been added.
    pub fn set_unlisted_pods(&mut self, unlisted: Option<UnlistedPods<'_>>) {
        self.chains
            .set_unlisted(unlisted.map(UnlistedPods::definition));
    }

    /// Adds a namespace or changes its labels. Until a namespace is added, only an empty
    /// `namespaceSelector` selects its pods.
    pub fn set_namespace(&mut self, namespace: Namespace) {
        let name = namespace.name.clone();
        let previous = self.cluster.set_namespace(namespace);
        self.sets
            .update_namespace(&name, previous.as_ref(), &self.cluster, &mut self.output);
        self.mark_pods_of_namespace(&name);
    }

    /// Removes a namespace. Its policies and pods are removed separately.
    pub fn remove_namespace(&mut self, name: &str) {
        let previous = self.cluster.remove_namespace(name);
        self.sets
            .update_namespace(name, previous.as_ref(), &self.cluster, &mut self.output);
        self.mark_pods_of_namespace(name);
    }

    /// Replaces the cluster's other nodes. Their overlay addresses go into the sets: an `ipBlock`
    /// matches a node's overlay address if it contains another of that node's addresses.
    pub fn set_nodes(&mut self, nodes: &[Node]) {
        let previous = self.cluster.set_nodes(nodes);
        let current = self.cluster.nodes();
        for (address, node) in current {
            if previous.get(address) != Some(node) {
                self.sets
                    .update_node(*address, Some(node), &mut self.output);
            }
        }
        for address in previous
            .keys()
            .filter(|address| !current.contains_key(address))
        {
            self.sets.update_node(*address, None, &mut self.output);
        }
    }

    /// Replaces the nodes that `nodes` peers select from. Until the first call, such a peer matches
    /// nothing.
    pub fn set_labeled_nodes(&mut self, nodes: LabeledNodes) {
        let previous = mem::replace(&mut self.cluster.labeled_nodes, nodes);
        self.sets
            .update_labeled_nodes(&previous, &self.cluster.labeled_nodes, &mut self.output);
    }

    /// Adds a NetworkPolicy or replaces its previous version.
    pub fn set_policy(&mut self, policy: &NetworkPolicy) {
        let key = format!("{}/{}", policy.namespace, policy.name);
        self.replace_policy(&policy.namespace, &key, |number| {
            Policy::new(policy, number)
        });
    }

    /// Adds a ClusterNetworkPolicy or replaces its previous version.
    pub fn set_cluster_policy(&mut self, policy: &ClusterNetworkPolicy) {
        let key = cluster_policy_key(policy);
        let previous = self.key_of_cluster_policy(&policy.name);
        // Changing the tier or priority changes the key, and therefore the policy's position in the
        // chains.
        if let Some(previous) = previous.filter(|previous| *previous != key) {
            self.remove_policy_with_key(CLUSTER, &previous);
        }
        self.replace_policy(CLUSTER, &key, |number| {
            Policy::new_for_cluster(policy, number)
        });
    }

    /// Stores a policy, and marks the pods selected by its old and new versions. `validate` builds
    /// the policy, given its number.
    fn replace_policy(&mut self, namespace: &str, key: &str, validate: impl FnOnce(u64) -> Policy) {
        let policies = self.policies.entry(namespace.to_owned()).or_default();
        let previous = policies.get(key).cloned();
        // A key keeps its number for as long as a chain may contain a policy with that key.
        let number = previous
            .as_ref()
            .map(|policy| policy.number)
            .or_else(|| self.removed_policies.get(key).copied())
            .unwrap_or(self.next_number);
        let new = Arc::new(validate(number));
        if previous.as_ref() == Some(&new) {
            return;
        }
        self.next_number = self.next_number.max(number + 1);
        policies.insert(new.key.clone(), new.clone());
        if let Some(previous) = previous {
            if previous.needs_remote_pods() {
                self.policies_with_pod_peers -= 1;
            }
            self.mark_pods_of_policy(&previous);
        }
        if new.needs_remote_pods() {
            self.policies_with_pod_peers += 1;
        }
        self.mark_pods_of_policy(&new);
        self.changed_policies.insert(new.key.clone(), new);
    }

    pub fn remove_policy(&mut self, namespace: &str, name: &str) {
        self.remove_policy_with_key(namespace, &format!("{namespace}/{name}"));
    }

    pub fn remove_cluster_policy(&mut self, name: &str) {
        if let Some(key) = self.key_of_cluster_policy(name) {
            self.remove_policy_with_key(CLUSTER, &key);
        }
    }

    fn key_of_cluster_policy(&self, name: &str) -> Option<Arc<str>> {
        let name = cluster_policy_name(name);
        let mut policies = self.policies.get(CLUSTER)?.values();
        let policy = policies.find(|policy| policy.name == name)?;
        Some(policy.key.clone())
    }

    /// Removes a policy and marks the pods that it selected.
    fn remove_policy_with_key(&mut self, namespace: &str, key: &str) {
        let Some(policies) = self.policies.get_mut(namespace) else {
            return;
        };
        let removed = policies.remove(key);
        if policies.is_empty() {
            self.policies.remove(namespace);
        }
        if let Some(policy) = removed {
            if policy.needs_remote_pods() {
                self.policies_with_pod_peers -= 1;
            }
            self.mark_pods_of_policy(&policy);
            self.changed_policies.remove(&policy.key);
            self.removed_policies
                .insert(policy.key.clone(), policy.number);
        }
    }

    /// Adds a pod or replaces its previous state.
    pub fn set_pod(&mut self, pod: Pod) {
        let uid = pod.uid.clone();
        let pod = self.cluster.stored_form(pod);
        if self.cluster.pod(&uid) != pod.as_ref() {
            self.replace_pod(&uid, pod);
        }
    }

    pub fn remove_pod(&mut self, uid: &str) {
        self.replace_pod(uid, None);
    }

    /// Replaces or removes a pod. Any of its old and new addresses may change owner, so each
    /// address is first removed from its current owner's sets, and afterwards added to its new
    /// owner's sets.
    fn replace_pod(&mut self, uid: &str, pod: Option<StoredPod>) {
        let both_versions = self.cluster.pod(uid).into_iter().chain(&pod);
        let addresses: BTreeSet<IpAddr> = both_versions
            .flat_map(StoredPod::addresses)
            .copied()
            .collect();
        for address in &addresses {
            self.set_member(*address, Presence::Absent);
        }
        self.cluster.replace_pod(uid, pod);
        for address in &addresses {
            self.set_member(*address, Presence::Present);
        }
        self.changed_addresses.extend(addresses);
    }

    /// Adds the address to the sets that select its owner, or removes it from them.
    fn set_member(&mut self, address: IpAddr, presence: Presence) {
        let Some(owner) = self.cluster.owner(address) else {
            return;
        };
        let template = owner.template.clone();
        self.cluster.set_member(&template, address, presence);
        self.sets.set_member(
            &template,
            address,
            presence,
            &self.cluster,
            &mut self.output,
        );
    }

    /// Marks the local pods that a new or previous version of a policy selects.
    fn mark_pods_of_policy(&mut self, policy: &Policy) {
        self.mark_local_pods(|template, cluster| is_selected(policy, template, cluster));
    }

    /// Marks the local pods of a namespace whose labels have changed, because
    /// ClusterNetworkPolicies select pods by these labels.
    fn mark_pods_of_namespace(&mut self, name: &str) {
        if self.policies.contains_key(CLUSTER) {
            self.mark_local_pods(|template, _| *template.namespace == *name);
        }
    }

    /// Records the addresses of the affected local pods, so that the next [`Self::take_changes`]
    /// chooses their chains again.
    fn mark_local_pods(&mut self, is_affected: impl Fn(&Template, &Cluster) -> bool) {
        // Pods that aren't in `known` yet were already marked when they were added.
        for address in &self.output.rules().known {
            if let Some(owner) = self.cluster.owner(*address)
                && is_affected(&owner.template, &self.cluster)
            {
                self.changed_addresses.insert(*address);
            }
        }
    }

    /// Updates the entries for an address that belongs, or used to belong, to a local pod.
    fn update_entries(&mut self, address: IpAddr) {
        let owner = self.cluster.owner(address).filter(|pod| pod.is_local);
        let template = owner.map(|pod| pod.template.clone());
        self.output.set_known(address, template.is_some());
        for direction in Direction::BOTH {
            let chain = match &template {
                Some(template) => self.acquire_chain(template, direction),
                None => None,
            };
            let previous = self.output.set_entry(direction, address, chain);
            // Release the previous chain only once the new one exists, so that sets used by both
            // are left untouched.
            if let Some(previous) = previous {
                self.chains
                    .release(&previous, &mut self.sets, &mut self.output);
            }
        }
    }

    /// Acquires the chains of all tiers for the pods of a template, and returns the first; `None`
    /// if no policy affects the pods.
    fn acquire_chain(&mut self, template: &Template, direction: Direction) -> Option<ChainName> {
        let admin_tier = self.policies_for(template, direction, Tier::Admin);
        let network_policies = self.policies_for(template, direction, Tier::Namespace);
        // NetworkPolicies decide all connections for the pods that they select, so those pods have
        // no baseline tier.
        let last_tier = if network_policies.is_empty() {
            self.policies_for(template, direction, Tier::Baseline)
        } else {
            network_policies
        };
        // Acquire the last tier first, because a chain needs the name of the chain that it
        // continues to.
        let mut next = None;
        for policies in [last_tier, admin_tier] {
            if policies.is_empty() {
                continue;
            }
            let selecting = SelectingPolicies {
                direction,
                policies,
                pod_ports: &template.ports,
                has_unknown_labels: are_unknown(&template.labels),
                next: next.take(),
            };
            let chain =
                self.chains
                    .acquire(selecting, &mut self.sets, &self.cluster, &mut self.output);
            next = Some(chain);
        }
        next
    }

    /// The policies of a tier that affect the pods of a template, in the order of their keys.
    fn policies_for(
        &self,
        template: &Template,
        direction: Direction,
        tier: Tier,
    ) -> Vec<Arc<Policy>> {
        let scope = match tier {
            Tier::Namespace => &template.namespace,
            Tier::Admin | Tier::Baseline => CLUSTER,
        };
        let Some(policies) = self.policies.get(scope) else {
            return Vec::new();
        };
        policies
            .values()
            .filter(|policy| {
                policy.tier == tier
                    && policy.rules(direction).is_some()
                    && is_selected(policy, template, &self.cluster)
            })
            .cloned()
            .collect()
    }
}

fn is_selected(policy: &Policy, template: &Template, cluster: &Cluster) -> bool {
    let Template {
        namespace, labels, ..
    } = template;
    policy.selects(namespace, cluster.namespace_labels(namespace), labels)
}
