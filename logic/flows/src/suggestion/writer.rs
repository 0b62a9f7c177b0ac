//! Names the policies and assembles their specifications.

use std::collections::BTreeSet;

use policy::{
    ClusterNetworkPolicy, EgressRule, IngressRule, LabelSelector, NetworkPolicy, PolicySpec,
};

use super::blocks::MAX_PUBLIC;
use super::domains;
use super::needs::Needs;
use super::permissions::{Permissions, SuggestedRule};
use crate::end::Workload;
use crate::objects::Objects;
use crate::wording::list;

/// Avoids name clashes with hand-written policies, which would be replaced when the suggestions are
/// applied.
const PREFIX: &str = "observed";
const DEFAULT_DENY: &str = "observed-default-deny";
/// The maximum length of a workload's part in a name. It leaves room for the prefix, a namespace
/// and numbers within the 253 characters of a name.
const MAX_NAME: usize = 160;

/// A policy and its purpose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuggestedPolicy<T = NetworkPolicy> {
    /// A description of the pods that the policy is for.
    pub subject: String,
    pub policy: T,
}

/// Collects the suggested NetworkPolicies of one namespace.
pub struct Writer<'a> {
    namespace: &'a str,
    objects: &'a Objects,
    dns: Permissions,
    /// The policy names already in use.
    names: BTreeSet<String>,
    policies: Vec<SuggestedPolicy>,
    notes: &'a mut Vec<String>,
}

impl<'a> Writer<'a> {
    /// `dns` holds the DNS permissions that every pod gets.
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

    /// Adds the NetworkPolicy for the workloads with this selector, unless they need nothing.
    /// Returns their ClusterNetworkPolicies for domain names.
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
        // A policy with egress rules isolates its pods before the last policy allows DNS, so it
        // must allow DNS itself.
        if !egress.is_empty() {
            egress.extend(&self.dns);
        }
        let name = self.reserve_name(workloads.first().map_or("", |first| &first.name));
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
                    // A ClusterNetworkPolicy is not namespaced, so put the pods' namespace in its
                    // name.
                    name: format!("{name}.{}.{number}", self.namespace),
                    spec,
                },
            })
            .collect();
        if !ingress.is_empty() || !egress.is_empty() {
            let spec = self.build_spec(&name, selector, &ingress, &egress);
            self.add(subject, name, spec);
        }
        for_domains
    }

    /// Adds the policy for all other pods, and returns all policies in the order in which they are
    /// to be created.
    pub fn finish(mut self) -> Vec<SuggestedPolicy> {
        let name = DEFAULT_DENY.to_owned();
        let dns = self.dns.clone();
        let all_pods = LabelSelector::default();
        let no_ingress = Permissions::default();
        let mut spec = self.build_spec(&name, all_pods, &no_ingress, &dns);
        // `build_spec` omits a direction without rules, but this policy must isolate the pods in
        // both.
        spec.policy_types = Some(vec!["Ingress".to_owned(), "Egress".to_owned()]);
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

    /// The specification of the policy `name`. It isolates the pods only in the directions for
    /// which it has rules.
    fn build_spec(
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
        let ingress_rules = self.build_rules(name, "Ingress", ingress);
        if !ingress_rules.is_empty() {
            spec.policy_types
                .get_or_insert_default()
                .push("Ingress".to_owned());
            let rules = ingress_rules.into_iter().map(|rule| IngressRule {
                from: rule.peers,
                ports: rule.ports,
            });
            spec.ingress = Some(rules.collect());
        }
        let egress_rules = self.build_rules(name, "Egress", egress);
        if !egress_rules.is_empty() {
            spec.policy_types
                .get_or_insert_default()
                .push("Egress".to_owned());
            let rules = egress_rules.into_iter().map(|rule| EgressRule {
                to: rule.peers,
                ports: rule.ports,
            });
            spec.egress = Some(rules.collect());
        }
        spec
    }

    /// The rules of the policy `name` for one direction. Adds a note if they allow all public
    /// addresses.
    fn build_rules(
        &mut self,
        name: &str,
        direction: &str,
        permissions: &Permissions,
    ) -> Vec<SuggestedRule> {
        let rules = permissions.rules(self.namespace, &self.objects.pod_cidrs);
        if rules.iter().any(|rule| rule.is_widened) {
            self.notes.push(format!(
                "{name}: {direction} allows all public addresses, because more than {MAX_PUBLIC} were observed"
            ));
        }
        rules
    }

    /// Returns a valid name for the policy of a workload, and reserves it. If another suggested
    /// policy has the name, a number is appended.
    fn reserve_name(&mut self, workload: &str) -> String {
        let characters = workload.chars().take(MAX_NAME);
        let characters = characters.map(|character| match character.to_ascii_lowercase() {
            valid @ ('a'..='z' | '0'..='9') => valid,
            _ => '-',
        });
        let wanted = format!("{PREFIX}-{}", String::from_iter(characters));
        let wanted = wanted.trim_end_matches('-');
        let mut name = wanted.to_owned();
        let mut number = 1;
        while self.names.contains(&name) {
            number += 1;
            name = format!("{wanted}-{number}");
        }
        self.names.insert(name.clone());
        name
    }

    /// Notes which of the namespace's existing policies would be replaced, and which would still
    /// apply alongside the suggested ones.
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
