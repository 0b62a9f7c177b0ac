//! Checks the node's addresses, routes and bridge ports, which other programs may have changed.

use ipnetwork::IpNetwork;
use netlink::{Link, RouteFilter};
use node_api::config::IngressPolicy;
use node_api::contains;
use node_api::names::PROTOCOL;
use node_host::resolver_files::servers_of_host;
use node_host::{is_pod_port, routing_rules};

use super::context::Context;
use super::problem::NodeProblem;

pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let links = match context.route.links() {
        Ok(links) => links,
        Err(error) => return Some(vec![NodeProblem::unknown("interfaces", error)]),
    };
    let mut problems = or_unknown("addresses", duplicate_addresses(context, &links));
    problems.extend(or_unknown("routes", foreign_routes(context, &links)));
    problems.extend(or_unknown("routing rules", diversions(context)));
    problems.extend(bridge(context, &links));
    problems.extend(covered_name_server(context));
    Some(problems)
}

/// Warns if one of the host's name servers is inside the cluster CIDRs, but not in any node's pod
/// CIDR.
fn covered_name_server(context: &Context) -> Option<NodeProblem> {
    let status = context.daemon_status()?;
    let is_in = |ranges: &[IpNetwork], ip| ranges.iter().any(|range| range.contains(ip));
    let server = servers_of_host().into_iter().find(|ip| {
        is_in(&context.config.cluster_cidrs, *ip)
            && !is_in(&status.pod_cidrs, *ip)
            && !status
                .peers
                .values()
                .any(|peer| is_in(&peer.pod_cidrs, *ip))
    })?;
    Some(NodeProblem::warning(
        format!("name server {server}"),
        "it is within \"cluster_cidrs\", so containers cannot reach it or its network",
        "recreate the cluster with another range, using `heddle init --cidr CIDR`",
    ))
}

/// The problems that were found, or a warning that `subject` cannot be checked.
fn or_unknown(subject: &str, found: netlink::Result<Vec<NodeProblem>>) -> Vec<NodeProblem> {
    found.unwrap_or_else(|error| vec![NodeProblem::unknown(subject, error)])
}

/// IPv6 addresses that failed duplicate address detection (RFC 4862, 5.4). The kernel does not use
/// them.
fn duplicate_addresses(context: &mut Context, links: &[Link]) -> netlink::Result<Vec<NodeProblem>> {
    let addresses = context.route.addresses(None)?;
    let mut problems = Vec::new();
    for address in addresses.iter().filter(|address| address.duplicate) {
        let Some(link) = links.iter().find(|link| link.index == address.index) else {
            continue;
        };
        problems.push(NodeProblem::error(
            address.network.ip(),
            format!(
                "another host uses this address, so the kernel does not use it on {}",
                link.name
            ),
            format!(
                "assign another address to this node; then ip address delete {} dev {}",
                address.network, link.name
            ),
        ));
    }
    Ok(problems)
}

/// Finds other programs' routes that override our routes to a peer's pods. Routes through
/// `previous_devices` are supposed to do that, so they are skipped.
fn foreign_routes(context: &mut Context, links: &[Link]) -> netlink::Result<Vec<NodeProblem>> {
    let workload = context.workload();
    // The `daemon` check reports a missing status.
    let Ok(status) = &context.status else {
        return Ok(Vec::new());
    };
    let mut routes = context.route.routes(RouteFilter::MAIN)?;
    for link in links {
        if context.config.previous_devices.contains(&link.name) {
            routes.retain(|route| route.dev != Some(link.index));
        }
    }
    let mut problems = Vec::new();
    for (name, peer) in &status.peers {
        for cidr in &peer.pod_cidrs {
            let foreign = routes
                .iter()
                .find(|route| route.protocol != Some(PROTOCOL) && contains(*cidr, route.dst));
            if let Some(route) = foreign {
                problems.push(NodeProblem::error(
                    format!("route {}", route.dst),
                    format!(
                        "another program's route diverts packets for the {workload}s of {name} ({cidr})"
                    ),
                    format!(
                        "ip route show {}; remove it where it is configured",
                        route.dst
                    ),
                ));
            }
        }
    }
    Ok(problems)
}

/// Finds routing rules that divert pod traffic to another table. Each rule is reported once.
fn diversions(context: &mut Context) -> netlink::Result<Vec<NodeProblem>> {
    // The `daemon` check reports a missing status.
    let Ok(status) = &context.status else {
        return Ok(Vec::new());
    };
    let rules = routing_rules::list(&mut context.route)?;
    let of_peers = status.peers.values().flat_map(|peer| &peer.pod_cidrs);
    let mut problems: Vec<NodeProblem> = Vec::new();
    for cidr in status.pod_cidrs.iter().chain(of_peers) {
        let Some(diversion) = routing_rules::diversion(&mut context.route, &rules, *cidr)? else {
            continue;
        };
        let subject = diversion.to_string();
        if problems.iter().all(|known| known.subject != subject) {
            let cause = format!("another program's rule diverts the packets for {cidr}");
            // One command should cover all nodes, including those that join later.
            let mut ranges = context.config.cluster_cidrs.iter();
            let range = ranges.find(|range| range.contains(cidr.ip()));
            let remedy = diversion.remedy(*range.unwrap_or(cidr));
            problems.push(NodeProblem::error(subject, cause, remedy));
        }
    }
    Ok(problems)
}

/// Checks that the bridge and its ports are up, and that ports are isolated only for a policy.
fn bridge(context: &mut Context, links: &[Link]) -> Vec<NodeProblem> {
    let workload = context.workload();
    let Some(bridge) = links.iter().find(|link| link.name == context.config.bridge) else {
        return Vec::new();
    };
    let config = context.config;
    // To enforce NetworkPolicies, the `bridge` plugin may isolate ports so that packets between
    // pods go through netfilter.
    let expects_isolation =
        config.network_policy || config.ingress_policy == Some(IngressPolicy::Isolated);
    let command_to_set_up = |link: &Link| format!("ip link set dev {} up", link.name);
    let mut problems = Vec::new();
    if !bridge.up {
        let cause =
            format!("the bridge is down, so the {workload}s on this node have no connectivity");
        problems.push(NodeProblem::error(
            &bridge.name,
            cause,
            command_to_set_up(bridge),
        ));
    }
    for port in links.iter().filter(|link| is_pod_port(link, bridge.index)) {
        let is_isolated = port.port.as_ref().is_some_and(|settings| settings.isolated);
        if is_isolated && !expects_isolation {
            let cause = format!(
                "this port of {} is isolated, so its {workload} cannot reach other {workload}s on this node",
                bridge.name
            );
            let remedy = format!("bridge link set dev {} isolated off", port.name);
            problems.push(NodeProblem::error(&port.name, cause, remedy));
        }
        if !port.up {
            let cause = format!("the interface is down, so its {workload} has no connectivity");
            problems.push(NodeProblem::error(
                &port.name,
                cause,
                command_to_set_up(port),
            ));
        }
    }
    problems
}
