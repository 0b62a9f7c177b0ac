//! Keeps the rule set up to date while objects change.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use base::IpFamily;

use crate::chains::{Chains, Selecting};
use crate::changes::Changes;
use crate::cluster::{Cluster, StoredPod, Template};
use crate::cluster_spec::ClusterNetworkPolicy;
use crate::direction::Direction;
use crate::names::ChainName;
use crate::object::{LabeledNodes, Namespace, Node, Pod, are_unknown};
use crate::output::Output;
use crate::policy::{Policy, Tier, cluster_policy_key, cluster_policy_name};
use crate::problem::Problem;
use crate::rules::RuleSet;
use crate::sets::Sets;
use crate::spec::NetworkPolicy;
use crate::unlisted::UnlistedPods;

/// Stands for the namespace of ClusterNetworkPolicies.
const CLUSTER: &str = "";

/// Compiles the objects of a cluster to the rule set of one node.
///
/// The result does not depend on the order of the calls. The chains of local pods are only updated by
/// [`take_changes`](Self::take_changes): thousands of policies may select the same pods, and each of them would change all of
/// these chains.
#[derive(Debug, Default)]
pub struct Compiler {
    cluster: Cluster,
    /// By namespace and [`Policy::key`].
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
    /// For a node with pod addresses of one family only: without the sets for the other one, which nothing would use.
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

    /// The rule set of the last call of [`take_changes`](Self::take_changes). Only the elements of its sets may be newer.
    pub fn rules(&self) -> &RuleSet {
        self.output.rules()
    }

    /// Updates the rule set. Returns the difference since the last call; at first, all of it.
    pub fn take_changes(&mut self) -> Changes {
        let policies = mem::take(&mut self.changed_policies);
        let (sets, cluster) = (&mut self.sets, &self.cluster);
        self.chains
            .update_policies(&policies, sets, cluster, &mut self.output);
        for address in mem::take(&mut self.changed_addresses) {
            self.update_local(address);
        }
        self.removed_policies.clear();
        self.output.take_changes()
    }

    /// Parts of the current policies that are not in force because they are impossible, in the order of the policies' names.
    pub fn problems(&self) -> impl Iterator<Item = &Problem> {
        let policies = self.policies.values().flat_map(BTreeMap::values);
        policies.flat_map(|policy| &policy.problems)
    }

    /// Whether any policy has a pod or namespace selector as a peer, or a named egress port. If not, the rule set does not depend
    /// on the pods of other nodes.
    pub fn needs_remote_pods(&self) -> bool {
        self.policies_with_pod_peers > 0
    }

    /// The UIDs of the pods that have this address, the owner last.
    pub fn claimants(&self, address: IpAddr) -> impl Iterator<Item = &Arc<str>> {
        self.cluster.claimants(address)
    }

    /// Declares that pods of other nodes are missing, or with `None` that all have been added, which is the default.
    pub fn set_unlisted_pods(&mut self, unlisted: Option<UnlistedPods<'_>>) {
        self.chains
            .set_unlisted(unlisted.map(UnlistedPods::definition));
    }

    /// Adds a namespace or changes its labels. Until then, only an empty `namespaceSelector` selects its pods.
    pub fn set_namespace(&mut self, namespace: Namespace) {
        let name = namespace.name.clone();
        let previous = self.cluster.set_namespace(namespace);
        let (sets, cluster) = (&self.sets, &self.cluster);
        sets.update_namespace(&name, previous.as_ref(), cluster, &mut self.output);
        self.namespace_changed(&name);
    }

    /// Removes a namespace. Its policies and pods are removed separately.
    pub fn remove_namespace(&mut self, name: &str) {
        let previous = self.cluster.remove_namespace(name);
        let (sets, cluster) = (&self.sets, &self.cluster);
        sets.update_namespace(name, previous.as_ref(), cluster, &mut self.output);
        self.namespace_changed(name);
    }

    /// Replaces the other nodes of the cluster.
    pub fn set_nodes(&mut self, nodes: &[Node]) {
        let (previous, current) = self.cluster.set_nodes(nodes);
        for (address, node) in current {
            if previous.get(address) != Some(node) {
                self.sets
                    .update_node(*address, Some(node), &mut self.output);
            }
        }
        let removed = previous.keys();
        for address in removed.filter(|address| !current.contains_key(address)) {
            self.sets.update_node(*address, None, &mut self.output);
        }
    }

    /// Replaces the nodes that `nodes` peers select from. Until the first call, such a peer matches nothing.
    pub fn set_labeled_nodes(&mut self, nodes: LabeledNodes) {
        let previous = mem::replace(&mut self.cluster.labeled_nodes, nodes);
        self.sets
            .update_labeled_nodes(&previous, &self.cluster.labeled_nodes, &mut self.output);
    }

    /// Adds a policy or replaces its previous version.
    pub fn set_policy(&mut self, policy: &NetworkPolicy) {
        let key = format!("{}/{}", policy.namespace, policy.name);
        self.replace_policy(&policy.namespace, &key, |number| {
            Policy::new(policy, number)
        });
    }

    /// Adds a policy or replaces its previous version.
    pub fn set_cluster_policy(&mut self, policy: &ClusterNetworkPolicy) {
        let key = cluster_policy_key(policy);
        let previous = self.cluster_policy(&policy.name);
        // With another precedence, the chains contain the policy at another position.
        if let Some(previous) = previous.filter(|previous| *previous != key) {
            self.remove_policy_with_key(CLUSTER, &previous);
        }
        self.replace_policy(CLUSTER, &key, |number| {
            Policy::new_for_cluster(policy, number)
        });
    }

    fn replace_policy(&mut self, namespace: &str, key: &str, new: impl FnOnce(u64) -> Policy) {
        let policies = self.policies.entry(namespace.to_owned()).or_default();
        let previous = policies.get(key).cloned();
        let removed = self.removed_policies.get(key).copied();
        let number = previous.as_ref().map(|policy| policy.number);
        let number = number.or(removed).unwrap_or(self.next_number);
        let new = Arc::new(new(number));
        if previous.as_ref() == Some(&new) {
            return;
        }
        self.next_number = self.next_number.max(number + 1);
        policies.insert(new.key.clone(), new.clone());
        if let Some(previous) = previous {
            self.policies_with_pod_peers -= usize::from(previous.needs_remote_pods());
            self.policy_changed(&previous);
        }
        self.policies_with_pod_peers += usize::from(new.needs_remote_pods());
        self.policy_changed(&new);
        self.changed_policies.insert(new.key.clone(), new);
    }

    /// Removes a policy.
    pub fn remove_policy(&mut self, namespace: &str, name: &str) {
        self.remove_policy_with_key(namespace, &format!("{namespace}/{name}"));
    }

    /// Removes a policy.
    pub fn remove_cluster_policy(&mut self, name: &str) {
        if let Some(key) = self.cluster_policy(name) {
            self.remove_policy_with_key(CLUSTER, &key);
        }
    }

    /// The key of a ClusterNetworkPolicy.
    fn cluster_policy(&self, name: &str) -> Option<Arc<str>> {
        let name = cluster_policy_name(name);
        let mut policies = self.policies.get(CLUSTER)?.values();
        let policy = policies.find(|policy| policy.name == name)?;
        Some(policy.key.clone())
    }

    fn remove_policy_with_key(&mut self, namespace: &str, key: &str) {
        let Some(policies) = self.policies.get_mut(namespace) else {
            return;
        };
        let removed = policies.remove(key);
        if policies.is_empty() {
            self.policies.remove(namespace);
        }
        if let Some(policy) = removed {
            self.policies_with_pod_peers -= usize::from(policy.needs_remote_pods());
            self.policy_changed(&policy);
            self.changed_policies.remove(&policy.key);
            self.removed_policies
                .insert(policy.key.clone(), policy.number);
        }
    }

    /// Adds a pod or replaces its previous state.
    pub fn set_pod(&mut self, pod: Pod) {
        let uid = pod.uid.clone();
        let pod = self.cluster.stored(pod);
        if self.cluster.pod(&uid) != pod.as_ref() {
            self.replace_pod(&uid, pod);
        }
    }

    /// Removes a pod.
    pub fn remove_pod(&mut self, uid: &str) {
        self.replace_pod(uid, None);
    }

    fn replace_pod(&mut self, uid: &str, pod: Option<StoredPod>) {
        let versions = self.cluster.pod(uid).into_iter().chain(&pod);
        let addresses = versions.flat_map(|pod| pod.addresses()).copied();
        let addresses: BTreeSet<IpAddr> = addresses.collect();
        for address in &addresses {
            self.set_member(*address, false);
        }
        self.cluster.replace_pod(uid, pod);
        for address in &addresses {
            self.set_member(*address, true);
        }
        self.changed_addresses.extend(addresses);
    }

    /// Adds the address to the sets that select its owner, or removes it from them.
    fn set_member(&mut self, address: IpAddr, is_present: bool) {
        let Some(owner) = self.cluster.owner(address) else {
            return;
        };
        let template = owner.template.clone();
        self.cluster.set_member(&template, address, is_present);
        let (sets, cluster) = (&self.sets, &self.cluster);
        sets.set_member(&template, address, is_present, cluster, &mut self.output);
    }

    /// Marks the local pods that a new or previous version of a policy selects.
    fn policy_changed(&mut self, policy: &Policy) {
        self.pods_changed(|template, cluster| is_selected(policy, template, cluster));
    }

    /// ClusterNetworkPolicies select pods by the labels of their namespace.
    fn namespace_changed(&mut self, name: &str) {
        if self.policies.contains_key(CLUSTER) {
            self.pods_changed(|template, _| *template.namespace == *name);
        }
    }

    fn pods_changed(&mut self, is_affected: impl Fn(&Template, &Cluster) -> bool) {
        let is_affected = |address: &&IpAddr| {
            let owner = self.cluster.owner(**address);
            owner.is_some_and(|pod| is_affected(&pod.template, &self.cluster))
        };
        // Pods that are not known yet have been marked when they were added.
        let known = self.output.rules().known.iter();
        self.changed_addresses
            .extend(known.filter(is_affected).copied());
    }

    /// Updates the entries of an address that belongs or has belonged to a local pod.
    fn update_local(&mut self, address: IpAddr) {
        let owner = self.cluster.owner(address).filter(|pod| pod.is_local);
        let template = owner.map(|pod| pod.template.clone());
        self.output.set_known(address, template.is_some());
        for direction in Direction::BOTH {
            let template = template.as_ref();
            let chain = template.and_then(|template| self.acquire_chain(template, direction));
            // Only after the new chain exists: sets that both use stay as they are.
            if let Some(previous) = self.output.set_entry(direction, address, chain) {
                self.chains
                    .release(&previous, &mut self.sets, &mut self.output);
            }
        }
    }

    /// The first chain for the pods of a template; `None` if no policy affects them.
    fn acquire_chain(&mut self, template: &Template, direction: Direction) -> Option<ChainName> {
        let [admin, own, baseline] = [Tier::Admin, Tier::Namespace, Tier::Baseline]
            .map(|tier| self.policies_for(template, direction, tier));
        // NetworkPolicies decide about all connections of the pods that they select.
        let last = if own.is_empty() { baseline } else { own };
        let mut next = None;
        for policies in [last, admin] {
            if policies.is_empty() {
                continue;
            }
            let selecting = Selecting {
                direction,
                policies,
                pod_ports: &template.ports,
                has_unknown_labels: are_unknown(&template.labels),
                next: next.take(),
            };
            let (sets, output) = (&mut self.sets, &mut self.output);
            next = Some(self.chains.acquire(selecting, sets, &self.cluster, output));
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
        let policies = self.policies.get(scope);
        let policies = policies.into_iter().flat_map(BTreeMap::values);
        let policies = policies.filter(|policy| {
            policy.tier == tier
                && policy.rules(direction).is_some()
                && is_selected(policy, template, &self.cluster)
        });
        policies.cloned().collect()
    }
}

fn is_selected(policy: &Policy, template: &Template, cluster: &Cluster) -> bool {
    let Template {
        namespace, labels, ..
    } = template;
    policy.selects(namespace, cluster.namespace_labels(namespace), labels)
}
