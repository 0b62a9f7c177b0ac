//! Validates NetworkPolicies and ClusterNetworkPolicies, and converts both to a [`Policy`].
//!
//! Validation never fails as a whole: each invalid part becomes a [`PolicyProblem`], and the rest
//! of the policy still applies.

use std::sync::Arc;

use crate::cluster_rule;
use crate::cluster_spec::{ClusterNetworkPolicy, ClusterRule, PodPeer};
use crate::definition::{NamespaceSelector, PodSelector};
use crate::direction::Direction;
use crate::object::{Labels, are_unknown};
use crate::ports::PortName;
use crate::problem::{PolicyName, PolicyProblem, Reason};
use crate::rule::{self, Invalid, PolicyRule};
use crate::selector::Selector;
use crate::spec::{NetworkPolicy, PolicyPeer, PolicyPort, PolicySpec};

/// The tiers, in evaluation order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Tier {
    Admin,
    /// NetworkPolicies.
    Namespace,
    Baseline,
}

/// A validated policy of any tier.
#[derive(Debug, PartialEq, Eq)]
pub struct Policy {
    pub tier: Tier,
    /// Identifies the policy and its precedence: within a tier, policies are evaluated in the order
    /// of their keys.
    pub key: Arc<str>,
    /// `namespace/name` or `ClusterNetworkPolicy/name`. These can't collide, because namespaces
    /// have no capital letters.
    pub name: Arc<str>,
    /// A numeric alias for `key`, which is faster to compare.
    pub number: u64,
    /// `None` if the selector is invalid: the policy then selects no pod.
    selector: Option<PodSelector>,
    /// `None` if the policy does not affect pods in this direction.
    ingress: Option<Vec<PolicyRule>>,
    egress: Option<Vec<PolicyRule>>,
    /// The port names used in ingress rules, sorted.
    pub ingress_ports: Vec<PortName>,
    pub problems: Vec<PolicyProblem>,
}

impl Policy {
    /// Validates a NetworkPolicy. The compiler chooses `number`, which is the same for all versions
    /// of a policy.
    pub fn new(object: &NetworkPolicy, number: u64) -> Self {
        let NetworkPolicy {
            namespace, spec, ..
        } = object;
        let mut invalid = Vec::new();

        let selector = match spec.pod_selector.as_ref().map(Selector::new).transpose() {
            Ok(pods) => Some(PodSelector {
                namespaces: NamespaceSelector::Named(namespace.clone()),
                // Without a selector, the policy selects all pods of its namespace.
                pods: pods.unwrap_or_default(),
            }),
            Err(reason) => {
                invalid.push(Invalid::new("podSelector", reason));
                None
            }
        };
        let isolated = isolated_directions(spec, &mut invalid);
        let ingress_rules = spec
            .ingress
            .iter()
            .flatten()
            .map(|rule| (rule.from.as_deref(), rule.ports.as_deref()));
        let ingress = valid_rules(Direction::Ingress, namespace, ingress_rules, &mut invalid);
        let egress_rules = spec
            .egress
            .iter()
            .flatten()
            .map(|rule| (rule.to.as_deref(), rule.ports.as_deref()));
        let egress = valid_rules(Direction::Egress, namespace, egress_rules, &mut invalid);

        let name = PolicyName::Namespaced {
            namespace: namespace.as_str().into(),
            name: object.name.as_str().into(),
        };
        let key: Arc<str> = name.to_string().into();
        Self {
            tier: Tier::Namespace,
            key: key.clone(),
            problems: problems(&name, invalid),
            number,
            name: key,
            selector,
            ingress_ports: port_names(&ingress),
            ingress: isolated.ingress.then_some(ingress),
            egress: isolated.egress.then_some(egress),
        }
    }

    /// Validates a ClusterNetworkPolicy. With an invalid subject or tier, the policy selects no
    /// pod.
    pub fn new_for_cluster(object: &ClusterNetworkPolicy, number: u64) -> Self {
        let spec = &object.spec;
        let mut invalid = Vec::new();
        let subject = match subject_selector(&spec.subject) {
            Ok(selector) => Some(selector),
            Err(reason) => {
                invalid.push(Invalid::new("subject", reason));
                None
            }
        };
        let tier = match spec.tier.as_str() {
            "Admin" => Some(Tier::Admin),
            "Baseline" => Some(Tier::Baseline),
            other => {
                invalid.push(Invalid::new("tier", Reason::Tier(other.to_owned())));
                None
            }
        };
        let is_admin_tier = tier == Some(Tier::Admin);
        // Without a rule, the policy does not affect a direction.
        let mut rules = |direction, rules: &Option<Vec<ClusterRule>>| {
            let rules = rules.as_ref().filter(|rules| !rules.is_empty())?;
            Some(cluster_rule::rules(
                direction,
                is_admin_tier,
                rules,
                &mut invalid,
            ))
        };
        let ingress = rules(Direction::Ingress, &spec.ingress);
        let egress = rules(Direction::Egress, &spec.egress);
        let name = PolicyName::Cluster(object.name.as_str().into());
        Self {
            // With an invalid tier the policy has no selector, so any tier will do.
            tier: tier.unwrap_or(Tier::Baseline),
            key: cluster_policy_key(object),
            problems: problems(&name, invalid),
            number,
            name: name.to_string().into(),
            selector: if tier.is_some() { subject } else { None },
            ingress_ports: port_names(ingress.as_deref().unwrap_or_default()),
            ingress,
            egress,
        }
    }

    /// Whether the policy selects pods with these labels, or might select them if the labels are
    /// unknown. `namespace_labels` is `None` while the namespace is unknown.
    pub fn selects(
        &self,
        namespace: &str,
        namespace_labels: Option<&Labels>,
        labels: &Labels,
    ) -> bool {
        let selector = self.selector.as_ref();
        selector.is_some_and(|selector| {
            selector.namespaces.matches(namespace, namespace_labels)
                && (selector.pods.matches(labels) || are_unknown(labels))
        })
    }

    /// Whether the policy selects only some pods of a namespace.
    pub fn selects_by_labels(&self) -> bool {
        let selector = self.selector.as_ref();
        selector.is_some_and(|selector| !selector.pods.is_empty())
    }

    /// Whether any rule depends on its peers' labels or named ports. The peers can be pods on any
    /// node.
    pub fn needs_remote_pods(&self) -> bool {
        let mut rules = self.ingress.iter().chain(&self.egress).flatten();
        // `services` are the named ports of an egress rule, which the peers resolve.
        rules.any(|rule| rule.selects_pods() || !rule.services().is_empty())
    }

    /// The rules for a direction; `None` if the policy does not affect pods in it.
    pub fn rules(&self, direction: Direction) -> Option<&[PolicyRule]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }
}

/// The selector for the subject of a ClusterNetworkPolicy.
fn subject_selector(subject: &PodPeer) -> Result<PodSelector, Reason> {
    let peer = cluster_rule::pods_of(subject)?;
    // No namespace is needed, because a subject always has a namespace selector.
    rule::pod_selector(
        "",
        peer.namespace_selector.as_ref(),
        peer.pod_selector.as_ref(),
    )
    .map_err(|error| error.reason)
}

/// The [`Policy::name`] of a ClusterNetworkPolicy.
pub fn cluster_policy_name(name: &str) -> Arc<str> {
    PolicyName::Cluster(name.into()).to_string().into()
}

/// The [`Policy::key`] of a ClusterNetworkPolicy. Within a tier, the keys sort by priority, and
/// then by name.
pub fn cluster_policy_key(object: &ClusterNetworkPolicy) -> Arc<str> {
    const SIGN_BIT: u64 = 1 << 63;
    // Flip the sign bit to preserve the order. Otherwise negative values would sort last as
    // unsigned numbers.
    let priority = object.spec.priority.cast_unsigned() ^ SIGN_BIT;
    format!("{}/{priority:016x}/{}", object.spec.tier, object.name).into()
}

/// Converts the invalid parts of a policy's `spec` to problems that name the policy.
fn problems(policy: &PolicyName, invalid: Vec<Invalid>) -> Vec<PolicyProblem> {
    invalid
        .into_iter()
        .map(|Invalid { field, reason }| PolicyProblem {
            policy: policy.clone(),
            field: format!("spec.{field}"),
            reason,
        })
        .collect()
}

/// The port names used in `rules`, sorted.
fn port_names(rules: &[PolicyRule]) -> Vec<PortName> {
    let ports = rules.iter().filter_map(|rule| rule.ports.as_ref());
    let mut names: Vec<_> = ports.flat_map(|ports| &ports.names).cloned().collect();
    names.sort();
    names.dedup();
    names
}

/// The directions in which a NetworkPolicy isolates its pods.
struct IsolatedDirections {
    ingress: bool,
    egress: bool,
}

/// Reads `policyTypes`, or applies its default. Adds unknown types to `invalid`.
fn isolated_directions(spec: &PolicySpec, invalid: &mut Vec<Invalid>) -> IsolatedDirections {
    let types = spec.policy_types.as_deref().unwrap_or_default();
    if types.is_empty() {
        let has_egress_rule = spec.egress.as_ref().is_some_and(|rules| !rules.is_empty());
        return IsolatedDirections {
            ingress: true,
            egress: has_egress_rule,
        };
    }
    for (position, name) in types.iter().enumerate() {
        if !["Ingress", "Egress"].contains(&name.as_str()) {
            let reason = Reason::PolicyType(name.clone());
            invalid.push(Invalid::new(format!("policyTypes[{position}]"), reason));
        }
    }
    IsolatedDirections {
        ingress: types.iter().any(|name| name == "Ingress"),
        egress: types.iter().any(|name| name == "Egress"),
    }
}

/// Converts the rules of a NetworkPolicy, each given as its peers and its ports. Leaves out the
/// invalid rules, and adds them to `invalid`.
fn valid_rules<'a>(
    direction: Direction,
    namespace: &str,
    rules: impl Iterator<Item = (Option<&'a [PolicyPeer]>, Option<&'a [PolicyPort]>)>,
    invalid: &mut Vec<Invalid>,
) -> Vec<PolicyRule> {
    let list = direction.rules_field();
    let mut valid = Vec::new();
    for (position, (peers, ports)) in rules.enumerate() {
        let peers = peers.unwrap_or_default();
        let ports = ports.unwrap_or_default();
        match PolicyRule::new(direction, namespace, peers, ports) {
            Ok(rule) => valid.push(rule),
            Err(error) => invalid.push(error.within(&format!("{list}[{position}]"))),
        }
    }
    valid
}
