//! The nftables table `inet heddle_policy`, from a compiled rule set or its changes.
//!
//! Packets of new connections are compared in both directions: `egress` maps the address of an isolated local pod to the chain of
//! what it may reach, `ingress` to the chain of who may reach it. The cost per packet depends on the number of rules in these chains
//! only, not on that of pods and policies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink::nft::{Chain, Element, Expr, Hook, Key, NetworkSet, Set, Transaction, Type, Value};
use policy::{
    ChainName, Changes, Direction, Elements, Peer, Ports, Rule, RuleSet, Service, SetBase, SetName,
    Verdict,
};

const FORWARD: &str = "forward";
const INPUT: &str = "input";
const OUTPUT: &str = "output";
/// The rules that packets of new connections pass.
const PODS: &str = "pods";
/// Rejects what no NetworkPolicy allows.
const REFUSE: &str = "refuse";
/// Drops what a ClusterNetworkPolicy denies.
const DENY: &str = "deny";

/// The names of the fixed sets and maps for an address family.
struct Names {
    is_ipv4: bool,
    /// Addresses of pods of this node.
    known: &'static str,
    /// Pairs of an address of a pod and itself.
    own: &'static str,
    /// Chains for connections from a pod.
    egress: &'static str,
    /// Chains for connections to a pod.
    ingress: &'static str,
}

const FAMILIES: [Names; 2] = [
    Names {
        is_ipv4: true,
        known: "known4",
        own: "own4",
        egress: "egress4",
        ingress: "ingress4",
    },
    Names {
        is_ipv4: false,
        known: "known6",
        own: "own6",
        egress: "egress6",
        ingress: "ingress6",
    },
];

/// Everything that the table depends on, except for the compiled rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    /// The bridge of the pods.
    pub bridge: String,
    /// The pod CIDRs of this node. Addresses in them that are not known are dropped.
    pub pod_cidrs: Vec<IpNetwork>,
}

/// Fills the transaction that replaces the whole table. `known` contains the addresses of all pods of this node.
pub(super) fn replace(
    transaction: &mut Transaction,
    settings: &Settings,
    known: &BTreeSet<IpAddr>,
    rules: &RuleSet,
) {
    // nftables cannot delete a table that may be missing, hence the first `add`.
    transaction.add_table();
    transaction.delete_table();
    transaction.add_table();
    for names in &FAMILIES {
        let (address, pair) = match names.is_ipv4 {
            true => (Type::Ipv4Address, Type::Ipv4Pair),
            false => (Type::Ipv6Address, Type::Ipv6Pair),
        };
        for (name, key, verdicts) in [
            (names.known, address, false),
            (names.own, pair, false),
            (names.egress, address, true),
            (names.ingress, address, true),
        ] {
            transaction.add_set(&Set {
                name,
                key,
                verdicts,
            });
        }
    }
    for (name, elements) in &rules.sets {
        add_set(transaction, name, elements);
    }
    for (name, hook) in [
        (REFUSE, None),
        (DENY, None),
        (PODS, None),
        (FORWARD, Some(Hook::FORWARD)),
        (INPUT, Some(Hook::LATE_INPUT)),
        (OUTPUT, Some(Hook::OUTPUT)),
    ] {
        transaction.add_chain(&Chain { name, hook });
    }
    for (chain, rule) in fixed_rules(settings) {
        transaction.add_rule(chain, rule, None);
    }
    add_chains(transaction, rules, rules.chains.keys());
    change_known(transaction, known.iter().copied(), true);
    change_entries(transaction, Direction::Egress, &rules.egress, true);
    change_entries(transaction, Direction::Ingress, &rules.ingress, true);
}

/// Fills the transaction for changes of the rules. `rules` is the new rule set.
pub(super) fn update(transaction: &mut Transaction, changes: &Changes, rules: &RuleSet) {
    for name in &changes.added_sets {
        if let Some(elements) = rules.sets.get(name) {
            add_set(transaction, name, elements);
        }
    }
    for (name, elements) in &changes.elements {
        transaction.delete_elements(name.as_str(), &keys(&elements.removed));
        transaction.add_elements(name.as_str(), &keys(&elements.added));
    }
    add_chains(transaction, rules, changes.added_chains.iter());
    for name in &changes.replaced_chains {
        transaction.flush_chain(name.as_str());
        add_rules(transaction, rules, name);
    }
    for (direction, entries) in [
        (Direction::Egress, &changes.egress),
        (Direction::Ingress, &changes.ingress),
    ] {
        change_entries(transaction, direction, &entries.removed, false);
        change_entries(transaction, direction, &entries.added, true);
    }
    // A chain can only be deleted after all rules that refer to it.
    for name in &changes.removed_chains {
        transaction.flush_chain(name.as_str());
    }
    for name in &changes.removed_chains {
        transaction.delete_chain(name.as_str());
    }
    for name in &changes.removed_sets {
        transaction.delete_set(name.as_str());
    }
}

/// Adds addresses to the sets of pods of this node, or removes them.
pub(super) fn change_known(
    transaction: &mut Transaction,
    addresses: impl Iterator<Item = IpAddr> + Clone,
    is_present: bool,
) {
    for names in &FAMILIES {
        let addresses = addresses
            .clone()
            .filter(|address| address.is_ipv4() == names.is_ipv4);
        let own = addresses.clone().map(|address| Key::pair(address).into());
        let addresses = addresses.map(|address| Key::from(address).into());
        change(transaction, names.known, addresses.collect(), is_present);
        change(transaction, names.own, own.collect(), is_present);
    }
}

fn change(transaction: &mut Transaction, set: &str, elements: Vec<Element>, is_present: bool) {
    match is_present {
        true => transaction.add_elements(set, &elements),
        false => transaction.delete_elements(set, &elements),
    }
}

fn change_entries(
    transaction: &mut Transaction,
    direction: Direction,
    entries: &BTreeMap<IpAddr, ChainName>,
    is_present: bool,
) {
    for names in &FAMILIES {
        let map = match direction {
            Direction::Egress => names.egress,
            Direction::Ingress => names.ingress,
        };
        let entries = entries
            .iter()
            .filter(|(address, _)| address.is_ipv4() == names.is_ipv4);
        let elements = entries.map(|(address, chain)| Element {
            key: (*address).into(),
            value: is_present.then(|| Value::Jump(chain.as_str().to_owned())),
            comment: None,
        });
        change(transaction, map, elements.collect(), is_present);
    }
}

fn add_set(transaction: &mut Transaction, name: &SetName, elements: &Elements) {
    let is_ipv4 = name.is_ipv4();
    let name = name.as_str();
    let key = match (elements, is_ipv4) {
        (Elements::Networks(networks), _) => {
            transaction.add_network_set(&NetworkSet { name, is_ipv4 });
            let networks: Vec<_> = networks.iter().copied().collect();
            return transaction.add_networks(name, &networks);
        }
        (Elements::Addresses(_), true) => Type::Ipv4Address,
        (Elements::Addresses(_), false) => Type::Ipv6Address,
        (Elements::SharedAddresses(_), _) => numbered_address(is_ipv4),
        (Elements::Services(_), true) => Type::Ipv4Service,
        (Elements::Services(_), false) => Type::Ipv6Service,
        (Elements::SharedServices(_), _) => numbered_service(is_ipv4),
    };
    transaction.add_set(&Set {
        name,
        key,
        verdicts: false,
    });
    transaction.add_elements(name, &keys(elements));
}

fn numbered_address(is_ipv4: bool) -> Type {
    match is_ipv4 {
        true => Type::Ipv4Numbered,
        false => Type::Ipv6Numbered,
    }
}

fn numbered_service(is_ipv4: bool) -> Type {
    match is_ipv4 {
        true => Type::Ipv4ServiceNumbered,
        false => Type::Ipv6ServiceNumbered,
    }
}

/// The elements of a set of addresses or services. A set of networks never changes.
fn keys(elements: &Elements) -> Vec<Element> {
    let service =
        |(address, protocol, port): &Service| Key::service_at(*address, protocol.number(), *port);
    let keys: Vec<Key> = match elements {
        Elements::Addresses(elements) => elements.iter().copied().map(Key::from).collect(),
        Elements::SharedAddresses(elements) => elements
            .iter()
            .map(|(number, address)| Key::from(*address).numbered(*number))
            .collect(),
        Elements::Services(elements) => elements.iter().map(service).collect(),
        Elements::SharedServices(elements) => elements
            .iter()
            .map(|(number, element)| service(element).numbered(*number))
            .collect(),
        Elements::Networks(_) => Vec::new(),
    };
    keys.into_iter().map(Element::from).collect()
}

/// Rules may refer to other new chains, so all chains exist before the first rule.
fn add_chains<'a>(
    transaction: &mut Transaction,
    rules: &RuleSet,
    names: impl Iterator<Item = &'a ChainName> + Clone,
) {
    for name in names.clone() {
        transaction.add_chain(&Chain {
            name: name.as_str(),
            hook: None,
        });
    }
    names.for_each(|name| add_rules(transaction, rules, name));
}

fn add_rules(transaction: &mut Transaction, rules: &RuleSet, name: &ChainName) {
    let Some(chain) = rules.chains.get(name) else {
        return;
    };
    for rule in &chain.rules {
        let comment: String = rule.policy.chars().take(MAX_COMMENT).collect();
        for expression in decide(rule, name.direction()) {
            transaction.add_rule(name.as_str(), expression, Some(&comment));
        }
    }
    transaction.add_rule(name.as_str(), end_with(&chain.otherwise), None);
}

/// `return` leads to the next direction. The chains do not use `accept`, which would skip it.
fn end_with(verdict: &Verdict) -> Expr {
    match verdict {
        Verdict::Allow => Expr::return_from_chain(),
        Verdict::Refuse => Expr::jump(REFUSE),
        Verdict::Deny => Expr::jump(DENY),
        Verdict::Continue(next) => Expr::goto(next.as_str()),
    }
}

/// The chain to which a rule with the verdict refers.
fn target(verdict: &Verdict) -> Option<&str> {
    match verdict {
        Verdict::Allow => None,
        Verdict::Refuse => Some(REFUSE),
        Verdict::Deny => Some(DENY),
        Verdict::Continue(next) => Some(next.as_str()),
    }
}

/// The maximum length of a comment in bytes.
const MAX_COMMENT: usize = 127;

/// The nftables rules for a rule of a policy: one for each address family and range of ports.
fn decide(rule: &Rule, direction: Direction) -> Vec<Expr> {
    let peers = match &rule.peer {
        Peer::Any => vec![Expr::default()],
        Peer::Set(sets) => names(sets)
            .map(|(is_ipv4, set)| {
                let peer = peer_in_set(direction, is_ipv4, set);
                match sets.number {
                    Some(number) => peer.numbered(numbered_address(is_ipv4), number),
                    None => peer,
                }
            })
            .collect(),
        Peer::Blocks {
            networks,
            nodes,
            all_nodes,
        } => {
            let networks = names(networks).filter_map(|(is_ipv4, set)| {
                let mut all_nodes = names(all_nodes);
                let (_, all_nodes) = all_nodes.find(|(other, _)| *other == is_ipv4)?;
                Some(peer_in_set(direction, is_ipv4, set).but_not_in_set(all_nodes))
            });
            let nodes = names(nodes).map(|(is_ipv4, set)| peer_in_set(direction, is_ipv4, set));
            networks.chain(nodes).collect()
        }
    };
    let ports = match &rule.ports {
        Ports::All => vec![Expr::default()],
        Ports::Ranges(ranges) => ranges
            .iter()
            .map(|range| Expr::destination_ports(range.protocol.number(), range.first, range.last))
            .collect(),
        Ports::Services(sets) => names(sets)
            .map(|(is_ipv4, set)| {
                let service = Expr::service_in_set(is_ipv4, set);
                match sets.number {
                    Some(number) => service.numbered(numbered_service(is_ipv4), number),
                    None => service,
                }
            })
            .collect(),
    };
    let pairs = peers.iter().flat_map(|peer| {
        ports.iter().map(|port| {
            peer.clone()
                .then(port.clone())
                .then(end_with(&rule.verdict))
        })
    });
    pairs.collect()
}

fn peer_in_set(direction: Direction, is_ipv4: bool, set: &str) -> Expr {
    match (direction, is_ipv4) {
        (Direction::Ingress, true) => Expr::source_v4_in_set(set),
        (Direction::Ingress, false) => Expr::source_v6_in_set(set),
        (Direction::Egress, true) => Expr::destination_v4_in_set(set),
        (Direction::Egress, false) => Expr::destination_v6_in_set(set),
    }
}

/// The existing sets of both families, with whether they contain IPv4 addresses.
fn names(sets: &SetBase) -> impl Iterator<Item = (bool, &str)> {
    let families = [(true, &sets.ipv4), (false, &sets.ipv6)];
    families
        .into_iter()
        .filter_map(|(is_ipv4, set)| Some((is_ipv4, set.as_ref()?.as_str())))
}

fn fixed_rules(settings: &Settings) -> Vec<(&'static str, Expr)> {
    let to_pods = || Expr::output_interface(&settings.bridge, true);
    // Pods of one node reach each other through the gateway. A redirect would make them try without it.
    let redirects = FAMILIES.iter().map(|names| {
        let redirect = to_pods().then(Expr::redirect(names.is_ipv4));
        (OUTPUT, redirect.then(Expr::drop_packet()))
    });
    let mut rules: Vec<_> = redirects.collect();
    for chain in [FORWARD, INPUT, OUTPUT] {
        // Packets of the original direction are compared each time, so that a change ends existing connections, too.
        rules.extend([
            (chain, Expr::ct_direction_reply().then(Expr::accept())),
            (chain, Expr::ct_state_related().then(Expr::accept())),
        ]);
    }
    rules.push((FORWARD, Expr::jump(PODS)));
    for names in &FAMILIES {
        let (from, to) = match names.is_ipv4 {
            true => (
                Expr::source_v4_vmap(names.egress),
                Expr::destination_v4_vmap(names.ingress),
            ),
            false => (
                Expr::source_v6_vmap(names.egress),
                Expr::destination_v6_vmap(names.ingress),
            ),
        };
        let from_known = match names.is_ipv4 {
            true => Expr::source_v4_in_set(names.known),
            false => Expr::source_v6_in_set(names.known),
        };
        let cidrs = settings.pod_cidrs.iter();
        for cidr in cidrs.filter(|cidr| cidr.is_ipv4() == names.is_ipv4) {
            // Pods that the daemon does not know yet.
            let unknown = [
                Expr::source_missing_in_set(*cidr, names.known),
                Expr::destination_missing_in_set(*cidr, names.known),
            ];
            rules.extend(unknown.map(|rule| (PODS, rule.counted().then(Expr::drop_packet()))));
        }
        // Connections from a pod to its own node.
        let from_pods = Expr::input_interface(&settings.bridge, true);
        rules.push((INPUT, from_pods.then(from.clone())));
        rules.extend([(PODS, from), (PODS, to)]);
        // With IPVS, packets from a pod to a Service pass this hook instead of `forward`.
        rules.push((OUTPUT, from_known.then(Expr::jump(PODS))));
    }
    // So do those of other hosts to a node port or a load balancer.
    let from_outside = to_pods().then(Expr::source_is_local(false));
    rules.push((OUTPUT, from_outside.then(Expr::jump(PODS))));
    for chain in [REFUSE, DENY] {
        let own = FAMILIES
            .iter()
            .map(|names| Expr::addresses_in_set(names.is_ipv4, names.own));
        let exceptions = own.chain(Expr::neighbour_discovery());
        rules.extend(exceptions.map(|packets| (chain, packets.then(Expr::accept()))));
        rules.push((chain, Expr::default().counted()));
    }
    rules.push((REFUSE, Expr::reject_tcp()));
    rules.push((REFUSE, Expr::reject_prohibited()));
    rules.push((DENY, Expr::drop_packet()));
    rules
}

/// The use counts that the chains must have: a chain is used by its own rules, and by the elements and rules that jump to it.
/// Other counts mean that another program has changed the table.
pub(super) fn expected_uses(settings: &Settings, rules: &RuleSet) -> BTreeMap<String, u32> {
    let mut uses: BTreeMap<String, u32> = BTreeMap::new();
    let mut count = |chain: &str, number: usize| {
        let number = u32::try_from(number).unwrap_or(u32::MAX);
        *uses.entry(chain.to_owned()).or_default() += number;
    };
    for (chain, _) in fixed_rules(settings) {
        count(chain, 1);
    }
    // The jumps from `forward` and `output`, which has another one for each family.
    count(PODS, 2 + FAMILIES.len());
    for (name, chain) in &rules.chains {
        let rules = chain.rules.iter();
        let rules = rules.map(|rule| (decide(rule, name.direction()).len(), &rule.verdict));
        for (number, verdict) in rules.chain([(1, &chain.otherwise)]) {
            count(name.as_str(), number);
            if let Some(target) = target(verdict) {
                count(target, number);
            }
        }
    }
    for name in rules.egress.values().chain(rules.ingress.values()) {
        count(name.as_str(), 1);
    }
    uses
}
