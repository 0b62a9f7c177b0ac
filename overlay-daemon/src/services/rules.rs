//! The table's rules. No rule refers to a specific Service: everything that differs between
//! Services is in the sets.
//!
//! nftables needs the modulus of a random number to be a constant in the rule, and it revalidates a
//! whole verdict map whenever an element is added. We therefore don't keep a chain for every
//! endpoint count. Instead, a frontend's count is rounded up to a power of two, and the chain for
//! that size draws random slots until it hits an occupied one. More than half of the slots are
//! always occupied.

use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;
use netlink::nft::KeyPart::{
    Destination, MaskedSource, Number, OriginalDestination, OriginalPort, OriginalSource, Port,
    Protocol, Random, Source,
};
use netlink::nft::{Chain, Concatenation, Expr, Hook, IpFamily, Op, Transaction};
use node_api::names::{MASQUERADE_MARK, TRANSLATED_MARK};
use services::{Compiler, Group, MAX_ENDPOINTS, Parameter};

use super::sets::Set;

/// After drawing this many empty slots, we draw from the lower half. An endpoint in the upper half
/// thus gets at most 1/256 less than its share.
const DRAWS: usize = 8;

const SERVICES: &str = "services";
const FRONTEND: &str = "frontend";
const SPECIAL: &str = "special";
const SOURCES: &str = "sources";
const LOCAL_POLICY: &str = "local-policy";
const UNSERVED: &str = "unserved";
const REFUSE: &str = "refuse";
const BETWEEN_HOSTS: &str = "between-hosts";
const TRANSLATED: &str = "translated";
const AFFINITY: &str = "affinity";
const MASQUERADE: &str = "source-nat";
const SPECIAL_MASQUERADE: &str = "special-source-nat";
const NEW_SOURCE: &str = "new-source";
const MARKED: &str = "marked";
const LOCAL_POD: &str = "local-pod";
const INPUT: &str = "input";
const FORWARD: &str = "forward";

/// The base chains for new connections. The first translation wins, so they precede the chains of
/// kube-proxy.
const ENTRIES: [(&str, Hook); 2] = [
    ("prerouting", Hook::DNAT_PREROUTING.shifted(-5)),
    ("output", Hook::DNAT_OUTPUT.shifted(-5)),
];
/// The chains that [`Layout::rewrite`] fills.
const CHAINS: [(&str, Option<Hook>); 17] = [
    (SERVICES, None),
    (FRONTEND, None),
    (SPECIAL, None),
    (SOURCES, None),
    (LOCAL_POLICY, None),
    (UNSERVED, None),
    (REFUSE, None),
    (BETWEEN_HOSTS, None),
    (AFFINITY, None),
    (MASQUERADE, None),
    (SPECIAL_MASQUERADE, None),
    (LOCAL_POD, None),
    (NEW_SOURCE, None),
    // The overlay's chain for marked connections (see its `fixed_source` module) runs between
    // `TRANSLATED` and `MARKED`.
    (TRANSLATED, Some(Hook::EARLY_SNAT_POSTROUTING.shifted(-2))),
    (MARKED, Some(Hook::EARLY_SNAT_POSTROUTING)),
    (INPUT, Some(Hook::FIRST_SNAT_INPUT)),
    // Before the iptables FORWARD chain.
    (FORWARD, Some(Hook::FORWARD.shifted(-5))),
];

/// If any of these chains is empty, the table counts as not installed.
pub(super) const REQUIRED_CHAINS: [&str; 5] = [
    ENTRIES[0].0,
    ENTRIES[1].0,
    SERVICES,
    FRONTEND,
    choice_chain(Group::Main),
];

/// Rules paired with their chain's name. Within a chain, they are in evaluation order.
type Rules = Vec<(&'static str, Expr)>;

/// What the rules depend on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    bridge: String,
    pod_cidrs: Vec<IpNetwork>,
    cluster_cidrs: Vec<IpNetwork>,
    /// Whether BGP attracts packets to external addresses.
    has_announced: bool,
    /// Source range netmasks and affinity timeouts, which nftables only accepts as constants in
    /// rules.
    parameters: Vec<Parameter>,
}

impl Layout {
    pub fn new(bridge: &str, compiler: &Compiler) -> Self {
        let environment = compiler.environment();
        Self {
            bridge: bridge.to_owned(),
            pod_cidrs: environment.pod_cidrs.clone(),
            cluster_cidrs: environment.cluster_cidrs.clone(),
            has_announced: !environment.announced.is_empty(),
            parameters: compiler.parameters().collect(),
        }
    }

    /// Adds all chains and rules to a table that has the sets.
    pub fn fill(&self, transaction: &mut Transaction) {
        for (name, hook) in CHAINS {
            transaction.add_chain(&Chain { name, hook });
        }
        for (name, hook) in ENTRIES {
            transaction.add_base_chain(name, hook);
            transaction.add_rule(name, Expr::goto(SERVICES), None);
        }
        for group in [Group::Main, Group::Local] {
            add_choice(transaction, group);
        }
        self.add_rules(transaction);
    }

    /// Replaces a previous layout's rules with this layout's.
    pub fn rewrite(&self, transaction: &mut Transaction) {
        for (name, hook) in CHAINS {
            transaction.add_chain(&Chain { name, hook });
            transaction.flush_chain(name);
        }
        self.add_rules(transaction);
    }

    fn add_rules(&self, transaction: &mut Transaction) {
        for (chain, rule) in [
            self.destination_rules(),
            self.source_rules(),
            self.forward_rules(),
        ]
        .concat()
        {
            transaction.add_rule(chain, rule, None);
        }
    }

    /// The rules for the first packet of a connection, before routing: they translate, refuse or
    /// drop it.
    fn destination_rules(&self) -> Rules {
        let mut rules = Rules::new();
        for family in IpFamily::ALL {
            let key = requested(family);
            let is_in = |set: Set| key.in_set(&set.name(family));
            let has_address =
                Concatenation::new(family, &[Destination]).in_set(&Set::Addresses.name(family));
            rules.extend([
                (SERVICES, is_in(Set::Frontends).then(Expr::goto(FRONTEND))),
                (SERVICES, has_address.then(Expr::goto(REFUSE))),
                (FRONTEND, is_in(Set::Special).then(Expr::jump(SPECIAL))),
                (SPECIAL, is_in(Set::Restricted).then(Expr::jump(SOURCES))),
                (
                    SPECIAL,
                    is_in(Set::Sticky).then(key.and(Source).dnat(&Set::Affinity.name(family))),
                ),
                (
                    SPECIAL,
                    is_in(Set::LocalPolicy).then(Expr::jump(LOCAL_POLICY)),
                ),
                (UNSERVED, is_in(Set::Rejected).then(Expr::goto(REFUSE))),
            ]);
        }
        for parameter in &self.parameters {
            if let Parameter::Mask(mask, prefix) = *parameter {
                rules.push((
                    SOURCES,
                    allowed_source(mask, prefix).then(Expr::return_from_chain()),
                ));
            }
        }
        for inside in self.inside_clients() {
            // Clients inside the cluster use all endpoints despite the policy.
            rules.push((LOCAL_POLICY, inside.then(Expr::return_from_chain())));
        }
        if self.has_announced {
            // A packet to a port without a frontend would loop between this node and the router
            // that sent it.
            for family in IpFamily::ALL {
                let from_router = Concatenation::new(family, &[Destination])
                    .in_set(&Set::Announced.name(family))
                    .then(Expr::input_interface(&self.bridge, Op::NotEqual))
                    .then(Expr::source_is_local(Op::NotEqual))
                    .then(Expr::destination_is_remote(Op::Equal));
                rules.push((SERVICES, from_router.then(Expr::goto(REFUSE))));
            }
        }
        rules.extend([
            (FRONTEND, Expr::goto(choice_chain(Group::Main))),
            (LOCAL_POLICY, Expr::goto(choice_chain(Group::Local))),
            (SOURCES, Expr::drop_packet()),
            (UNSERVED, Expr::drop_packet()),
            // The kernel rate-limits ICMP errors, but not TCP resets.
            (REFUSE, Expr::reject_tcp()),
            (REFUSE, Expr::reject_port_unreachable()),
        ]);
        rules
    }

    /// The rules that see a connection's first packet after DNAT. They record session affinity, and
    /// decide whether to masquerade. To recognise the Service, they look up the original
    /// destination again.
    fn source_rules(&self) -> Rules {
        let mut rules = Rules::new();
        for (family, protocol) in families_and_protocols() {
            let is_in = |set: Set| {
                protocol
                    .clone()
                    .then(original(family).in_set(&set.name(family)))
            };
            let is_translated = |set| Expr::ct_status_dnat().then(is_in(set));
            rules.extend([
                (
                    TRANSLATED,
                    is_translated(Set::Special).then(Expr::goto(SPECIAL_MASQUERADE)),
                ),
                (
                    TRANSLATED,
                    is_translated(Set::Frontends).then(Expr::goto(MASQUERADE)),
                ),
                (INPUT, is_translated(Set::Sticky).then(Expr::goto(AFFINITY))),
                (
                    SPECIAL_MASQUERADE,
                    is_in(Set::Sticky).then(Expr::jump(AFFINITY)),
                ),
                (
                    SPECIAL_MASQUERADE,
                    is_in(Set::Masqueraded).then(Expr::goto(NEW_SOURCE)),
                ),
            ]);
            rules.extend(self.affinity_rules(family, &protocol));
        }
        for family in IpFamily::ALL {
            let is_hairpin = Concatenation::new(family, &[Source, Destination])
                .in_set(&Set::Hairpins.name(family));
            rules.push((LOCAL_POD, is_hairpin.then(Expr::masquerade_randomly())));
        }
        // Replies to local pods pass through this node anyway, so local pods are only masqueraded
        // when they connect to themselves.
        for cidr in &self.pod_cidrs {
            let rule = Expr::source(*cidr, Op::Equal).then(Expr::goto(LOCAL_POD));
            rules.extend([(MASQUERADE, rule.clone()), (SPECIAL_MASQUERADE, rule)]);
        }
        for inside in self.inside_clients() {
            rules.push((SPECIAL_MASQUERADE, inside.then(Expr::goto(NEW_SOURCE))));
        }
        for (family, protocol) in families_and_protocols() {
            // The remaining clients are outside the cluster, and keep their address with the policy
            // `Local`.
            let is_local = protocol.then(original(family).in_set(&Set::LocalPolicy.name(family)));
            rules.push((SPECIAL_MASQUERADE, is_local.then(Expr::return_from_chain())));
        }
        rules.extend([MASQUERADE, SPECIAL_MASQUERADE].map(|chain| (chain, Expr::goto(NEW_SOURCE))));
        rules.extend(self.new_source_rules());
        rules
    }

    /// The rules that masquerade. A connection to another node's pod is only marked here, so that
    /// the overlay can give it a fixed source address that survives a change of path. If the
    /// overlay doesn't translate the connection, the `MARKED` chain masquerades it.
    fn new_source_rules(&self) -> Rules {
        let mut rules = Rules::new();
        for cidr in &self.cluster_cidrs {
            let to_other_node = Expr::destination(*cidr, Op::Equal)
                .then(Expr::output_interface(&self.bridge, Op::NotEqual));
            let mark = Expr::set_mark_bits(MASQUERADE_MARK).then(Expr::accept());
            rules.push((NEW_SOURCE, to_other_node.then(mark)));
        }
        rules.push((NEW_SOURCE, Expr::masquerade_randomly()));
        let marked = Expr::mark_has_any(MASQUERADE_MARK).then(Expr::ct_status_dnat());
        let unmark = Expr::replace_mark_bits(MASQUERADE_MARK, 0);
        rules.push((
            MARKED,
            marked.then(unmark).then(Expr::masquerade_randomly()),
        ));
        rules
    }

    /// The rules that record a client's endpoint, one for each timeout used in this family.
    fn affinity_rules(&self, family: IpFamily, protocol: &Expr) -> Rules {
        let mut rules = Rules::new();
        for parameter in &self.parameters {
            if let Parameter::Timeout(timeout_family, seconds) = *parameter
                && timeout_family == family
            {
                let key = original(family);
                let has_timeout = key.and(Number(seconds)).in_set(&Set::Timeouts.name(family));
                let record = key.and(OriginalSource).record_destination(
                    &Set::Affinity.name(family),
                    Duration::from_secs(seconds.into()),
                );
                let mut rule = protocol.clone().then(has_timeout);
                if family == IpFamily::Ipv6 {
                    // nft 1.0.6 aborts on a rule that adds a key of more than 16 bytes to a map.
                    rule = rule.then(Expr::rest_is_not_saved());
                }
                rules.push((AFFINITY, rule.then(record).then(Expr::return_from_chain())));
            }
        }
        rules
    }

    /// The rules that mark translated connections in which neither end is a pod. The pod rules in
    /// the iptables FORWARD chain don't accept these connections, so that chain recognises them by
    /// the mark.
    fn forward_rules(&self) -> Rules {
        let is_new = Expr::ct_status_unconfirmed().then(Expr::ct_status_dnat());
        let mut rules = vec![(FORWARD, is_new.then(Expr::goto(BETWEEN_HOSTS)))];
        for cidr in &self.cluster_cidrs {
            for of_pod in [
                Expr::destination(*cidr, Op::Equal),
                Expr::source(*cidr, Op::Equal),
            ] {
                rules.push((BETWEEN_HOSTS, of_pod.then(Expr::return_from_chain())));
            }
        }
        for (family, protocol) in families_and_protocols() {
            let is_ours = protocol.then(original(family).in_set(&Set::Frontends.name(family)));
            rules.push((
                BETWEEN_HOSTS,
                is_ours.then(Expr::set_ct_mark_bits(TRANSLATED_MARK)),
            ));
        }
        rules
    }

    /// Alternative matches for a client inside the cluster: a pod, or this node.
    fn inside_clients(&self) -> impl Iterator<Item = Expr> {
        let pods = self
            .cluster_cidrs
            .iter()
            .map(|cidr| Expr::source(*cidr, Op::Equal));
        pods.chain([Expr::source_is_local(Op::Equal)])
    }
}

/// The key of the frontend that an untranslated packet is addressed to.
fn requested(family: IpFamily) -> Concatenation {
    Concatenation::new(family, &[Destination, Protocol, Port])
}

/// The key of the frontend to which a translated packet was sent, from its conntrack entry.
fn original(family: IpFamily) -> Concatenation {
    Concatenation::new(family, &[OriginalDestination, Protocol, OriginalPort])
}

/// Every combination of family and protocol match. Rules that use [`original`] need one copy per
/// protocol, or `nft` could not reload its own listing of the ruleset.
fn families_and_protocols() -> impl Iterator<Item = (IpFamily, Expr)> {
    use services::Protocol::{Sctp, Tcp, Udp};
    [Tcp, Udp, Sctp]
        .into_iter()
        .flat_map(|protocol| IpFamily::ALL.map(|family| (family, has_protocol(protocol))))
}

/// Matches a protocol, with any destination port.
fn has_protocol(protocol: services::Protocol) -> Expr {
    Expr::destination_ports(protocol.number(), 0, u16::MAX)
}

/// Matches a client that is in a source range of its frontend with this netmask.
fn allowed_source(mask: IpAddr, prefix: u8) -> Expr {
    let family = IpFamily::of(mask);
    requested(family)
        .and(MaskedSource(mask))
        .and(Number(prefix.into()))
        .in_set(&Set::Sources.name(family))
}

/// The name of the chain that chooses an endpoint of a group.
const fn choice_chain(group: Group) -> &'static str {
    match group {
        Group::Main => "choose",
        Group::Local => "choose-local",
    }
}

/// Adds the chains that translate to an endpoint of a group: one for each size, and the entry that
/// selects it.
fn add_choice(transaction: &mut Transaction, group: Group) {
    let entry = choice_chain(group);
    let translate = |family, slot| {
        requested(family)
            .and(slot)
            .dnat(&Set::Slots(group).name(family))
    };
    transaction.add_regular_chain(entry);
    for size in (0..=MAX_ENDPOINTS.ilog2()).map(|exponent| 1 << exponent) {
        let name = format!("{entry}-{size}");
        transaction.add_regular_chain(&name);
        for family in IpFamily::ALL {
            for modulus in moduli(size) {
                transaction.add_rule(&name, translate(family, Random(modulus)), None);
            }
            let has_size = requested(family)
                .and(Number(size))
                .in_set(&Set::Sizes(group).name(family));
            transaction.add_rule(entry, has_size.then(Expr::jump(&name)), None);
        }
    }
    // A transaction can change the size between two lookups for the same packet, so that none of
    // the chains above translates it. Fall back to slot 0, the only result of a draw modulo 1.
    for family in IpFamily::ALL {
        transaction.add_rule(entry, translate(family, Random(1)), None);
    }
    transaction.add_rule(entry, Expr::goto(UNSERVED), None);
}

/// The modulus of each successive draw of a slot, for a frontend whose number of endpoints is
/// rounded up to `size`.
fn moduli(size: u32) -> Vec<u32> {
    // The sizes 1 and 2 have no empty slots.
    if size <= 2 {
        return vec![size];
    }
    let mut moduli = vec![size; DRAWS];
    // The lower half of the slots is always occupied.
    moduli.push(size / 2);
    moduli
}
