//! The nftables table `inet heddle_policy`: the fixed rules around the [`compiled`] ones.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink::nft::{Chain, Element, Expr, Hook, IpFamily, Key, Op, Transaction, Type};
use node_api::names::POLICY_LOG_PREFIX;
use policy::RuleSet;

use super::link_scope;
use crate::enforcement::compiled::{self, DENY, REFUSE, change};
use crate::enforcement::grants;
use crate::nft::{AddressSet, Operation, destinations, log_limit};

const FORWARD: &str = "forward";
const INPUT: &str = "input";
const OUTPUT: &str = "output";
/// The chain that checks packets to or from pods against the policies.
const PODS: &str = "pods";
/// Drops the packets of pods that have not been admitted.
const UNKNOWN: &str = "unknown-pod";

/// Enough for the packets that a few pods can log within the [`destinations`] timeout.
const MAX_DESTINATIONS: u32 = 8192;

/// The addresses of all local pods.
const KNOWN: AddressSet = AddressSet("known4", "known6");
/// The addresses of the local pods that no policy selects.
pub(super) const UNSELECTED: AddressSet = AddressSet("unselected4", "unselected6");

/// Names the set that matches hairpin traffic. It has an `address . address` element for each local
/// pod address.
fn own_set(family: IpFamily) -> &'static str {
    family.choose("own4", "own6")
}

/// What the fixed rules depend on.
#[derive(Debug)]
pub(super) struct LocalNetwork {
    pub bridge: String,
    /// Packets are dropped if they have an address in these CIDRs that belongs to no known pod.
    pub pod_cidrs: Vec<IpNetwork>,
    /// The cluster-wide pod address ranges, if configured.
    pub cluster_cidrs: Vec<IpNetwork>,
    /// Whether a policy selects a local pod outside `pod_cidrs`, e.g. one from a previous network.
    pub has_stray_pods: bool,
    pub reset: ServiceReset,
    /// The nflog group for refused packets; `None` if the kernel cannot log them.
    pub log_group: Option<u16>,
}

/// How a TCP connection to a Service is refused. With `br_netfilter`, the kernel sends a reset
/// directly to the bridge port, bypassing NAT (`nf_send_reset`,
/// net/ipv4/netfilter/nf_reject_ipv4.c). The client would ignore it, because it comes from the
/// backend's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServiceReset {
    /// Restore the Service's address in the packet before rejecting it.
    Rewritten,
    /// Send an ICMP error, which does go through NAT. Used in user namespaces, where nftables may
    /// not modify packets.
    Icmp,
}

/// Adds the whole content to an empty table. `known` contains the addresses of all local pods.
pub(super) fn fill(
    transaction: &mut Transaction,
    network: &LocalNetwork,
    known: &BTreeSet<IpAddr>,
    rules: &RuleSet,
) {
    for family in IpFamily::ALL {
        transaction.add_set(KNOWN.name(family), Type::address(family));
        transaction.add_set(UNSELECTED.name(family), Type::address(family));
        transaction.add_set(
            own_set(family),
            family.choose(Type::Ipv4Pair, Type::Ipv6Pair),
        );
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
    link_scope::add_chain(transaction);
    grants::add_sets(transaction);
    compiled::add(transaction, rules, compiled::POLICIES);
    for (chain, rule) in fixed_rules(network) {
        transaction.add_rule(chain, rule, None);
    }
    change_known(transaction, Operation::Add, known.iter());
}

/// Adds addresses to the sets of local pods, or deletes them.
pub(super) fn change_known<'a>(
    transaction: &mut Transaction,
    operation: Operation,
    addresses: impl Iterator<Item = &'a IpAddr> + Clone,
) {
    for family in IpFamily::ALL {
        let (known, own): (Vec<Element>, Vec<Element>) = addresses
            .clone()
            .filter(|address| IpFamily::of(**address) == family)
            .map(|address| (Key::from(*address).into(), Key::pair(*address).into()))
            .unzip();
        change(transaction, operation, KNOWN.name(family), &known);
        change(transaction, operation, own_set(family), &own);
    }
}

/// Prefilters that match the forwarded packets which the [`PODS`] chain might stop. Any other
/// packet only costs one lookup per local pod involved.
fn prefilters(network: &LocalNetwork) -> Vec<Expr> {
    if network.has_stray_pods {
        return vec![Expr::default()];
    }
    let of_range = |&cidr: &IpNetwork| {
        let set = UNSELECTED.name(IpFamily::of(cidr.ip()));
        [
            Expr::may_come_from(cidr).then(Expr::source_missing_in_set(cidr, set)),
            Expr::may_go_to(cidr).then(Expr::destination_missing_in_set(cidr, set)),
        ]
    };
    network.pod_cidrs.iter().flat_map(of_range).collect()
}

/// The rules that do not depend on policies, in their order, each with its chain. They pass
/// replies, drop the packets of unknown pods, and jump to the chains of the source and the
/// destination.
fn fixed_rules(network: &LocalNetwork) -> Vec<(&'static str, Expr)> {
    let to_pods = || Expr::output_interface(&network.bridge, Op::Equal);
    let mut rules = Vec::new();
    for chain in [FORWARD, INPUT, OUTPUT] {
        // Evaluate every packet in the original direction, so that a rule change also ends existing
        // connections.
        rules.push((chain, Expr::ct_direction_reply().then(Expr::accept())));
    }
    for chain in [PODS, INPUT] {
        rules.push((chain, Expr::ct_state_related().then(Expr::accept())));
    }
    rules.push((FORWARD, link_scope::between_pods(&network.bridge)));
    rules.push((INPUT, link_scope::to_node()));
    for packets in prefilters(network) {
        rules.push((FORWARD, packets.then(Expr::goto(PODS))));
    }
    for family in IpFamily::ALL {
        // These rules jump to the egress chain of the source, and to the ingress chain of the
        // destination.
        let [from, to] = compiled::jumps(family);
        let from_known = Expr::source_in_set(family, KNOWN.name(family));
        let cidrs = network.pod_cidrs.iter();
        for cidr in cidrs.filter(|cidr| IpFamily::of(cidr.ip()) == family) {
            // Pods that have not been admitted.
            let unknown = [
                Expr::source_missing_in_set(*cidr, KNOWN.name(family)),
                Expr::destination_missing_in_set(*cidr, KNOWN.name(family)),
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
    // With IPVS, packets from other hosts to a node port or load balancer pass `output` too.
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
    log_limit::rules_for_refusals(&[&network.pod_cidrs[..], &network.cluster_cidrs].concat())
        .into_iter()
        .chain(destinations::rules())
        .chain([Expr::log(group, POLICY_LOG_PREFIX)])
}

/// The rules of the chains [`REFUSE`], [`DENY`] and [`UNKNOWN`]: first the exceptions, then the
/// log, then the verdict.
fn verdict_rules(reset: ServiceReset) -> Vec<(&'static str, Expr)> {
    let mut rules = Vec::new();
    // NetworkPolicies do not apply to a pod that reaches itself through a Service.
    // ClusterNetworkPolicies of the other direction still do.
    for family in IpFamily::ALL {
        let hairpin = Expr::addresses_in_set(family, own_set(family));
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
        // An ICMP error only ends a connection attempt, so existing connections get a reset.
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
