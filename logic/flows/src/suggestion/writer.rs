//! Names the policies and assembles their specifications.

use std::collections::BTreeSet;

use policy::{
    ClusterNetworkPolicy, EgressRule, IngressRule, LabelSelector, NetworkPolicy, PolicySpec,
};

use super::blocks::MAX_PUBLIC;
use super::domains;
use super::needs::Needs;
use super::permissions::Permissions;
use crate::end::Workload;
use crate::objects::Objects;
use crate::wording::list;

/// Keeps the names apart from those of policies that people have written, which applying would replace.
const PREFIX: &str = "observed";
const DEFAULT_DENY: &str = "observed-default-deny";
/// Leaves room for the prefix, a namespace and numbers within the 253 characters of a name.
const MAX_NAME: usize = 160;

/// A policy and its purpose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuggestedPolicy<T = NetworkPolicy> {
    /// The pods for which it is.
    pub subject: String,
    /// The policy.
    pub policy: T,
}

pub struct Writer<'a> {
    namespace: &'a str,
    objects: &'a Objects,
    dns: Permissions,
    /// Those that are taken.
    names: BTreeSet<String>,
    policies: Vec<SuggestedPolicy>,
    notes: &'a mut Vec<String>,
}

impl<'a> Writer<'a> {
    /// `dns` is what all pods may do.
    pub fn new(
        namespace: &'a str,
        objects: &'a Objects,
        dns: Permissions,
        notes: &'a mut Vec<String>,
    ) -> Self {
        Self {
            namespace,
            objects,
            dns,
            names: BTreeSet::from([DEFAULT_DENY.to_owned()]),
            policies: Vec::new(),
            notes,
        }
    }

    /// Returns its policies for domain names.
    pub fn add_workload(
        &mut self,
        selector: LabelSelector,
        needs: Needs,
    ) -> Vec<SuggestedPolicy<ClusterNetworkPolicy>> {
        let Needs {
            workloads,
            ingress,
            mut egress,
            domains,
        } = needs;
        if !egress.is_empty() {
            egress.extend(&self.dns);
        }
        let name = self.free_name(workloads.first().map_or("", |first| &first.name));
        let subject = list(
            workloads
                .iter()
                .map(|Workload { kind, name }| format!("{kind} {name}")),
        );
        let for_domains = domains::specs(self.namespace, &selector, &domains)
            .into_iter()
            .zip(1..)
            .map(|(spec, number)| SuggestedPolicy {
                subject: format!("{subject}: domain names"),
                policy: ClusterNetworkPolicy {
                    name: format!("{name}.{}.{number}", self.namespace),
                    spec,
                },
            })
            .collect();
        if !ingress.is_empty() || !egress.is_empty() {
            let spec = self.spec(&name, selector, &ingress, &egress);
            self.add(subject, name, spec);
        }
        for_domains
    }

    /// Adds the policy for all other pods.
    pub fn finish(mut self) -> Vec<SuggestedPolicy> {
        let (name, dns) = (DEFAULT_DENY.to_owned(), self.dns.clone());
        let spec = PolicySpec {
            policy_types: Some(vec!["Ingress".to_owned(), "Egress".to_owned()]),
            ..self.spec(
                &name,
                LabelSelector::default(),
                &Permissions::default(),
                &dns,
            )
        };
        self.add(
            "All pods, also future ones: nothing else but DNS".to_owned(),
            name,
            spec,
        );
        self.note_existing_policies();
        self.policies
    }

    fn add(&mut self, subject: String, name: String, spec: PolicySpec) {
        let namespace = self.namespace.to_owned();
        let policy = NetworkPolicy {
            namespace,
            name,
            spec,
        };
        self.policies.push(SuggestedPolicy { subject, policy });
    }

    /// It isolates the pods only in the directions for which it has rules.
    fn spec(
        &mut self,
        name: &str,
        selector: LabelSelector,
        ingress: &Permissions,
        egress: &Permissions,
    ) -> PolicySpec {
        let mut spec = PolicySpec {
            pod_selector: Some(selector),
            ..PolicySpec::default()
        };
        for (direction, permissions) in [("Ingress", ingress), ("Egress", egress)] {
            let rules = permissions.rules(self.namespace, &self.objects.pod_cidrs);
            if rules.iter().any(|rule| rule.is_widened) {
                self.notes.push(format!(
                    "{name}: {direction} allows all public addresses, because more than {MAX_PUBLIC} were observed"
                ));
            }
            if rules.is_empty() {
                continue;
            }
            spec.policy_types
                .get_or_insert_default()
                .push(direction.to_owned());
            let rules = rules.into_iter().map(|rule| (rule.peers, rule.ports));
            if direction == "Ingress" {
                spec.ingress = Some(
                    rules
                        .map(|(from, ports)| IngressRule { from, ports })
                        .collect(),
                );
            } else {
                spec.egress = Some(rules.map(|(to, ports)| EgressRule { to, ports }).collect());
            }
        }
        spec
    }

    /// A valid name that no other suggested policy has.
    fn free_name(&mut self, workload: &str) -> String {
        let characters = workload.chars().take(MAX_NAME);
        let characters = characters.map(|character| match character.to_ascii_lowercase() {
            valid @ ('a'..='z' | '0'..='9') => valid,
            _ => '-',
        });
        let wanted = format!("{PREFIX}-{}", String::from_iter(characters));
        let wanted = wanted.trim_end_matches('-');
        let mut name = wanted.to_owned();
        for number in 2.. {
            if self.names.insert(name.clone()) {
                break;
            }
            name = format!("{wanted}-{number}");
        }
        name
    }

    fn note_existing_policies(&mut self) {
        let existing = self.objects.policies.iter();
        let existing = existing.filter(|policy| policy.namespace == self.namespace);
        let (replaced, others): (Vec<_>, Vec<_>) = existing
            .map(|policy| &policy.name)
            .partition(|name| self.names.contains(*name));
        if !replaced.is_empty() {
            self.notes.push(format!(
                "these policies exist and would be replaced: {}",
                list(replaced)
            ));
        }
        if !others.is_empty() {
            self.notes.push(format!(
                "policies add up, so what these allow stays allowed: {}",
                list(others)
            ));
        }
    }
}
