//! The table `inet heddle_networks`: the fixed rules around the [`compiled`] ones.
//!
//! Packets are evaluated before destination NAT. A connection to a published port thus counts as a
//! connection to a host, which only internal networks are barred from. Packets sent by the host
//! itself are not evaluated.
//!
//! The table exists for as long as networks are isolated, whatever the state of the DNS server. It
//! therefore also blocks queries that `inet heddle_dns` has not redirected, which another name
//! server would otherwise resolve.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use base::Protocol;
use cni::networks::NAME_SERVERS;
use ipnetwork::{IpNetwork, Ipv6Network};
use netlink::nft::{Chain, Expr, Hook, IpFamily, Op, Transaction};
use node_api::gateway;
use node_host::resolver_files::DNS_PORT;
use policy::isolation::{INTERNAL_NETWORK, NO_COMMON_NETWORK, is_network_rule};
use policy::{Changes, RuleSet};

use super::port_sets::{self, Lists, Ports};
use crate::enforcement::compiled::{self, DENY, Dialect};
use crate::nft::{AddressSet, log_limit};

/// The addresses of all residents.
const RESIDENTS: AddressSet = AddressSet("members4", "members6");
const PREROUTING: &str = "prerouting";
const QUERIES: &str = "queries";
const FROM_PODS: &str = "from-pods";
const UNSERVED_QUERIES: &str = "unserved-queries";
const DOCKER_QUERIES: &str = "docker-queries";
const HOST_SOURCES: &str = "host-sources";
const CHAINS: [(&str, Option<Hook>); 8] = [
    (log_limit::CHAIN, None),
    (DENY, None),
    (QUERIES, None),
    (FROM_PODS, None),
    (PREROUTING, Some(Hook::MANGLE_PREROUTING)),
    // Runs after the `inet heddle_dns` chain and before published ports. A NAT chain only sees
    // connections that no earlier chain has translated.
    (UNSERVED_QUERIES, Some(Hook::DNAT_PREROUTING.shifted(-5))),
    (DOCKER_QUERIES, Some(Hook::OUTPUT)),
    (HOST_SOURCES, Some(Hook::EARLY_SNAT_POSTROUTING)),
];

const DIALECT: Dialect = Dialect {
    is_final: is_network_rule,
    ports: |ranges| {
        let groups = Ports::group(ranges.iter().map(|it| (it.protocol, it.first..=it.last)));
        groups.iter().map(Ports::as_destination).collect()
    },
};

/// The destinations that do not leave a link: fe80::/16 for unicast, and ff02::/16 for multicast.
const LINK_SCOPES: [Ipv6Network; 2] = [
    Ipv6Network::new_checked(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 16)
        .expect("a valid prefix length"),
    Ipv6Network::new_checked(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0), 16)
        .expect("a valid prefix length"),
];

/// What the fixed rules depend on.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FixedRuleInputs {
    pub cluster_cidrs: Vec<IpNetwork>,
    /// The pod CIDRs of this node.
    pub pod_cidrs: Vec<IpNetwork>,
    /// The underlay addresses by which the peers know this host.
    pub endpoints: Vec<IpAddr>,
    pub names_port: u16,
}

/// Adds the whole content to an empty table. `log_group` is `None` if the kernel cannot log
/// packets.
pub(super) fn fill(
    transaction: &mut Transaction,
    node: &FixedRuleInputs,
    rules: &RuleSet,
    lists: &Lists,
    log_group: Option<u16>,
) {
    for (name, hook) in CHAINS {
        transaction.add_chain(&Chain { name, hook });
    }
    port_sets::update(transaction, &Lists::new(), lists, |transaction| {
        compiled::add(transaction, rules, DIALECT);
    });
    RESIDENTS.define(transaction);
    RESIDENTS.update(transaction, &BTreeSet::new(), &rules.known);

    // Evaluate every packet in the original direction, so that a rule change also ends existing
    // connections.
    transaction.add_rule(
        PREROUTING,
        Expr::ct_direction_reply().then(Expr::accept()),
        None,
    );
    add_query_rules(transaction, node);
    add_jumps(transaction, &node.pod_cidrs);
    for cidr in &node.pod_cidrs {
        transaction.add_rule(HOST_SOURCES, host_source_rule(*cidr, &node.endpoints), None);
    }
    add_deny_rules(transaction, node, log_group);
}

/// Adds the jumps to the chains for a packet's source and destination. The order does not affect
/// the verdict, but the local end goes first because it accepts packets within a network
/// immediately.
fn add_jumps(transaction: &mut Transaction, pod_cidrs: &[IpNetwork]) {
    for cidr in pod_cidrs {
        let rule = Expr::may_come_from(*cidr).then(Expr::goto(FROM_PODS));
        transaction.add_rule(PREROUTING, rule, None);
    }
    for family in IpFamily::ALL {
        let [source, destination] =
            compiled::jumps(family).map(|jump| Expr::may_be_of(family).then(jump));
        transaction.add_rule(FROM_PODS, source.clone(), None);
        transaction.add_rule(FROM_PODS, destination.clone(), None);
        transaction.add_rule(PREROUTING, destination, None);
        transaction.add_rule(PREROUTING, source, None);
    }
}

/// Fills the chain for the packets that the compiled rules deny, and the one that logs them.
fn add_deny_rules(transaction: &mut Transaction, node: &FixedRuleInputs, log_group: Option<u16>) {
    for packets in exceptions(node) {
        transaction.add_rule(DENY, packets.then(Expr::accept()), None);
    }
    transaction.add_rule(
        DENY,
        Expr::default().counted().then(Expr::jump(log_limit::CHAIN)),
        None,
    );
    // Drop rather than reset: this node may learn of a new container just after its first packet.
    transaction.add_rule(DENY, Expr::drop_packet(), None);
    // Without a log group, the chain for logging stays empty.
    if let Some(group) = log_group {
        log_limit::add_sets(transaction);
        for rule in log_rules(&node.cluster_cidrs, group) {
            transaction.add_rule(log_limit::CHAIN, rule, None);
        }
    }
}

/// Adds the operations for `changes` to the transaction. `rules` is the new rule set, and `old` and `new`
/// are the port lists before and after.
pub(super) fn update(
    transaction: &mut Transaction,
    changes: &Changes,
    rules: &RuleSet,
    [old, new]: [&Lists; 2],
) {
    port_sets::update(transaction, old, new, |transaction| {
        compiled::update(transaction, changes, rules, DIALECT);
    });
    RESIDENTS.update(transaction, &changes.removed_known, &changes.added_known);
}

/// Adds the rules for DNS. `prerouting` lets queries to the name server's port 53 through. They are
/// evaluated later, and only if they were not redirected.
fn add_query_rules(transaction: &mut Transaction, node: &FixedRuleInputs) {
    let may_be_query = Expr::destination_port(DNS_PORT);
    transaction.add_rule(PREROUTING, may_be_query.then(Expr::jump(QUERIES)), None);
    for server in gateways(node).chain([NAME_SERVERS.into()]) {
        for query in to_port(server, DNS_PORT) {
            for jump in compiled::jumps(IpFamily::of(server.ip())) {
                transaction.add_rule(UNSERVED_QUERIES, query.clone().then(jump), None);
            }
            transaction.add_rule(QUERIES, query.then(Expr::accept()), None);
        }
    }
    // Before version 26, dockerd forwards the queries of internal containers from this namespace.
    // Heddle's Docker driver has set the repeat mark on them (see
    // `commands/docker-driver/src/queries.rs`), and they must not reach the host's own resolver.
    let mut forwarded = Expr::destination_port(DNS_PORT)
        .then(Expr::udp())
        .then(Expr::output_interface("lo", Op::Equal))
        .then(Expr::dns_message_to_be_repeated());
    if node.names_port == DNS_PORT {
        // A redirected query has the same port, and must pass.
        forwarded = forwarded.then(Expr::ct_status_without_dnat());
    }
    transaction.add_rule(DOCKER_QUERIES, forwarded.then(Expr::drop_packet()), None);
}

/// Peers only know a host by its endpoints and overlay addresses. If the host connects to a remote
/// resident from any other address, such as a temporary IPv6 address, this rule translates the
/// source to the VXLAN device's address.
fn host_source_rule(pod_cidr: IpNetwork, endpoints: &[IpAddr]) -> Expr {
    let family = IpFamily::of(pod_cidr.ip());
    let mut rule = Expr::destination_in_set(family, RESIDENTS.name(family))
        .then(Expr::destination(pod_cidr, Op::NotEqual))
        .then(Expr::source(pod_cidr, Op::NotEqual));
    for &endpoint in endpoints {
        if IpFamily::of(endpoint) == family {
            rule = rule.then(Expr::source(endpoint.into(), Op::NotEqual));
        }
    }
    rule.then(Expr::source_is_local(Op::Equal))
        .then(Expr::snat_to(pod_cidr.network()))
}

/// The packets that are allowed regardless of networks: related packets such as ICMP errors,
/// neighbour discovery, and queries to the daemon's DNS server.
fn exceptions(node: &FixedRuleInputs) -> Vec<Expr> {
    let mut exceptions = vec![Expr::ct_state_related()];
    // Neighbour discovery passes only on the link: a routed message could carry data out of an
    // internal network.
    let link_scopes = LINK_SCOPES.into_iter().map(IpNetwork::V6);
    let own_cidrs = node.pod_cidrs.iter().copied().filter(IpNetwork::is_ipv6);
    for range in link_scopes.chain(own_cidrs) {
        for packets in Expr::neighbour_discovery() {
            exceptions.push(Expr::destination(range, Op::Equal).then(packets));
        }
    }
    for server in gateways(node) {
        exceptions.extend(to_port(server, node.names_port));
    }
    exceptions
}

/// This node's gateway addresses, each as a single-address network.
fn gateways(node: &FixedRuleInputs) -> impl Iterator<Item = IpNetwork> {
    node.pod_cidrs.iter().map(|cidr| gateway(*cidr).into())
}

/// The UDP and TCP matches for a server's port.
fn to_port(server: IpNetwork, port: u16) -> [Expr; 2] {
    [Protocol::Udp, Protocol::Tcp].map(|protocol| {
        let ports = Expr::destination_ports(protocol.number(), port, port);
        Expr::destination_port(port)
            .then(Expr::destination(server, Op::Equal))
            .then(ports)
    })
}

/// The rules that log a denied packet with its reason. If the destination is a container, the two
/// share no network. If it is this host or outside the cluster, the source's network is internal.
fn log_rules(cluster_cidrs: &[IpNetwork], group: u16) -> Vec<Expr> {
    // With open pairs, invalid segments count as untracked. They are not logged either.
    let stray = Expr::transport(Protocol::Tcp.number()).then(Expr::ct_state_untracked());
    let mut rules = vec![stray.then(Expr::return_from_chain())];
    rules.extend(log_limit::rules_for_refusals(cluster_cidrs));
    rules.extend(cluster_cidrs.iter().map(|cidr| {
        Expr::destination(*cidr, Op::Equal)
            .then(Expr::destination_is_remote(Op::Equal))
            .then(Expr::log(group, NO_COMMON_NETWORK))
            .then(Expr::return_from_chain())
    }));
    rules.push(Expr::log(group, INTERNAL_NETWORK));
    rules
}
