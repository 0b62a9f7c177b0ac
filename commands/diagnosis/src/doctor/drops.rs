//! Packets that the kernel or a guard dropped recently, clients that got no reply for that reason,
//! and a connection tracking table that is almost full.
//!
//! The daemon's status counts the drops in the last ten seconds by reason. A reason is either a
//! kind of kernel drop or a guard's name.

use std::net::IpAddr;

use base::{IpFamily, subnet_of, with_prefix};
use itertools::Itertools;
use local_node::workload;
use node_api::Guard;
use node_api::config::Config;
use node_api::names::DEVICE;
use node_api::status::drops::{CHECKSUM, CONNTRACK, OUTSIDE_VPN, REVERSE_PATH, VXLAN};
use node_api::tunnels::EncryptionMode;
use overlay_daemon::inspect;

use super::context::Context;
use super::problem::NodeProblem;

const CONNTRACK_MAX: &str = "net.netfilter.nf_conntrack_max";
/// The most sites that are reported one by one.
const MAX_SITES: usize = 4;
/// The usage at which the connection tracking table is reported as almost full.
const ALMOST_FULL_PERCENT: u64 = 90;

pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let mut problems: Vec<_> = connection_tracking(context).into_iter().collect();
    problems.extend(unanswered_sites(context));
    problems.extend(closed_gate(context.config));
    if let Some(status) = context.daemon_status() {
        // If the VPN is stopped, only the configuration still knows its interface.
        let uplink = context.uplink.as_ref().or(context.config.underlay.as_ref());
        let uplink = uplink.map_or("IFACE", String::as_str);
        for (reason, count) in &status.drops {
            problems.extend(explain(reason, *count, uplink));
        }
        for guard in Guard::IN_TABLE.into_iter().chain([Guard::MissingRules]) {
            if let Some(count) = status.drops.get(guard.name()) {
                problems.push(explain_guard(guard, *count, context.config));
            }
        }
    }
    Some(problems)
}

/// Reports that the `missing_rules` guard has stopped the pods' traffic.
fn closed_gate(config: &Config) -> Option<NodeProblem> {
    let subject = format!("guard {}", Guard::MissingRules.name());
    match inspect::is_gate_closed(config) {
        Ok(false) => None,
        Ok(true) => Some(NodeProblem::error(
            subject,
            format!(
                "it drops all packets of {}s, because Heddle's nftables tables are missing or stale",
                workload(config)
            ),
            "the daemon restores them: start it, or see heddle status",
        )),
        Err(error) => Some(NodeProblem::unknown(subject, error)),
    }
}

/// Warns about each site whose addresses are in the cluster CIDRs, and to which the `default_route`
/// guard has dropped replies.
fn unanswered_sites(context: &mut Context) -> Vec<NodeProblem> {
    let clients = match inspect::unanswered_clients(&mut context.nft) {
        Ok(clients) => clients,
        Err(error) => return vec![NodeProblem::unknown("dropped replies", error)],
    };
    let mut problems = Vec::new();
    let site_of =
        |client: &IpAddr| subnet_of(with_prefix(*client, IpFamily::of(*client).choose(24, 64)));
    for client in clients.into_iter().unique_by(site_of) {
        // A new node's pods can connect before this node knows them. By now, their route is ours.
        let route = context.route.route_to(client).unwrap_or_default();
        let mut peers = context
            .daemon_status()
            .into_iter()
            .flat_map(|status| status.peers.values());
        let is_of_peer = peers.any(|peer| peer.pod_cidrs.iter().any(|cidr| cidr.contains(client)));
        let Some(route) = route.filter(|_| !is_of_peer) else {
            continue;
        };
        let link = context.route.link_by_index(route.dev).unwrap_or_default();
        let link = link.map_or_else(|| "IFACE".to_owned(), |link| link.name);
        let gateway = route
            .gw
            .map(|gateway| format!(" via {gateway}"))
            .unwrap_or_default();
        let minutes = inspect::UNANSWERED_TIMEOUT.as_secs() / 60;
        problems.push(NodeProblem::warning(
            format!("guard {}", Guard::DefaultRoute.name()),
            format!(
                "replies to {client} were dropped in the last {minutes} minutes: that client is outside the cluster, but its address is in \"cluster_cidrs\""
            ),
            format!(
                "ip route add {}{gateway} dev {link}, and add that route to the host's network configuration",
                site_of(&client)
            ),
        ));
        if problems.len() == MAX_SITES {
            break;
        }
    }
    problems
}

/// Reports an error if the connection tracking table is almost full. There is no table unless the
/// nf_conntrack module is loaded.
fn connection_tracking(context: &Context) -> Option<NodeProblem> {
    // The kernel writes these values as numbers, so parsing cannot fail.
    let number = |key: &str| context.sysctl(key)?.parse::<u64>().ok();
    let count = number("net/netfilter/nf_conntrack_count")?;
    let limit = number("net/netfilter/nf_conntrack_max")?;
    (limit > 0 && count * 100 >= limit * ALMOST_FULL_PERCENT).then(|| {
        NodeProblem::error(
            "connection tracking",
            format!("{count} of {limit} entries are in use; if the table is full, new connections are dropped"),
            format!("sysctl -w {CONNTRACK_MAX}={}", limit * 2),
        )
    })
}

/// Gives the cause and remedy for one kind of kernel drop. Returns `None` for other reasons, such
/// as a guard's name.
fn explain(reason: &str, count: u64, uplink: &str) -> Option<NodeProblem> {
    let dropped = format!("{count} packets dropped in the last 10 seconds");
    Some(match reason {
        CHECKSUM => NodeProblem::error(
            "UDP checksums",
            format!("{dropped}: a network card or hypervisor on the path corrupts checksums"),
            format!(
                "ethtool -K {uplink} tx off rx off, on this node and its peers; if it helps, make it permanent"
            ),
        ),
        CONNTRACK => NodeProblem::error(
            "connection tracking",
            format!("{dropped}: the table is full"),
            format!("double {CONNTRACK_MAX}; conntrack -S shows the drops"),
        ),
        REVERSE_PATH => NodeProblem::warning(
            "reverse path filter",
            dropped,
            "sysctl -a -r '\\.rp_filter' | grep '= 1' shows the strict filters; 2 is loose",
        ),
        VXLAN => NodeProblem::warning(
            DEVICE,
            dropped,
            "heddle peers shows which peer loses packets, and ip -s -s link show type vxlan the kind of error",
        ),
        OUTSIDE_VPN => NodeProblem::warning(
            "VPN",
            format!("{dropped}: they were cluster traffic, and would have left the VPN"),
            "check that the VPN is connected and has its routes; `heddle status` names the peers that wait for it",
        ),
        _ => return None,
    })
}

/// A warning that says which packets a guard has dropped, and what to do.
fn explain_guard(guard: Guard, count: u64, config: &Config) -> NodeProblem {
    let workload = workload(config);
    let (packets, remedy) = match guard {
        Guard::ConnectionLimit => (
            format!("new connections from a {workload} that has too many, or opens them too fast"),
            "conntrack -L lists the connections; \"max_connections_per_pod\" sets the limit",
        ),
        Guard::OverlayPorts => (
            format!(
                "datagrams from {workload}s to the UDP ports {} of nodes",
                EncryptionMode::stored(config)
                    .guarded_ports(config)
                    .iter()
                    .map(|(_, port)| port)
                    .join(", ")
            ),
            "use other destination ports, or change the daemon's ports on all nodes",
        ),
        Guard::VxlanSource => (
            "VXLAN packets from hosts that are not peers, or that must encrypt".to_owned(),
            "heddle peers shows the known nodes; another overlay needs a different \"vni\"",
        ),
        Guard::UplinkSource => (
            format!(
                "uplink packets with a {workload} source address that fail the reverse-path check"
            ),
            "give \"routing\" and \"trusted_networks\" the same values on all nodes; if they have, a host is spoofing addresses",
        ),
        Guard::DirectAccess => (
            "connections to containers from outside the cluster".to_owned(),
            "heddle flows --refused shows the sources; publish the port, or add their network to \"direct_access\"",
        ),
        Guard::DefaultRoute => (
            "packets for addresses in \"cluster_cidrs\" that would have followed the default route"
                .to_owned(),
            "heddle flows --refused shows the destinations, and heddle peers whether their node is absent; if another network uses them, add a route to it",
        ),
        Guard::MissingRules => (
            format!("packets of {workload}s while Heddle's nftables tables were missing"),
            "make the firewall flush only its own tables instead of the whole ruleset",
        ),
        Guard::StatusRate => (
            "connections from unprivileged processes to the status port".to_owned(),
            "ss -tnp shows the clients of the port in \"http\"",
        ),
    };
    NodeProblem::warning(
        format!("guard {}", guard.name()),
        format!("{count} packets dropped in the last 10 seconds: {packets}"),
        format!("{remedy}; \"disabled_guards\" turns the guard off"),
    )
}
