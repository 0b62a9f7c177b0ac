//! Addresses, routes and bridge ports of the node that other programs may have changed.

use netlink::{Link, RouteFilter};
use node_api::config::IngressPolicy;
use node_api::names::PROTOCOL;
use node_host::{is_pod_port, routing_rules};

use super::context::Context;
use super::problem::Problem;

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let links = context.route.links().unwrap_or_default();
    let mut problems = duplicate_addresses(context, &links);
    problems.extend(foreign_routes(context));
    problems.extend(
        diversions(context).unwrap_or_else(|error| vec![Problem::unknown("routing rules", error)]),
    );
    problems.extend(bridge(context, &links));
    Some(problems)
}

/// IPv6 addresses that failed duplicate address detection (RFC 4862, 5.4). The kernel does not use them.
fn duplicate_addresses(context: &mut Context, links: &[Link]) -> Vec<Problem> {
    let addresses = context.route.addresses(None).unwrap_or_default();
    let duplicates = addresses.iter().filter(|address| address.duplicate);
    duplicates
        .filter_map(|address| {
            let link = links.iter().find(|link| link.index == address.index)?;
            Some(Problem::error(
                address.network.ip().to_string(),
                format!(
                    "another host uses this address, so the kernel does not use it on {}",
                    link.name
                ),
                format!(
                    "assign another address to this node; then ip address delete {} dev {}",
                    address.network, link.name
                ),
            ))
        })
        .collect()
}

/// Routes of other programs that take precedence over ours for a peer's pods.
fn foreign_routes(context: &mut Context) -> Vec<Problem> {
    let Ok(status) = &context.status else {
        return Vec::new();
    };
    let main = RouteFilter {
        table: Some(netlink::route::MAIN_TABLE),
        ..RouteFilter::default()
    };
    let routes = context.route.routes(main).unwrap_or_default();
    let mut problems = Vec::new();
    for (name, peer) in &status.peers {
        for cidr in &peer.pod_cidrs {
            let foreign = routes.iter().find(|route| {
                route.protocol != Some(PROTOCOL)
                    && route.dst.is_ipv4() == cidr.is_ipv4()
                    && route.dst.prefix() >= cidr.prefix()
                    && cidr.contains(route.dst.network())
            });
            if let Some(route) = foreign {
                problems.push(Problem::error(
                    format!("route {}", route.dst),
                    format!(
                        "another program's route diverts packets for the pods of {name} ({cidr})"
                    ),
                    format!(
                        "ip route show {}; remove it where it is configured",
                        route.dst
                    ),
                ));
            }
        }
    }
    problems
}

/// Routing rules that take the packets for pods to another table, each rule once.
fn diversions(context: &mut Context) -> netlink::Result<Vec<Problem>> {
    let Ok(status) = &context.status else {
        return Ok(Vec::new());
    };
    let rules = routing_rules::list(&mut context.route)?;
    let of_peers = status.peers.values().flat_map(|peer| &peer.pod_cidrs);
    let mut problems: Vec<Problem> = Vec::new();
    for cidr in status.pod_cidrs.iter().chain(of_peers) {
        let Some(diversion) = routing_rules::diversion(&mut context.route, &rules, *cidr)? else {
            continue;
        };
        let subject = diversion.to_string();
        if problems.iter().all(|known| known.subject != subject) {
            let cause = format!("another program's rule diverts the packets for {cidr}");
            problems.push(Problem::error(subject, cause, diversion.remedy(*cidr)));
        }
    }
    Ok(problems)
}

/// The bridge and its ports are up, and ports are isolated only for a policy.
fn bridge(context: &mut Context, links: &[Link]) -> Vec<Problem> {
    let Some(bridge) = links.iter().find(|link| link.name == context.config.bridge) else {
        return Vec::new();
    };
    let config = context.config;
    let isolates = config.network_policy || config.ingress_policy == Some(IngressPolicy::Isolated);
    let up = |link: &Link| format!("ip link set dev {} up", link.name);
    let mut problems = Vec::new();
    if !bridge.up {
        let cause = "the bridge is down, so the pods of this node have no connectivity";
        problems.push(Problem::error(&bridge.name, cause, up(bridge)));
    }
    for port in links.iter().filter(|link| is_pod_port(link, bridge.index)) {
        if !isolates && port.port.as_ref().is_some_and(|port| port.isolated) {
            let cause = format!(
                "this port of {} is isolated, so its pod cannot reach other pods of this node",
                bridge.name
            );
            let remedy = format!("bridge link set dev {} isolated off", port.name);
            problems.push(Problem::error(&port.name, cause, remedy));
        }
        if !port.up {
            let cause = "the interface is down, so its pod has no connectivity";
            problems.push(Problem::error(&port.name, cause, up(port)));
        }
    }
    problems
}
