//! Classes of isolated pods and their chains.
//!
//! Local pods that are selected by the same policies form a [`Class`] and share one chain.
//! [`Chains`] reference-counts each chain: the first use builds it and acquires its sets, and
//! releasing the last use releases the sets. Every change to a chain is written to [`Output`].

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
use crate::rules::{Chain, ChainRule, Peer, Ports, Verdict};
use crate::sets::Sets;

/// What pods that share a chain have in common.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Class {
    direction: Direction,
    /// The [`Policy::number`] of each policy that isolates the pods.
    policies: Vec<u64>,
    /// Named ports of ingress rules, resolved for these pods.
    ports: Vec<(PortName, u16)>,
    has_unknown_labels: bool,
    /// The chain of the next tier, if there is one.
    next: Option<ChainName>,
}

/// The policies of a tier that select a pod.
pub struct SelectingPolicies<'a> {
    pub direction: Direction,
    /// Sorted by key.
    pub policies: Vec<Arc<Policy>>,
    pub pod_ports: &'a [NamedPort],
    /// Whether the pod's labels are unknown. `policies` then includes all policies that may select
    /// the pod.
    pub has_unknown_labels: bool,
    /// The next tier's chain. The caller has already acquired it, and transfers that use to this
    /// tier's chain.
    pub next: Option<ChainName>,
}

/// The chains in use, with their reference counts.
#[derive(Debug, Default)]
pub struct Chains {
    names: HashMap<Arc<Class>, ChainName>,
    chains: HashMap<ChainName, UsedChain>,
    /// The address range of pods that haven't been passed to the compiler yet.
    unlisted: Option<Arc<Definition>>,
    /// Whether `unlisted` has changed since the chains were built.
    is_outdated: bool,
}

#[derive(Debug)]
struct UsedChain {
    class: Arc<Class>,
    policies: Vec<Arc<Policy>>,
    /// The sets that the chain's rules have acquired.
    sets: Vec<Arc<Definition>>,
    /// Number of addresses in the class, plus the number of chains that continue to this one.
    uses: usize,
}

impl Chains {
    /// Acquires the chain for the pods that these policies select. The first use adds the chain to
    /// the rule set.
    pub fn acquire(
        &mut self,
        selecting: SelectingPolicies<'_>,
        sets: &mut Sets,
        cluster: &Cluster,
        output: &mut Output,
    ) -> ChainName {
        let class = Class::new(&selecting);
        if let Some(name) = self.names.get(&class)
            && let Some(chain) = self.chains.get_mut(name)
        {
            chain.uses += 1;
            let name = name.clone();
            // The existing chain already holds a use of the next tier's chain, so the caller's use
            // is not needed.
            if let Some(next) = &class.next {
                self.release(next, sets, output);
            }
            return name;
        }
        let name = self.free_name(&class, &selecting.policies);
        let class = Arc::new(class);
        let mut chain = UsedChain {
            class: class.clone(),
            policies: selecting.policies,
            sets: Vec::new(),
            uses: 1,
        };
        let rules = chain.build(self.unlisted.as_ref(), sets, cluster, output);
        output.set_chain(&name, Some(rules));
        self.chains.insert(name.clone(), chain);
        self.names.insert(class, name.clone());
        name
    }

    /// Picks an unused name for a new class's chain.
    fn free_name(&self, class: &Class, policies: &[Arc<Policy>]) -> ChainName {
        let name_with = |hash| ChainName::new(class.direction.chain_prefix(), hash);
        let is_used = |hash| self.chains.contains_key(&name_with(hash));
        name_with(free_hash(class.stable_hash(policies), is_used))
    }

    /// Releases one use of a chain. Releasing the last use removes the chain from the rule set, and
    /// releases its sets and the next tier's chain.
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

    /// Sets the address range of unlisted pods. Takes effect at the next
    /// [`update_policies`](Self::update_policies).
    pub fn set_unlisted(&mut self, unlisted: Option<Definition>) {
        if self.unlisted.as_deref() != unlisted.as_ref() {
            self.unlisted = unlisted.map(Arc::new);
            self.is_outdated = true;
        }
    }

    /// Swaps new policy versions into the chains that contain the old versions, and rebuilds those
    /// chains. If the range of unlisted pods has changed, rebuilds all chains.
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
                // `Err` means that the chain does not contain the policy.
                if let Ok(position) = chain.policies.binary_search_by(by_key) {
                    chain.policies[position] = policy.clone();
                    is_changed = true;
                }
            }
            if is_changed {
                // Release the previous sets last, so that sets used by both versions are left
                // untouched.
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

/// Converts a definition to a peer. `acquire` returns a definition's sets. Address blocks need two
/// extra sets for the nodes' overlay addresses; see [`Peer::Blocks`].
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
    /// Computes the selected pods' class. It only includes named ports that some rule uses, so that
    /// pods that differ only in other ports share a chain.
    fn new(selecting: &SelectingPolicies<'_>) -> Self {
        let SelectingPolicies {
            direction,
            policies,
            pod_ports,
            has_unknown_labels,
            next,
        } = selecting;
        let mut names: Vec<&PortName> = match direction {
            Direction::Ingress => policies
                .iter()
                .flat_map(|policy| &policy.ingress_ports)
                .collect(),
            // Named ports in egress rules belong to the peers, not to these pods.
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

    /// The hash used in the chain's name. It is based on the policies' keys, because their numbers
    /// change across restarts. Reordering the inputs would change the names in the kernel.
    fn stable_hash(&self, policies: &[Arc<Policy>]) -> u64 {
        let mut hash = StableHash::new(self.direction.chain_prefix());
        hash.add_number(policies.len() as u64);
        for policy in policies {
            hash.add(&policy.key);
        }
        for (port, number) in &self.ports {
            hash.add(port.protocol.name());
            hash.add(&port.name);
            hash.add_number(u64::from(*number));
        }
        if self.has_unknown_labels {
            hash.add("unknown labels");
        }
        if let Some(next) = &self.next {
            hash.add(next.as_str());
        }
        hash.finish()
    }

    /// The verdict for a rule of `policy` with this action; `None` if the rule is left out of the
    /// chain.
    fn verdict_of(&self, policy: &Policy, action: Action) -> Option<Verdict> {
        // A policy that might not select the pod must not allow anything. Its `Pass` could skip a
        // `Deny` or an `Accept`, so it denies instead.
        let is_uncertain = self.has_unknown_labels && policy.selects_by_labels();
        match action {
            Action::Accept if is_uncertain => None,
            Action::Pass if is_uncertain => Some(Verdict::Deny),
            Action::Accept => Some(Verdict::Allow),
            Action::Deny => Some(Verdict::Deny),
            Action::Pass => Some(self.verdict_of_next_tier()),
        }
    }

    /// The verdict that leaves a connection to the next tier. After the last tier, the connection
    /// is allowed.
    fn verdict_of_next_tier(&self) -> Verdict {
        self.next.clone().map_or(Verdict::Allow, Verdict::Continue)
    }

    /// A rule's numeric ports, or `None` if it only has named ports that these pods don't define.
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
        if ranges.is_empty() {
            return None;
        }
        Some(Ports::Ranges(ports::merge(ranges)))
    }

    /// Resolves a named port for the pods in this class.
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
    /// Builds the chain from the rules of all its policies. Acquires the sets that the rules use,
    /// and records them in `self.sets`; the caller releases the previous ones. `unlisted` is the
    /// address range of unlisted pods.
    fn build(
        &mut self,
        unlisted: Option<&Arc<Definition>>,
        sets: &mut Sets,
        cluster: &Cluster,
        output: &mut Output,
    ) -> Chain {
        let mut used_sets = Vec::new();
        let mut acquire = |definition: &Arc<Definition>| {
            used_sets.push(definition.clone());
            sets.acquire(definition, cluster, output)
        };
        // A pod selected by NetworkPolicies only accepts what they allow. The other tiers pass
        // unmatched connections on to the next tier.
        let is_isolating = self
            .policies
            .iter()
            .any(|policy| policy.tier == Tier::Namespace);
        let mut rules = Vec::new();
        let mut deferred_rules = Vec::new();
        for policy in &self.policies {
            for rule in policy.rules(self.class.direction).unwrap_or_default() {
                let Some(verdict) = self.class.verdict_of(policy, rule.action) else {
                    continue;
                };
                let ports = self.class.ports_of(rule);
                let mut destination = &mut rules;
                if let Some(unlisted) = unlisted
                    && let Some(pending_ports) = pending_ports(rule, ports.as_ref())
                {
                    // NetworkPolicy rules can only allow, so rules with a definite result can go
                    // first. In the other tiers, order matters.
                    if is_isolating {
                        destination = &mut deferred_rules;
                    }
                    // The pending rule goes before the sets, because a listed pod's address may
                    // already belong to a newer pod that is still missing.
                    destination.push(ChainRule {
                        peer: peer_of(unlisted, &mut acquire),
                        ports: pending_ports,
                        verdict: Verdict::Pending,
                        policy: policy.name.clone(),
                    });
                }
                for (peer, ports) in matches_of(rule, ports.as_ref(), &mut acquire) {
                    destination.push(ChainRule {
                        peer,
                        ports,
                        verdict: verdict.clone(),
                        policy: policy.name.clone(),
                    });
                }
            }
        }
        rules.append(&mut deferred_rules);
        self.sets = used_sets;
        let otherwise = if is_isolating {
            Verdict::Refuse
        } else {
            self.class.verdict_of_next_tier()
        };
        Chain {
            policies: self
                .policies
                .iter()
                .map(|policy| policy.name.clone())
                .collect(),
            rules,
            otherwise,
        }
    }
}

/// Expands a policy rule into (peer, ports) pairs, each of which becomes one chain rule. `acquire`
/// returns a definition's sets.
fn matches_of(
    rule: &PolicyRule,
    numeric_ports: Option<&Ports>,
    mut acquire: impl FnMut(&Arc<Definition>) -> SetBase,
) -> Vec<(Peer, Ports)> {
    let mut matches = Vec::new();
    if let Some(ports) = numeric_ports {
        if let Some(domains) = &rule.domains {
            matches.push((Peer::Domains(domains.clone()), ports.clone()));
        }
        for definition in &rule.peers {
            let peer = match definition {
                Some(definition) => peer_of(definition, &mut acquire),
                None => Peer::Any,
            };
            matches.push((peer, ports.clone()));
        }
    }
    // The sets for named egress ports already include the peers' addresses.
    for services in rule.services() {
        matches.push((Peer::Any, Ports::Services(acquire(services))));
    }
    matches
}

/// The ports on which the rule may match an unlisted pod; `None` if the rule does not depend on
/// such pods.
fn pending_ports(rule: &PolicyRule, numeric_ports: Option<&Ports>) -> Option<Ports> {
    if !rule.services().is_empty() {
        // The rule has a named egress port, and the unlisted pod can give that name to any port.
        Some(Ports::All)
    } else if rule.selects_pods() {
        numeric_ports.cloned()
    } else {
        None
    }
}
