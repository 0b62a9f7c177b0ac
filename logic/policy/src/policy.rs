//! A validated policy.

use std::sync::Arc;

use crate::cluster_rule;
use crate::cluster_spec::{ClusterNetworkPolicy, ClusterRule};
use crate::definition::{NamespaceSelector, PodSelector};
use crate::direction::Direction;
use crate::object::{Labels, are_unknown};
use crate::ports::PortName;
use crate::problem::{Problem, Reason};
use crate::rule::{self, Invalid, PolicyRule};
use crate::selector::Selector;
use crate::spec::{NetworkPolicy, PolicyPeer, PolicyPort, PolicySpec};

/// The tiers in the order in which they decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Tier {
    Admin,
    /// NetworkPolicies.
    Namespace,
    Baseline,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Policy {
    pub tier: Tier,
    /// Identifies the policy and its precedence: within a tier, policies are evaluated in the order of their keys.
    pub key: Arc<str>,
    /// `namespace/name`, or `ClusterNetworkPolicy/name`. No namespace contains capital letters.
    pub name: Arc<str>,
    /// Identifies the policies with this key. Comparing numbers is faster than comparing keys.
    pub number: u64,
    /// `None` if the selector is invalid: the policy then selects no pod.
    selector: Option<PodSelector>,
    /// `None` if the policy does not affect pods in this direction.
    ingress: Option<Vec<PolicyRule>>,
    egress: Option<Vec<PolicyRule>>,
    /// The names of ports in ingress rules, sorted.
    pub ingress_ports: Vec<PortName>,
    pub problems: Vec<Problem>,
}

impl Policy {
    pub fn new(object: &NetworkPolicy, number: u64) -> Self {
        let (namespace, spec) = (&object.namespace, &object.spec);
        let mut invalid = Vec::new();

        let selector = spec.pod_selector.as_ref().map(Selector::new).transpose();
        let selector = selector.map_err(|reason| invalid.push(Invalid::new("podSelector", reason)));
        let [is_ingress, is_egress] = directions(spec, &mut invalid);
        let ingress = spec.ingress.iter().flatten();
        let ingress = ingress.map(|rule| (rule.from.as_deref(), rule.ports.as_deref()));
        let ingress = valid_rules(Direction::Ingress, namespace, ingress, &mut invalid);
        let egress = spec.egress.iter().flatten();
        let egress = egress.map(|rule| (rule.to.as_deref(), rule.ports.as_deref()));
        let egress = valid_rules(Direction::Egress, namespace, egress, &mut invalid);

        let name: Arc<str> = format!("{namespace}/{}", object.name).into();
        Self {
            tier: Tier::Namespace,
            key: name.clone(),
            problems: problems(&name, invalid),
            number,
            name,
            selector: selector.ok().map(|selector| PodSelector {
                namespaces: NamespaceSelector::Named(namespace.clone()),
                pods: selector.unwrap_or_default(),
            }),
            ingress_ports: port_names(&ingress),
            ingress: is_ingress.then_some(ingress),
            egress: is_egress.then_some(egress),
        }
    }

    pub fn new_for_cluster(object: &ClusterNetworkPolicy, number: u64) -> Self {
        let spec = &object.spec;
        let mut invalid = Vec::new();
        let subject = cluster_rule::pods_of(&spec.subject).and_then(|subject| {
            let (namespaces, pods) = (&subject.namespace_selector, &subject.pod_selector);
            let selector = rule::pod_selector("", namespaces.as_ref(), pods.as_ref());
            selector.map_err(|error| error.reason)
        });
        let subject = subject.map_err(|reason| invalid.push(Invalid::new("subject", reason)));
        let tier = match spec.tier.as_str() {
            "Admin" => Some(Tier::Admin),
            "Baseline" => Some(Tier::Baseline),
            other => {
                invalid.push(Invalid::new("tier", Reason::Tier(other.to_owned())));
                None
            }
        };
        // Without a rule, the policy does not affect a direction.
        let mut rules = |direction, rules: &Option<Vec<ClusterRule>>| {
            let rules = rules.as_ref().filter(|rules| !rules.is_empty())?;
            Some(cluster_rule::rules(
                direction,
                tier == Some(Tier::Admin),
                rules,
                &mut invalid,
            ))
        };
        let ingress = rules(Direction::Ingress, &spec.ingress);
        let egress = rules(Direction::Egress, &spec.egress);
        let name = cluster_policy_name(&object.name);
        Self {
            tier: tier.unwrap_or(Tier::Baseline),
            key: cluster_policy_key(object),
            problems: problems(&name, invalid),
            number,
            name,
            selector: subject.ok().filter(|_| tier.is_some()),
            ingress_ports: port_names(ingress.as_deref().unwrap_or_default()),
            ingress,
            egress,
        }
    }

    /// Whether the policy selects pods with these labels, or may select them if the labels are unknown. The labels of their namespace are
    /// `None` while it is unknown.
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

    /// Whether a rule depends on the labels or named ports of its peers, which can be pods of any node.
    pub fn needs_remote_pods(&self) -> bool {
        let mut rules = self.ingress.iter().chain(&self.egress).flatten();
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

pub fn cluster_policy_name(name: &str) -> Arc<str> {
    format!("ClusterNetworkPolicy/{name}").into()
}

pub fn cluster_policy_key(object: &ClusterNetworkPolicy) -> Arc<str> {
    // As unsigned numbers, negative values would be greater than the others.
    let priority = object.spec.priority.cast_unsigned() ^ (1 << 63);
    format!("{}/{priority:016x}/{}", object.spec.tier, object.name).into()
}

fn problems(policy: &Arc<str>, invalid: Vec<Invalid>) -> Vec<Problem> {
    let problems = invalid.into_iter();
    problems
        .map(|Invalid { field, reason }| Problem {
            policy: policy.clone(),
            field: format!("spec.{field}"),
            reason,
        })
        .collect()
}

/// The names of ports in rules, sorted.
fn port_names(rules: &[PolicyRule]) -> Vec<PortName> {
    let ports = rules.iter().filter_map(|rule| rule.ports.as_ref());
    let mut names: Vec<_> = ports.flat_map(|ports| &ports.names).cloned().collect();
    names.sort();
    names.dedup();
    names
}

/// Whether the policy isolates pods for ingress and for egress.
fn directions(spec: &PolicySpec, invalid: &mut Vec<Invalid>) -> [bool; 2] {
    let types = spec.policy_types.as_deref().unwrap_or_default();
    if types.is_empty() {
        let has_egress_rule = spec.egress.as_ref().is_some_and(|rules| !rules.is_empty());
        return [true, has_egress_rule];
    }
    for (position, name) in types.iter().enumerate() {
        if !["Ingress", "Egress"].contains(&name.as_str()) {
            let reason = Reason::PolicyType(name.clone());
            invalid.push(Invalid::new(format!("policyTypes[{position}]"), reason));
        }
    }
    ["Ingress", "Egress"].map(|name| types.iter().any(|found| found == name))
}

/// Leaves out the invalid rules.
fn valid_rules<'a>(
    direction: Direction,
    namespace: &str,
    rules: impl Iterator<Item = (Option<&'a [PolicyPeer]>, Option<&'a [PolicyPort]>)>,
    invalid: &mut Vec<Invalid>,
) -> Vec<PolicyRule> {
    let list = match direction {
        Direction::Ingress => "ingress",
        Direction::Egress => "egress",
    };
    let mut valid = Vec::new();
    for (position, (peers, ports)) in rules.enumerate() {
        let (peers, ports) = (peers.unwrap_or_default(), ports.unwrap_or_default());
        match PolicyRule::new(direction, namespace, peers, ports) {
            Ok(rule) => valid.push(rule),
            Err(error) => invalid.push(error.within(&format!("{list}[{position}]"))),
        }
    }
    valid
}
