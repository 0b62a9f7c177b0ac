//! Writes the rules compiled by the `policy` crate to an nftables table.
//!
//! For each direction, a map takes a pod's address to its chain. The per-packet cost depends only
//! on the number of rules in these chains, not on the number of pods and policies.

use std::collections::BTreeMap;
use std::net::IpAddr;

use netlink::nft::{Element, Expr, IpFamily, Key, Transaction, Type, Value};
use policy::{
    ChainName, ChainRule, Changes, Direction, Elements, Peer, PodPort, PortRange, Ports, RuleSet,
    SetBase, SetName, Verdict,
};

use crate::nft::Operation;

/// The table's own chain that rejects what no NetworkPolicy allows.
pub const REFUSE: &str = "refuse";
/// The table's own chain that drops what a ClusterNetworkPolicy denies, and new connections with a
/// pending verdict.
pub const DENY: &str = "deny";

/// The maximum length of a comment in bytes.
const MAX_COMMENT: usize = 127;

/// What differs between the tables with compiled rules.
#[derive(Clone, Copy)]
pub struct Dialect {
    /// Selects the rules that accept a packet immediately, skipping the chain for the connection's
    /// other end.
    pub is_final: fn(&ChainRule) -> bool,
    /// The alternative matches for ranges of destination ports.
    pub ports: fn(&[PortRange]) -> Vec<Expr>,
}

/// For NetworkPolicies, where both ends must allow a packet.
pub const POLICIES: Dialect = Dialect {
    is_final: |_| false,
    ports: |ranges| {
        let matching =
            |it: &PortRange| Expr::destination_ports(it.protocol.number(), it.first, it.last);
        ranges.iter().map(matching).collect()
    },
};

/// Adds all sets, chains and maps. The chains for the verdicts must exist.
pub fn add(transaction: &mut Transaction, rules: &RuleSet, dialect: Dialect) {
    for (name, elements) in &rules.sets {
        add_set(transaction, name, elements);
    }
    add_chains(transaction, rules, rules.chains.keys(), dialect);
    for (direction, entries) in [
        (Direction::Egress, &rules.egress),
        (Direction::Ingress, &rules.ingress),
    ] {
        for family in IpFamily::ALL {
            let key = Type::address(family);
            transaction.add_verdict_map(map(direction, family), key);
        }
        change_entries(transaction, Operation::Add, direction, entries);
    }
}

/// The rules that jump to the source's egress chain and the destination's ingress chain.
pub fn jumps(family: IpFamily) -> [Expr; 2] {
    [
        Expr::source_vmap(family, map(Direction::Egress, family)),
        Expr::destination_vmap(family, map(Direction::Ingress, family)),
    ]
}

/// The name of the verdict map that leads from a pod's address to its chain.
fn map(direction: Direction, family: IpFamily) -> &'static str {
    match direction {
        Direction::Egress => family.choose("egress4", "egress6"),
        Direction::Ingress => family.choose("ingress4", "ingress6"),
    }
}

/// Adds the operations for `changes` to the transaction. `rules` is the new rule set.
pub fn update(transaction: &mut Transaction, changes: &Changes, rules: &RuleSet, dialect: Dialect) {
    for name in &changes.added_sets {
        if let Some(elements) = rules.sets.get(name) {
            add_set(transaction, name, elements);
        }
    }
    for (name, elements) in &changes.elements {
        transaction.delete_elements(name.as_str(), &keys(&elements.removed));
        transaction.add_elements(name.as_str(), &keys(&elements.added));
    }
    add_chains(transaction, rules, changes.added_chains.iter(), dialect);
    for name in &changes.replaced_chains {
        transaction.flush_chain(name.as_str());
        add_rules(transaction, rules, name, dialect);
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

/// Adds or deletes the jumps from pods' addresses to their chains, in the verdict maps of one
/// direction.
fn change_entries(
    transaction: &mut Transaction,
    operation: Operation,
    direction: Direction,
    entries: &BTreeMap<IpAddr, ChainName>,
) {
    for family in IpFamily::ALL {
        let elements: Vec<_> = entries
            .iter()
            .filter(|(address, _)| IpFamily::of(**address) == family)
            .map(|(address, chain)| Element {
                key: (*address).into(),
                value: (operation == Operation::Add)
                    .then(|| Value::Jump(chain.as_str().to_owned())),
                comment: None,
            })
            .collect();
        change(transaction, operation, map(direction, family), &elements);
    }
}

pub fn change(
    transaction: &mut Transaction,
    operation: Operation,
    set: &str,
    elements: &[Element],
) {
    match operation {
        Operation::Add => transaction.add_elements(set, elements),
        Operation::Delete => transaction.delete_elements(set, elements),
    }
}

/// Adds a set of the appropriate key type, along with its elements.
fn add_set(transaction: &mut Transaction, name: &SetName, elements: &Elements) {
    let family = name.family();
    let name = name.as_str();
    let key = match (elements, family) {
        (Elements::Networks(networks), _) => {
            transaction.add_network_set(name, family);
            let networks: Vec<_> = networks.iter().copied().collect();
            transaction.add_networks(name, &networks);
            return;
        }
        (Elements::Addresses(_), _) => Type::address(family),
        (Elements::SharedAddresses(_), _) => numbered_address_type(family),
        (Elements::Services(_), IpFamily::Ipv4) => Type::Ipv4Service,
        (Elements::Services(_), IpFamily::Ipv6) => Type::Ipv6Service,
        (Elements::SharedServices(_), _) => numbered_service_type(family),
    };
    transaction.add_set(name, key);
    transaction.add_elements(name, &keys(elements));
}

fn numbered_address_type(family: IpFamily) -> Type {
    family.choose(Type::Ipv4Numbered, Type::Ipv6Numbered)
}

fn numbered_service_type(family: IpFamily) -> Type {
    family.choose(Type::Ipv4ServiceNumbered, Type::Ipv6ServiceNumbered)
}

/// The elements of an address or service set. Returns nothing for a network set, which is filled by
/// `add_set` and never changes.
fn keys(elements: &Elements) -> Vec<Element> {
    let service =
        |(address, protocol, port): &PodPort| Key::service_at(*address, protocol.number(), *port);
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

/// Adds chains with their rules. Rules may refer to other new chains, so all chains are added
/// before the first rule.
fn add_chains<'a>(
    transaction: &mut Transaction,
    rules: &RuleSet,
    names: impl Iterator<Item = &'a ChainName> + Clone,
    dialect: Dialect,
) {
    for name in names.clone() {
        transaction.add_regular_chain(name.as_str());
    }
    for name in names {
        add_rules(transaction, rules, name, dialect);
    }
}

/// Adds the rules of one chain, each with its policy as the comment, and then the chain's default
/// verdict.
fn add_rules(transaction: &mut Transaction, rules: &RuleSet, name: &ChainName, dialect: Dialect) {
    let Some(chain) = rules.chains.get(name) else {
        return;
    };
    for rule in &chain.rules {
        let comment: String = rule.policy.chars().take(MAX_COMMENT).collect();
        let verdicts = if (dialect.is_final)(rule) {
            vec![Expr::accept()]
        } else {
            verdicts(&rule.verdict)
        };
        for matches in matches(rule, name.direction(), dialect) {
            for verdict in &verdicts {
                let whole = matches.clone().then(verdict.clone());
                transaction.add_rule(name.as_str(), whole, Some(&comment));
            }
        }
    }
    for verdict in verdicts(&chain.otherwise) {
        transaction.add_rule(name.as_str(), verdict, None);
    }
}

/// The final expressions of the nftables rules for a verdict. Allowing uses `return` so that the
/// other direction is still checked; `accept` would skip it.
fn verdicts(verdict: &Verdict) -> Vec<Expr> {
    match verdict {
        Verdict::Allow => vec![Expr::return_from_chain()],
        Verdict::Refuse => vec![Expr::jump(REFUSE)],
        Verdict::Deny => vec![Expr::jump(DENY)],
        // The peer may be a pod that has not been listed yet, so existing connections continue and
        // new ones are dropped. Unlike `ct state established`, a confirmed entry includes UDP flows
        // without replies. A dropped packet never confirms its entry.
        Verdict::Pending => vec![
            Expr::ct_status_confirmed().then(Expr::return_from_chain()),
            Expr::jump(DENY),
        ],
        Verdict::Continue(next) => vec![Expr::goto(next.as_str())],
    }
}

/// The matches for a rule of a policy: one for each address family and port range.
fn matches(rule: &ChainRule, direction: Direction, dialect: Dialect) -> Vec<Expr> {
    let ports = port_matches(&rule.ports, dialect);
    peer_matches(&rule.peer, direction)
        .iter()
        .flat_map(|peer| ports.iter().map(|port| peer.clone().then(port.clone())))
        .collect()
}

/// The alternative matches for the other end of a connection: its source for ingress, its
/// destination for egress.
fn peer_matches(peer: &Peer, direction: Direction) -> Vec<Expr> {
    let in_set = |set: &SetName| match direction {
        Direction::Ingress => Expr::source_in_set(set.family(), set.as_str()),
        Direction::Egress => Expr::destination_in_set(set.family(), set.as_str()),
    };
    match peer {
        // An empty expression matches every packet.
        Peer::Any => vec![Expr::default()],
        Peer::Domains(domains) => super::grants::matches(domains),
        Peer::Set(sets) => names(sets)
            .map(|set| match sets.number {
                Some(number) => in_set(set).numbered(numbered_address_type(set.family()), number),
                None => in_set(set),
            })
            .collect(),
        // IP blocks do not apply to the nodes' overlay addresses, which match only if they are in
        // `nodes`.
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

/// The alternative matches for the destination port.
fn port_matches(ports: &Ports, dialect: Dialect) -> Vec<Expr> {
    match ports {
        Ports::All => vec![Expr::default()],
        Ports::Ranges(ranges) => (dialect.ports)(ranges),
        Ports::Services(sets) => names(sets)
            .map(|set| {
                let service = Expr::service_in_set(set.family(), set.as_str());
                match sets.number {
                    Some(number) => service.numbered(numbered_service_type(set.family()), number),
                    None => service,
                }
            })
            .collect(),
    }
}

/// The IPv4 and IPv6 sets, where they exist.
fn names(sets: &SetBase) -> impl Iterator<Item = &SetName> {
    sets.ipv4.iter().chain(&sets.ipv6)
}
