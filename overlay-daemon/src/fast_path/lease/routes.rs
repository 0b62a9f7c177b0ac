//! Reads the overlay's routes to the peers' subnets, and makes sure that no other program's route or
//! routing rule takes precedence for any packet between containers.

use std::collections::{BTreeMap, HashMap};

use base::overlap;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::route::MAIN_TABLE;
use netlink::{Handle, Link, RejectRoute, Route, RouteFilter};
use nix::libc::RTPROT_KERNEL;
use node_api::config::{Config, Encryption};
use node_api::contains;
use node_api::names::PROTOCOL;
use node_host::routing_rules::{self, LOCAL_TABLE};

use crate::fast_path::member_maps::Hop;
use crate::fast_path::obstacle::Obstacle;
use crate::fast_path::padding;
use crate::fast_path::programs::LinkKind;

/// The priority of the kernel's rule for the main table.
const MAIN_RULE: u32 = 32766;

/// `links` lead to peers and have the programs. A subnet behind any other link gets no hop, because
/// conntrack would see one direction of its connections.
pub fn read(
    handle: &mut Handle,
    config: &Config,
    bridge: &Link,
    links: &[(Link, LinkKind)],
) -> Result<BTreeMap<IpNetwork, Hop>, Obstacle> {
    let is_subnet = |network| {
        config
            .cluster_cidrs
            .iter()
            .any(|range| contains(*range, network))
    };
    let mut routes = handle.routes(RouteFilter::default())?;
    routes.retain(|route| is_subnet(route.dst));
    let is_from = |route: &Route, protocol| {
        route.table == Some(MAIN_TABLE) && route.protocol == Some(protocol)
    };
    let is_own = |route: &Route| {
        is_from(route, PROTOCOL)
            || (is_from(route, RTPROT_KERNEL) && route.dev == Some(bridge.index))
    };
    let (own, others): (Vec<Route>, Vec<Route>) = routes.into_iter().partition(is_own);

    let mut rejects = handle.reject_routes()?;
    rejects.retain(|route| route.protocol != PROTOCOL);
    // The kernel adds a host route for each address of our devices.
    let is_address =
        |route: &Route| route.protocol == Some(RTPROT_KERNEL) && route.dst == route.dst.ip().into();
    let foreign = others
        .iter()
        .filter(|route| route.protocol != Some(PROTOCOL) && !is_address(route));
    let rejected = rejects.iter().map(|route| route.dst);
    for destination in foreign.map(|route| route.dst).chain(rejected) {
        if own.iter().any(|route| contains(route.dst, destination)) {
            return Err(Obstacle::Route(destination));
        }
    }
    let names = links
        .iter()
        .map(|(link, _)| &link.name)
        .chain([&bridge.name]);
    check_rules(
        handle,
        &config.cluster_cidrs,
        &names.collect_vec(),
        &rejects,
    )?;

    let nexthops = handle.nexthops(PROTOCOL)?.into_iter();
    let nexthops: HashMap<u32, _> = nexthops.map(|nexthop| (nexthop.id, nexthop)).collect();
    let hop = |route: &Route| {
        let nexthop = route.nexthop_id.and_then(|id| nexthops.get(&id));
        let index = nexthop.map(|nexthop| nexthop.dev).or(route.dev)?;
        let (link, kind) = links.iter().find(|(link, _)| link.index == index)?;
        let mtu = route.mtu.map_or(link.mtu, |mtu| mtu.min(link.mtu));
        let (mtu, gateway) = match kind {
            LinkKind::Wireguard => (
                padding::limit_for(mtu, link.mtu).map_or(mtu, u32::from),
                None,
            ),
            _ if config.encryption == Encryption::Required => return None,
            _ => (mtu, Some(nexthop.map(|nexthop| nexthop.gw).or(route.gw)?)),
        };
        Some(Hop {
            link: index,
            mtu: mtu.try_into().unwrap_or(u16::MAX),
            is_vxlan: *kind == LinkKind::Vxlan,
            gateway,
        })
    };
    // The kernel lists the routes to one destination in the order in which it prefers them.
    let preferred = own.iter().unique_by(|route| route.dst);
    Ok(preferred
        .filter_map(|route| Some((route.dst, hop(route)?)))
        .collect())
}

/// Fails unless all packets within `ranges` that arrive on one of the `links` reach the main table.
fn check_rules(
    handle: &mut Handle,
    ranges: &[IpNetwork],
    links: &[&String],
    rejects: &[RejectRoute],
) -> Result<(), Obstacle> {
    let concerns_pods = |network| ranges.iter().any(|range| overlap(*range, network));
    let rules = routing_rules::list(handle)?;
    // A kernel without policy routing does not even have the default rules.
    if rules.is_empty() {
        return Ok(());
    }
    for rule in handle.selective_rules()? {
        if rule.priority < MAIN_RULE
            && concerns_pods(rule.source)
            && concerns_pods(rule.destination)
            && rule.input.is_none_or(|name| links.contains(&&name))
        {
            return Err(Obstacle::RoutingRule(rule.priority));
        }
    }
    for &range in ranges {
        if let Some(diversion) = routing_rules::diversion(handle, &rules, range)? {
            return Err(Obstacle::RoutingRule(diversion.rule.priority));
        }
        let mut earlier = rules
            .iter()
            .filter(|rule| overlap(rule.destination, range))
            .take_while(|rule| rule.table != MAIN_TABLE);
        let has_reject = |table| {
            rejects
                .iter()
                .any(|route| route.table == table && overlap(route.dst, range))
        };
        if let Some(rule) = earlier.find(|rule| has_reject(rule.table)) {
            return Err(Obstacle::RoutingRule(rule.priority));
        }
        let mut others = rules
            .iter()
            .filter(|rule| ![MAIN_TABLE, LOCAL_TABLE].contains(&rule.table));
        if let Some(rule) =
            others.find(|rule| rule.destination != range && contains(range, rule.destination))
        {
            return Err(Obstacle::RoutingRule(rule.priority));
        }
    }
    Ok(())
}
