//! Classes of isolated pods and their chains.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::cluster::Cluster;
use crate::definition::Definition;
use crate::direction::Direction;
use crate::names::{ChainName, SetBase, StableHash, free_hash};
use crate::object::NamedPort;
use crate::output::Output;
use crate::policy::{Policy, Tier};
use crate::ports::{self, PortName, PortRange};
use crate::rule::{Action, PolicyRule};
use crate::rules::{Chain, Peer, Ports, Rule, Verdict};
use crate::sets::Sets;

/// What pods that share a chain have in common.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Class {
    direction: Direction,
    /// Numbers of the policies that isolate the pods.
    policies: Vec<u64>,
    /// Named ports of ingress rules, resolved for these pods.
    ports: Vec<(PortName, u16)>,
    has_unknown_labels: bool,
    /// The chain of the next tier, if there is one.
    next: Option<ChainName>,
}

/// The policies of a tier that select a pod.
pub struct Selecting<'a> {
    pub direction: Direction,
    /// In the order of their keys.
    pub policies: Vec<Arc<Policy>>,
    pub pod_ports: &'a [NamedPort],
    /// If so, `policies` includes those that may select the pod.
    pub has_unknown_labels: bool,
    /// The chain of the next tier. Its use then belongs to the chain of this tier.
    pub next: Option<ChainName>,
}

#[derive(Debug, Default)]
pub struct Chains {
    names: HashMap<Arc<Class>, ChainName>,
    chains: HashMap<ChainName, UsedChain>,
    /// The address range of pods that are missing.
    unlisted: Option<Arc<Definition>>,
    /// Whether `unlisted` has changed since the chains were built.
    is_outdated: bool,
}

#[derive(Debug)]
struct UsedChain {
    class: Arc<Class>,
    policies: Vec<Arc<Policy>>,
    /// The set of each rule that uses one.
    sets: Vec<Arc<Definition>>,
    /// Number of addresses in the class, and of chains that continue with this one.
    uses: usize,
}

impl Chains {
    /// Adds a use of the chain for the pods that these policies select. With the first one, the chain becomes part of the rule set.
    pub fn acquire(
        &mut self,
        selecting: Selecting<'_>,
        sets: &mut Sets,
        cluster: &Cluster,
        output: &mut Output,
    ) -> ChainName {
        let class = Class::new(&selecting);
        let name = self.names.get(&class);
        if let Some((name, chain)) = name.and_then(|name| Some((name, self.chains.get_mut(name)?)))
        {
            chain.uses += 1;
            let name = name.clone();
            if let Some(next) = &class.next {
                self.release(next, sets, output);
            }
            return name;
        }
        let name = |number| ChainName::new(class.direction.chain_prefix(), number);
        let is_used = |number| self.chains.contains_key(&name(number));
        let policies = selecting.policies;
        let name = name(free_hash(class.stable_hash(&policies), is_used));
        let class = Arc::new(class);
        let mut chain = UsedChain {
            class: class.clone(),
            policies,
            sets: Vec::new(),
            uses: 1,
        };
        let rules = chain.build(self.unlisted.as_ref(), sets, cluster, output);
        output.set_chain(&name, Some(rules));
        self.chains.insert(name.clone(), chain);
        self.names.insert(class, name.clone());
        name
    }

    /// Removes a use. With the last one, the chain is removed from the rule set.
    pub fn release(&mut self, name: &ChainName, sets: &mut Sets, output: &mut Output) {
        let Some(chain) = self.chains.get_mut(name) else {
            return;
        };
        chain.uses -= 1;
        if chain.uses > 0 {
            return;
        }
        output.set_chain(name, None);
        for definition in &chain.sets {
            sets.release(definition, output);
        }
        let class = chain.class.clone();
        self.names.remove(&class);
        self.chains.remove(name);
        if let Some(next) = &class.next {
            self.release(next, sets, output);
        }
    }

    /// Takes effect with the next [`update_policies`](Self::update_policies).
    pub fn set_unlisted(&mut self, unlisted: Option<Definition>) {
        if self.unlisted.as_deref() != unlisted.as_ref() {
            self.unlisted = unlisted.map(Arc::new);
            self.is_outdated = true;
        }
    }

    /// Replaces previous versions of policies in all chains.
    pub fn update_policies(
        &mut self,
        policies: &BTreeMap<Arc<str>, Arc<Policy>>,
        sets: &mut Sets,
        cluster: &Cluster,
        output: &mut Output,
    ) {
        let is_outdated = std::mem::take(&mut self.is_outdated);
        for (name, chain) in &mut self.chains {
            let mut is_changed = is_outdated;
            for policy in policies.values() {
                let by_key = |other: &Arc<Policy>| other.key.cmp(&policy.key);
                if let Ok(position) = chain.policies.binary_search_by(by_key) {
                    chain.policies[position] = policy.clone();
                    is_changed = true;
                }
            }
            if is_changed {
                // Sets that both versions use stay as they are.
                let previous_sets = std::mem::take(&mut chain.sets);
                let rules = chain.build(self.unlisted.as_ref(), sets, cluster, output);
                output.set_chain(name, Some(rules));
                for definition in &previous_sets {
                    sets.release(definition, output);
                }
            }
        }
    }
}

/// Converts a definition to a peer. `acquire` returns the sets of a definition.
fn peer_of(
    definition: &Arc<Definition>,
    mut acquire: impl FnMut(&Arc<Definition>) -> SetBase,
) -> Peer {
    let Definition::Networks(networks) = &**definition else {
        return Peer::Set(acquire(definition));
    };
    Peer::Blocks {
        networks: acquire(definition),
        nodes: acquire(&Arc::new(Definition::Nodes(Some(networks.clone())))),
        all_nodes: acquire(&Arc::new(Definition::Nodes(None))),
    }
}

impl Class {
    fn new(selecting: &Selecting<'_>) -> Self {
        let Selecting {
            direction,
            policies,
            pod_ports,
            has_unknown_labels,
            next,
        } = selecting;
        let mut names: Vec<&PortName> = match direction {
            Direction::Ingress => policies.iter().flat_map(|p| &p.ingress_ports).collect(),
            Direction::Egress => Vec::new(),
        };
        names.sort();
        names.dedup();
        let numbers = names
            .into_iter()
            .filter_map(|name| Some((name.clone(), name.resolve(pod_ports)?)));
        Self {
            direction: *direction,
            policies: policies.iter().map(|policy| policy.number).collect(),
            ports: numbers.collect(),
            has_unknown_labels: *has_unknown_labels,
            next: next.clone(),
        }
    }

    fn stable_hash(&self, policies: &[Arc<Policy>]) -> u64 {
        let mut hash = StableHash::new(self.direction.chain_prefix());
        hash.add_number(policies.len() as u64);
        policies.iter().for_each(|policy| hash.add(&policy.key));
        for (port, number) in &self.ports {
            hash.add(port.protocol.name());
            hash.add(&port.name);
            hash.add_number(u64::from(*number));
        }
        if self.has_unknown_labels {
            hash.add("unknown labels");
        }
        let next = self.next.iter();
        next.for_each(|next| hash.add(next.as_str()));
        hash.finish()
    }

    /// The numeric ports of a rule; `None` if it has only names that these pods lack.
    fn ports_of(&self, rule: &PolicyRule) -> Option<Ports> {
        let Some(ports) = &rule.ports else {
            return Some(Ports::All);
        };
        let ranges: Vec<_> = ports
            .names
            .iter()
            .filter_map(|name| self.resolve(name))
            .chain(ports.ranges.iter().copied())
            .collect();
        (!ranges.is_empty()).then(|| Ports::Ranges(ports::merge(ranges)))
    }

    fn resolve(&self, name: &PortName) -> Option<PortRange> {
        let (_, number) = self.ports.iter().find(|(port, _)| port == name)?;
        Some(PortRange {
            protocol: name.protocol,
            first: *number,
            last: *number,
        })
    }
}

impl UsedChain {
    /// The rules of all policies. Adds their sets to `self.sets`. `unlisted` is the address range of missing pods.
    fn build(
        &mut self,
        unlisted: Option<&Arc<Definition>>,
        sets: &mut Sets,
        cluster: &Cluster,
        output: &mut Output,
    ) -> Chain {
        let (mut rules, mut deferred) = (Vec::new(), Vec::new());
        let mut used = Vec::new();
        let mut acquire = |definition: &Arc<Definition>| {
            used.push(definition.clone());
            sets.acquire(definition, cluster, output)
        };
        let next = self.class.next.clone();
        let next = next.map_or(Verdict::Allow, Verdict::Continue);
        // A pod that NetworkPolicies select accepts only what they allow. The other tiers leave the rest to the next one.
        let is_isolating = self
            .policies
            .iter()
            .any(|policy| policy.tier == Tier::Namespace);
        for policy in &self.policies {
            let new_rule = |peer, ports, verdict| Rule {
                peer,
                ports,
                verdict,
                policy: policy.name.clone(),
            };
            // A policy that may not select the pod allows nothing. Its `Pass` could skip a `Deny` or an `Accept`, so it denies.
            let is_uncertain = self.class.has_unknown_labels && policy.selects_by_labels();
            for rule in policy.rules(self.class.direction).unwrap_or_default() {
                let verdict = match rule.action {
                    Action::Accept if is_uncertain => continue,
                    Action::Pass if is_uncertain => Verdict::Deny,
                    Action::Accept => Verdict::Allow,
                    Action::Deny => Verdict::Deny,
                    Action::Pass => next.clone(),
                };
                let ports = self.class.ports_of(rule);
                let pending = unlisted.and_then(|unlisted| {
                    let ports = pending_ports(rule, ports.as_ref())?;
                    Some(new_rule(
                        peer_of(unlisted, &mut acquire),
                        ports,
                        Verdict::Pending,
                    ))
                });
                // The rules of NetworkPolicies only allow, so those with a final result can go first. In other tiers, the order matters.
                let rules = if is_isolating && pending.is_some() {
                    &mut deferred
                } else {
                    &mut rules
                };
                // It precedes the sets, because the address of a listed pod can belong to a newer one that is still missing.
                rules.extend(pending);
                if let Some(ports) = &ports {
                    let domains = rule.domains.clone().map(Peer::Domains);
                    rules
                        .extend(domains.map(|peer| new_rule(peer, ports.clone(), verdict.clone())));
                    for peer in &rule.peers {
                        let peer = peer.as_ref().map(|peer| peer_of(peer, &mut acquire));
                        rules.push(new_rule(
                            peer.unwrap_or(Peer::Any),
                            ports.clone(),
                            verdict.clone(),
                        ));
                    }
                }
                for services in rule.services() {
                    let ports = Ports::Services(acquire(services));
                    rules.push(new_rule(Peer::Any, ports, verdict.clone()));
                }
            }
        }
        rules.append(&mut deferred);
        self.sets = used;
        let policies = self.policies.iter();
        Chain {
            policies: policies.map(|policy| policy.name.clone()).collect(),
            rules,
            otherwise: if is_isolating { Verdict::Refuse } else { next },
        }
    }
}

/// The ports on which the rule may match an unlisted pod. `ports` are its numeric ones.
fn pending_ports(rule: &PolicyRule, ports: Option<&Ports>) -> Option<Ports> {
    if rule.services().is_empty() {
        ports.filter(|_| rule.selects_pods()).cloned()
    } else {
        // The pod can give the name to any port.
        Some(Ports::All)
    }
}
