//! The table `inet heddle_networks`: the fixed rules around the [`compiled`] ones.
//!
//! Its one hook is before destination NAT. So a connection to a published port is one to a host, which only internal networks must not
//! reach, and what the host itself sends is not evaluated.

use std::net::Ipv6Addr;

use base::Protocol;
use cni::networks::NAME_SERVERS;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::nft::{Chain, Expr, Hook, IpFamily, Op, Transaction};
use node_api::gateway;
use node_host::resolver_files::DNS_PORT;
use policy::RuleSet;
use policy::isolation::{INTERNAL_NETWORK, NO_COMMON_NETWORK};

use crate::enforcement::compiled::{self, DENY};
use crate::nft::log_limit;

const PREROUTING: &str = "prerouting";

/// What the fixed rules depend on.
#[derive(Debug)]
pub(super) struct Surroundings {
    pub cluster_cidrs: Vec<IpNetwork>,
    pub pod_cidrs: Vec<IpNetwork>,
    pub names_port: u16,
}

/// `log_group` is `None` if the kernel cannot log packets.
pub(super) fn fill(
    transaction: &mut Transaction,
    node: &Surroundings,
    rules: &RuleSet,
    log_group: Option<u16>,
) {
    for (name, hook) in [
        (log_limit::CHAIN, None),
        (DENY, None),
        (PREROUTING, Some(Hook::MANGLE_PREROUTING)),
    ] {
        transaction.add_chain(&Chain { name, hook });
    }
    compiled::add(transaction, rules);
    // Each packet of the original direction is evaluated, so that a change ends existing connections, too.
    let replies = [Expr::ct_direction_reply().then(Expr::accept())];
    for rule in replies
        .into_iter()
        .chain(IpFamily::ALL.into_iter().flat_map(compiled::jumps))
    {
        transaction.add_rule(PREROUTING, rule, None);
    }
    for packets in exceptions(node) {
        transaction.add_rule(DENY, packets.then(Expr::accept()), None);
    }
    transaction.add_rule(
        DENY,
        Expr::default().counted().then(Expr::jump(log_limit::CHAIN)),
        None,
    );
    // Not a reset: this node may learn of a new container just after its first packet.
    transaction.add_rule(DENY, Expr::drop_packet(), None);
    if let Some(group) = log_group {
        log_limit::add_sets(transaction);
        for rule in log_rules(&node.cluster_cidrs, group) {
            transaction.add_rule(log_limit::CHAIN, rule, None);
        }
    }
}

/// What passes whatever the networks are.
fn exceptions(node: &Surroundings) -> Vec<Expr> {
    let mut all = vec![Expr::ct_state_related()];
    // Only on the link: a routed message could carry data out of an internal network.
    let scopes = [0xfe80, 0xff02]
        .into_iter()
        .flat_map(|first| IpNetwork::new(Ipv6Addr::new(first, 0, 0, 0, 0, 0, 0, 0).into(), 16));
    for range in scopes.chain(node.pod_cidrs.iter().copied().filter(IpNetwork::is_ipv6)) {
        all.extend(
            Expr::neighbour_discovery()
                .map(|packets| Expr::destination(range, Op::Equal).then(packets)),
        );
    }
    let gateways = node
        .pod_cidrs
        .iter()
        .map(|cidr| IpNetwork::from(gateway(*cidr)));
    for (server, port) in gateways
        .cartesian_product([DNS_PORT, node.names_port])
        .chain([(NAME_SERVERS.into(), DNS_PORT)])
    {
        all.extend([Protocol::Udp, Protocol::Tcp].map(|protocol| {
            Expr::destination(server, Op::Equal).then(Expr::destination_ports(
                protocol.number(),
                port,
                port,
            ))
        }));
    }
    all
}

fn log_rules(cluster_cidrs: &[IpNetwork], group: u16) -> Vec<Expr> {
    let mut rules = log_limit::rules_for_refusals(cluster_cidrs);
    rules.extend(cluster_cidrs.iter().map(|cidr| {
        Expr::destination(*cidr, Op::Equal)
            .then(Expr::destination_is_remote(Op::Equal))
            .then(Expr::log(group, NO_COMMON_NETWORK))
            .then(Expr::return_from_chain())
    }));
    rules.push(Expr::log(group, INTERNAL_NETWORK));
    rules
}
