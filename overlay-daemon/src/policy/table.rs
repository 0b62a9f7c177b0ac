//! The nftables table `inet heddle_policy`, from a compiled rule set or its changes.
//!
//! Packets of new connections are compared in both directions: `egress` maps the address of an isolated local pod to the chain of
//! what it may reach, `ingress` to the chain of who may reach it. The cost per packet depends on the number of rules in these chains
//! only, not on that of pods and policies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use model::names::POLICY_LOG_PREFIX;
use netlink::nft::{
    Chain, Element, Expr, Hook, IpFamily, Key, NetworkSet, Op, Set, Transaction, Type, Value,
};
use policy::{
    ChainName, Changes, Direction, Elements, Peer, Ports, Rule, RuleSet, Service, SetBase, SetName,
    Verdict,
};

use crate::nft::{destinations, log_limit};

const FORWARD: &str = "forward";
const INPUT: &str = "input";
const OUTPUT: &str = "output";
/// The rules that packets of new connections pass.
const PODS: &str = "pods";
/// Rejects what no NetworkPolicy allows.
const REFUSE: &str = "refuse";
/// Drops what a ClusterNetworkPolicy denies, and new connections with a pending verdict.
const DENY: &str = "deny";
/// Drops the packets of pods that have not been admitted.
const UNKNOWN: &str = "unknown-pod";

/// More than the logged packets of a few pods within the timeout of [`destinations`].
const MAX_DESTINATIONS: u32 = 8192;

/// The maximum length of a comment in bytes.
const MAX_COMMENT: usize = 127;

/// The fixed sets and maps of an address family.
struct FixedSets {
    family: IpFamily,
    /// Addresses of local pods.
    known: &'static str,
    /// Pairs of a local pod's address and itself, for hairpin traffic.
    own: &'static str,
    /// Verdict map by source address.
    egress: &'static str,
    /// Verdict map by destination address.
    ingress: &'static str,
}

const FIXED_SETS: [FixedSets; 2] = [
    FixedSets {
        family: IpFamily::Ipv4,
        known: "known4",
        own: "own4",
        egress: "egress4",
        ingress: "ingress4",
    },
    FixedSets {
        family: IpFamily::Ipv6,
        known: "known6",
        own: "own6",
        egress: "egress6",
        ingress: "ingress6",
    },
];

/// What the fixed rules depend on.
#[derive(Debug)]
pub(super) struct LocalNetwork {
    pub bridge: String,
    /// Packets with an address in these CIDRs that no known pod has are dropped.
    pub pod_cidrs: Vec<IpNetwork>,
    /// The addresses of the pods of all nodes, as far as they are configured.
    pub cluster_cidrs: Vec<IpNetwork>,
    pub reset: ServiceReset,
    /// The nflog group for refused packets; `None` if the kernel cannot log them.
    pub log_group: Option<u16>,
}

/// How a TCP connection to a Service is refused. With `br_netfilter`, the kernel sends a reset directly to the bridge port, bypassing NAT
/// (`nf_send_reset`, net/ipv4/netfilter/nf_reject_ipv4.c). The client would ignore it, because it comes from the backend's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServiceReset {
    /// The packet gets the Service's address back before it is rejected.
    Rewritten,
    /// By an ICMP error, which passes NAT. For user namespaces, in which nftables may not change packets.
    Icmp,
}

/// What a transaction does with elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Add,
    Delete,
}

/// Adds the whole content to an empty table. `known` contains the addresses of all local pods.
pub(super) fn fill(
    transaction: &mut Transaction,
    network: &LocalNetwork,
    known: &BTreeSet<IpAddr>,
    rules: &RuleSet,
) {
    for sets in &FIXED_SETS {
        let (address, pair) = match sets.family {
            IpFamily::Ipv4 => (Type::Ipv4Address, Type::Ipv4Pair),
            IpFamily::Ipv6 => (Type::Ipv6Address, Type::Ipv6Pair),
        };
        for (name, key, verdicts) in [
            (sets.known, address, false),
            (sets.own, pair, false),
            (sets.egress, address, true),
            (sets.ingress, address, true),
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
    if network.log_group.is_some() {
        log_limit::add_sets(transaction);
        destinations::add_maps(transaction, MAX_DESTINATIONS);
    }
    for (name, hook) in [
        (log_limit::CHAIN, None),
        (UNKNOWN, None),
        (REFUSE, None),
        (DENY, None),
        (PODS, None),
        (FORWARD, Some(Hook::FORWARD)),
        (INPUT, Some(Hook::LATE_INPUT)),
        (OUTPUT, Some(Hook::OUTPUT)),
    ] {
        transaction.add_chain(&Chain { name, hook });
    }
    for (chain, rule) in fixed_rules(network) {
        transaction.add_rule(chain, rule, None);
    }
    add_chains(transaction, rules, rules.chains.keys());
    change_known(transaction, Operation::Add, known.iter());
    change_entries(
        transaction,
        Operation::Add,
        Direction::Egress,
        &rules.egress,
    );
    change_entries(
        transaction,
        Operation::Add,
        Direction::Ingress,
        &rules.ingress,
    );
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
        change_entries(transaction, Operation::Delete, direction, &entries.removed);
        change_entries(transaction, Operation::Add, direction, &entries.added);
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

/// Adds addresses to the sets of local pods, or deletes them.
pub(super) fn change_known<'a>(
    transaction: &mut Transaction,
    operation: Operation,
    addresses: impl Iterator<Item = &'a IpAddr> + Clone,
) {
    for sets in &FIXED_SETS {
        let (known, own): (Vec<Element>, Vec<Element>) = addresses
            .clone()
            .filter(|address| IpFamily::of(**address) == sets.family)
            .map(|address| (Key::from(*address).into(), Key::pair(*address).into()))
            .unzip();
        change(transaction, operation, sets.known, &known);
        change(transaction, operation, sets.own, &own);
    }
}

fn change_entries(
    transaction: &mut Transaction,
    operation: Operation,
    direction: Direction,
    entries: &BTreeMap<IpAddr, ChainName>,
) {
    for sets in &FIXED_SETS {
        let map = match direction {
            Direction::Egress => sets.egress,
            Direction::Ingress => sets.ingress,
        };
        let elements: Vec<_> = entries
            .iter()
            .filter(|(address, _)| IpFamily::of(**address) == sets.family)
            .map(|(address, chain)| Element {
                key: (*address).into(),
                value: (operation == Operation::Add)
                    .then(|| Value::Jump(chain.as_str().to_owned())),
                comment: None,
            })
            .collect();
        change(transaction, operation, map, &elements);
    }
}

fn change(transaction: &mut Transaction, operation: Operation, set: &str, elements: &[Element]) {
    match operation {
        Operation::Add => transaction.add_elements(set, elements),
        Operation::Delete => transaction.delete_elements(set, elements),
    }
}

fn add_set(transaction: &mut Transaction, name: &SetName, elements: &Elements) {
    let (family, name) = (name.family(), name.as_str());
    let key = match (elements, family) {
        (Elements::Networks(networks), _) => {
            let is_ipv4 = family == IpFamily::Ipv4;
            transaction.add_network_set(&NetworkSet { name, is_ipv4 });
            let networks: Vec<_> = networks.iter().copied().collect();
            return transaction.add_networks(name, &networks);
        }
        (Elements::Addresses(_), IpFamily::Ipv4) => Type::Ipv4Address,
        (Elements::Addresses(_), IpFamily::Ipv6) => Type::Ipv6Address,
        (Elements::SharedAddresses(_), _) => numbered_address(family),
        (Elements::Services(_), IpFamily::Ipv4) => Type::Ipv4Service,
        (Elements::Services(_), IpFamily::Ipv6) => Type::Ipv6Service,
        (Elements::SharedServices(_), _) => numbered_service(family),
    };
    transaction.add_set(&Set {
        name,
        key,
        verdicts: false,
    });
    transaction.add_elements(name, &keys(elements));
}

fn numbered_address(family: IpFamily) -> Type {
    match family {
        IpFamily::Ipv4 => Type::Ipv4Numbered,
        IpFamily::Ipv6 => Type::Ipv6Numbered,
    }
}

fn numbered_service(family: IpFamily) -> Type {
    match family {
        IpFamily::Ipv4 => Type::Ipv4ServiceNumbered,
        IpFamily::Ipv6 => Type::Ipv6ServiceNumbered,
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
        for matches in matches(rule, name.direction()) {
            for verdict in verdicts(&rule.verdict) {
                transaction.add_rule(name.as_str(), matches.clone().then(verdict), Some(&comment));
            }
        }
    }
    for verdict in verdicts(&chain.otherwise) {
        transaction.add_rule(name.as_str(), verdict, None);
    }
}

/// The ends of the nftables rules for a verdict. `return` leads to the next direction, which `accept` would skip.
fn verdicts(verdict: &Verdict) -> Vec<Expr> {
    match verdict {
        Verdict::Allow => vec![Expr::return_from_chain()],
        Verdict::Refuse => vec![Expr::jump(REFUSE)],
        Verdict::Deny => vec![Expr::jump(DENY)],
        // Unlike `ct state established`, this includes UDP flows without replies. A dropped packet never confirms its entry.
        Verdict::Pending => vec![
            Expr::ct_status_confirmed().then(Expr::return_from_chain()),
            Expr::jump(DENY),
        ],
        Verdict::Continue(next) => vec![Expr::goto(next.as_str())],
    }
}

/// The matches for a rule of a policy: one for each address family and port range.
fn matches(rule: &Rule, direction: Direction) -> Vec<Expr> {
    let ports = port_matches(&rule.ports);
    peer_matches(&rule.peer, direction)
        .iter()
        .flat_map(|peer| ports.iter().map(|port| peer.clone().then(port.clone())))
        .collect()
}

fn peer_matches(peer: &Peer, direction: Direction) -> Vec<Expr> {
    let in_set = |set: &SetName| match (direction, set.family()) {
        (Direction::Ingress, IpFamily::Ipv4) => Expr::source_v4_in_set(set.as_str()),
        (Direction::Ingress, IpFamily::Ipv6) => Expr::source_v6_in_set(set.as_str()),
        (Direction::Egress, IpFamily::Ipv4) => Expr::destination_v4_in_set(set.as_str()),
        (Direction::Egress, IpFamily::Ipv6) => Expr::destination_v6_in_set(set.as_str()),
    };
    match peer {
        Peer::Any => vec![Expr::default()],
        Peer::Set(sets) => names(sets)
            .map(|set| match sets.number {
                Some(number) => in_set(set).numbered(numbered_address(set.family()), number),
                None => in_set(set),
            })
            .collect(),
        Peer::Blocks {
            networks,
            nodes,
            all_nodes,
        } => names(networks)
            .filter_map(|set| {
                let all_nodes = names(all_nodes).find(|other| other.family() == set.family())?;
                Some(in_set(set).but_not_in_set(all_nodes.as_str()))
            })
            .chain(names(nodes).map(in_set))
            .collect(),
    }
}

fn port_matches(ports: &Ports) -> Vec<Expr> {
    match ports {
        Ports::All => vec![Expr::default()],
        Ports::Ranges(ranges) => ranges
            .iter()
            .map(|range| Expr::destination_ports(range.protocol.number(), range.first, range.last))
            .collect(),
        Ports::Services(sets) => names(sets)
            .map(|set| {
                let service = Expr::service_in_set(set.family() == IpFamily::Ipv4, set.as_str());
                match sets.number {
                    Some(number) => service.numbered(numbered_service(set.family()), number),
                    None => service,
                }
            })
            .collect(),
    }
}

/// The existing sets of both families.
fn names(sets: &SetBase) -> impl Iterator<Item = &SetName> {
    sets.ipv4.iter().chain(&sets.ipv6)
}

fn fixed_rules(network: &LocalNetwork) -> Vec<(&'static str, Expr)> {
    let to_pods = || Expr::output_interface(&network.bridge, Op::Equal);
    // Pods of one node reach each other through the gateway. An ICMP redirect would make them bypass it.
    let mut rules: Vec<_> = FIXED_SETS
        .iter()
        .map(|sets| Expr::redirect(sets.family == IpFamily::Ipv4))
        .map(|redirect| (OUTPUT, to_pods().then(redirect).then(Expr::drop_packet())))
        .collect();
    for chain in [FORWARD, INPUT, OUTPUT] {
        // Each packet of the original direction is evaluated, so that a change ends existing connections, too.
        rules.extend([
            (chain, Expr::ct_direction_reply().then(Expr::accept())),
            (chain, Expr::ct_state_related().then(Expr::accept())),
        ]);
    }
    rules.push((FORWARD, Expr::jump(PODS)));
    for sets in &FIXED_SETS {
        let (from, to, from_known) = match sets.family {
            IpFamily::Ipv4 => (
                Expr::source_v4_vmap(sets.egress),
                Expr::destination_v4_vmap(sets.ingress),
                Expr::source_v4_in_set(sets.known),
            ),
            IpFamily::Ipv6 => (
                Expr::source_v6_vmap(sets.egress),
                Expr::destination_v6_vmap(sets.ingress),
                Expr::source_v6_in_set(sets.known),
            ),
        };
        let cidrs = network.pod_cidrs.iter();
        for cidr in cidrs.filter(|cidr| IpFamily::of(cidr.ip()) == sets.family) {
            // Pods that have not been admitted.
            let unknown = [
                Expr::source_missing_in_set(*cidr, sets.known),
                Expr::destination_missing_in_set(*cidr, sets.known),
            ];
            rules.extend(unknown.map(|rule| (PODS, rule.then(Expr::goto(UNKNOWN)))));
        }
        // Connections from a pod to its own node.
        let from_pods = Expr::input_interface(&network.bridge, Op::Equal);
        rules.push((INPUT, from_pods.then(from.clone())));
        rules.extend([(PODS, from), (PODS, to)]);
        // With IPVS, packets from a pod to a Service pass this hook instead of `forward`.
        rules.push((OUTPUT, from_known.then(Expr::jump(PODS))));
    }
    // So do those of other hosts to a node port or a load balancer.
    let from_outside = to_pods().then(Expr::source_is_local(Op::NotEqual));
    rules.push((OUTPUT, from_outside.then(Expr::jump(PODS))));
    rules.extend(verdict_rules(network.reset));
    if let Some(group) = network.log_group {
        rules.extend(log_rules(network, group).map(|rule| (log_limit::CHAIN, rule)));
    }
    rules
}

/// Logs a refused packet, before a reset changes its destination.
fn log_rules(network: &LocalNetwork, group: u16) -> impl Iterator<Item = Expr> {
    /// `IPPROTO_TCP`.
    const TCP: u8 = 6;
    // Late segments of closed connections, whose sender may be the server.
    let stray = Expr::destination_ports(TCP, 0, u16::MAX).then(Expr::ct_state_invalid());
    let is_outside = |family| {
        let cidrs = network.pod_cidrs.iter().chain(&network.cluster_cidrs);
        cidrs
            .filter(|cidr| IpFamily::of(cidr.ip()) == family)
            .map(|cidr| Expr::source(*cidr, Op::NotEqual))
            .fold(Expr::default(), Expr::then)
    };
    std::iter::once(stray.then(Expr::return_from_chain()))
        .chain(log_limit::rules(is_outside, &Expr::return_from_chain()))
        .chain(destinations::rules())
        .chain([Expr::log(group, POLICY_LOG_PREFIX)])
}

/// The chains [`REFUSE`], [`DENY`] and [`UNKNOWN`].
fn verdict_rules(reset: ServiceReset) -> Vec<(&'static str, Expr)> {
    let mut rules = Vec::new();
    // NetworkPolicies do not apply to a pod that reaches itself through a Service. ClusterNetworkPolicies of the other direction still do.
    for sets in &FIXED_SETS {
        let hairpin = Expr::addresses_in_set(sets.family == IpFamily::Ipv4, sets.own);
        rules.push((REFUSE, hairpin.then(Expr::return_from_chain())));
    }
    for chain in [REFUSE, DENY] {
        let exceptions = Expr::neighbour_discovery().into_iter();
        rules.extend(exceptions.map(|packets| (chain, packets.then(Expr::accept()))));
    }
    let report = Expr::default().counted().then(Expr::jump(log_limit::CHAIN));
    rules.extend([REFUSE, DENY, UNKNOWN].map(|chain| (chain, report.clone())));
    let to_services = match reset {
        ServiceReset::Rewritten => {
            Expr::restore_tcp_destination().map(|restore| restore.then(Expr::reject_tcp()))
        }
        // An ICMP error ends only a connection attempt.
        ServiceReset::Icmp => [
            Expr::ct_status_confirmed().then(Expr::reject_tcp()),
            Expr::ct_status_dnat().then(Expr::reject_prohibited()),
        ],
    };
    rules.extend(to_services.map(|rule| (REFUSE, rule)));
    rules.push((REFUSE, Expr::reject_tcp()));
    rules.push((REFUSE, Expr::reject_prohibited()));
    rules.extend([DENY, UNKNOWN].map(|chain| (chain, Expr::drop_packet())));
    rules
}
