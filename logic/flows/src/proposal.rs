//! Proposed policy changes that have not been applied yet.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use policy::{ClusterNetworkPolicy, Compiler, NetworkPolicy, PolicyProblem};

use crate::objects::Objects;

/// Policies to add, replace and delete, by their names: `namespace/name` or
/// `ClusterNetworkPolicy/name`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proposal {
    /// The policies to add or replace.
    pub applied: BTreeMap<String, AnyPolicy>,
    pub deleted: BTreeSet<String>,
    /// Namespaces that are created together with the policies.
    pub new_namespaces: BTreeSet<String>,
    /// How long the nodes must have recorded without a gap for a complete preview.
    pub min_period: SignedDuration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AnyPolicy {
    Namespaced(NetworkPolicy),
    Cluster(ClusterNetworkPolicy),
}

/// Why applying a proposal would fail, or not have the effect that its policies describe.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidProposal {
    #[error("{0}")]
    Impossible(PolicyProblem),
    /// A policy has a namespace that neither exists nor is created.
    #[error("{0}: its namespace does not exist: correct metadata.namespace or --namespace")]
    NoNamespace(String),
    #[error(
        "there is no policy {0:?} to delete: name an existing one as NAMESPACE/NAME or ClusterNetworkPolicy/NAME"
    )]
    NoPolicy(String),
    #[error("{0} is both applied and deleted: choose one")]
    Contradiction(String),
    /// `kubectl apply` keeps a value that the API server has defaulted, whereas `kubectl replace`
    /// defaults it again.
    #[error(
        "{0}: spec.policyTypes is missing, and kubectl apply may keep the different value of the existing policy: add the field"
    )]
    AmbiguousTypes(String),
}

impl AnyPolicy {
    /// `namespace/name` or `ClusterNetworkPolicy/name`.
    pub fn name(&self) -> String {
        match self {
            Self::Namespaced(policy) => name(policy),
            Self::Cluster(policy) => cluster_name(policy),
        }
    }
}

impl Proposal {
    /// Adds a policy, replacing any earlier one with the same name.
    pub fn apply(&mut self, policy: AnyPolicy) {
        self.applied.insert(policy.name(), policy);
    }

    /// Checks the proposal against the current objects.
    ///
    /// # Errors
    /// The first mistake.
    pub fn check(&self, objects: &Objects) -> Result<(), InvalidProposal> {
        let existing: BTreeMap<_, _> = objects
            .policies
            .iter()
            .map(|policy| (name(policy), policy))
            .collect();
        let of_cluster: BTreeSet<_> = objects.cluster_policies.iter().map(cluster_name).collect();
        for name in &self.deleted {
            if self.applied.contains_key(name) {
                return Err(InvalidProposal::Contradiction(name.clone()));
            }
            if !existing.contains_key(name) && !of_cluster.contains(name) {
                return Err(InvalidProposal::NoPolicy(name.clone()));
            }
        }
        // The compiler is used only to validate the policies.
        let mut compiler = Compiler::default();
        for (name, policy) in &self.applied {
            match policy {
                AnyPolicy::Cluster(policy) => compiler.set_cluster_policy(policy),
                AnyPolicy::Namespaced(policy) => {
                    let namespace = &policy.namespace;
                    if !objects.has_namespace(namespace) && !self.new_namespaces.contains(namespace)
                    {
                        return Err(InvalidProposal::NoNamespace(name.clone()));
                    }
                    let has_other_types = existing
                        .get(name)
                        .is_some_and(|old| types(old) != types(policy));
                    if policy.spec.policy_types.is_none() && has_other_types {
                        return Err(InvalidProposal::AmbiguousTypes(name.clone()));
                    }
                    compiler.set_policy(policy);
                }
            }
        }
        if let Some(problem) = compiler.problems().next() {
            return Err(InvalidProposal::Impossible(problem.clone()));
        }
        Ok(())
    }

    /// The objects as they would be after applying the proposal.
    pub(crate) fn result(&self, objects: &Objects) -> Objects {
        let stays =
            |name: String| !self.deleted.contains(&name) && !self.applied.contains_key(&name);
        let mut result = objects.clone();
        result.policies.retain(|policy| stays(name(policy)));
        result
            .cluster_policies
            .retain(|policy| stays(cluster_name(policy)));
        for policy in self.applied.values().cloned() {
            match policy {
                AnyPolicy::Namespaced(policy) => result.policies.push(policy),
                AnyPolicy::Cluster(policy) => result.cluster_policies.push(policy),
            }
        }
        result
    }
}

fn name(policy: &NetworkPolicy) -> String {
    format!("{}/{}", policy.namespace, policy.name)
}

fn cluster_name(policy: &ClusterNetworkPolicy) -> String {
    format!("ClusterNetworkPolicy/{}", policy.name)
}

/// `policyTypes`, defaulted the way the API server does it.
fn types(policy: &NetworkPolicy) -> BTreeSet<&str> {
    let stated = policy.spec.policy_types.iter().flatten();
    let mut types: BTreeSet<_> = stated.map(String::as_str).collect();
    if types.is_empty() {
        types.insert("Ingress");
        if policy
            .spec
            .egress
            .as_ref()
            .is_some_and(|rules| !rules.is_empty())
        {
            types.insert("Egress");
        }
    }
    types
}
