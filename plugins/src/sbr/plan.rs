//! Calculates the rules and routes of an ADD from the current state of the pod. This module has no
//! side effects.

use base::subnet_of;
use cni::IpConfig;
use netlink::route::MAIN_TABLE;
use netlink::{Route, SourceRule};

use super::conf::SbrConf;
use crate::shared::routing_table::first_free;
use crate::shared::subnet::{self, ANY_V4, ANY_V6};

/// Protocol number (`RTPROT_…`) of the rules and routes, the same as the daemon's.
pub const PROTOCOL: u8 = 176;

/// The lowest table number that we use, chosen to avoid the numbers that administrators usually
/// assign.
pub const FIRST_TABLE: u32 = 100;

/// Metric of an IPv6 default route that takes precedence over those with the default metric
/// (`IP6_RT_PRIO_USER`, 1024).
const PREFERRED_METRIC: u32 = 512;

/// The changes that an ADD will make.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Routes to add. A route in the main table is a source hint.
    pub routes: Vec<Route>,
    /// Rules to add.
    pub rules: Vec<SourceRule>,
    /// Routes to delete from the main table.
    pub moved: Vec<Route>,
}

#[derive(Debug)]
pub struct PodState<'a> {
    /// Index of the attachment's interface.
    pub dev: u32,
    pub rules: &'a [SourceRule],
    /// All routes, of all interfaces and tables.
    pub routes: &'a [Route],
}

/// Plans the rules and routes for the addresses `ips` of one interface.
pub fn plan(conf: &SbrConf, ips: &[&IpConfig], pod: &PodState<'_>) -> Plan {
    let mut plan = Plan::default();
    // The routes of a configured table are left to the administrator.
    if let Some(table) = conf.table {
        let ips = ips.iter().filter(|ip| conf.has_rule_for(ip));
        plan.rules = ips.map(|ip| rule(ip, table)).collect();
        return plan;
    }
    plan.moved = pod
        .routes
        .iter()
        .filter(|route| is_movable(route, pod.dev))
        .cloned()
        .collect();
    let mut next = FIRST_TABLE;
    for ip in ips {
        let table = pod.free_table(next);
        next = table + 1;
        plan.rules.push(rule(ip, table));
        plan.routes
            .extend(table_routes(conf, ip, ips, pod.dev, table, &plan.moved));
    }
    if conf.source_hints {
        plan.routes.extend(source_hints(ips, &plan.moved));
    }
    plan
}

/// The routes that stay in the main table, in the order in which they can be added: those to the
/// subnets of `ips`, and the other on-link routes, such as the one to `ptp`'s gateway.
fn source_hints(ips: &[&IpConfig], moved: &[Route]) -> Vec<Route> {
    let mut hints = Vec::new();
    for route in moved {
        let mut ips = ips.iter();
        let own = ips.find(|ip| subnet_of(route.dst) == subnet_of(ip.address));
        let is_on_link = route.gw.is_none() && route.dst.prefix() > 0;
        if own.is_some() || is_on_link {
            hints.push(Route {
                src: own.map(|ip| ip.address.ip()).or(route.src),
                protocol: Some(PROTOCOL),
                ..route.clone()
            });
        }
    }
    hints.sort_by_key(|route| route.gw.is_some());
    hints
}

fn rule(ip: &IpConfig, table: u32) -> SourceRule {
    SourceRule {
        source: ip.address.ip().into(),
        table,
        priority: None,
        protocol: Some(PROTOCOL),
    }
}

/// The routes of the table for packets from `ip`, in the order in which they can be added.
fn table_routes(
    conf: &SbrConf,
    ip: &IpConfig,
    ips: &[&IpConfig],
    dev: u32,
    table: u32,
    moved: &[Route],
) -> Vec<Route> {
    let mut routes: Vec<Route> = moved
        .iter()
        .filter(|route| applies_to(route, ip, ips))
        .map(|route| Route {
            table: Some(table),
            ..route.clone()
        })
        .collect();
    // The kernel accepts a gateway only if a route to it exists.
    routes.sort_by_key(|route| route.gw.is_some());
    let Some(gateway) = conf.gateway_for(ip) else {
        return routes;
    };
    // 0.0.0.0 and :: stand for an on-link route.
    let gateway = Some(gateway).filter(|gateway| !gateway.is_unspecified());
    let any = if ip.address.is_ipv4() { ANY_V4 } else { ANY_V6 };
    let default_gateways: Vec<_> = routes
        .iter()
        .filter(|route| route.dst == any)
        .map(|route| route.gw)
        .collect();
    if !default_gateways.contains(&gateway) {
        routes.push(Route {
            gw: gateway,
            dev: Some(dev),
            table: Some(table),
            protocol: Some(PROTOCOL),
            // Given two default routes, IPv4 uses the one added last, but IPv6 uses both, so ours
            // needs a better metric.
            priority: (!default_gateways.is_empty() && any.is_ipv6()).then_some(PREFERRED_METRIC),
            // The gateway can be outside the subnet, for example with a /32 address.
            onlink: gateway.is_some_and(|gateway| !ip.address.contains(gateway)),
            ..Route::to(any)
        });
    }
    routes
}

/// Whether a route is in the main table and uses the interface. Link-local routes of IPv6 stay in
/// the main table.
fn is_movable(route: &Route, dev: u32) -> bool {
    let is_link_local = subnet::is_ipv6_link_local(route.dst.ip());
    route.dev == Some(dev) && route.table == Some(MAIN_TABLE) && !is_link_local
}

/// Whether packets from `ip` should use this route: either it is the route to `ip`'s subnet, or its
/// gateway is in that subnet. A route that is unrelated to all of the interface's addresses applies
/// to all of them.
fn applies_to(route: &Route, ip: &IpConfig, ips: &[&IpConfig]) -> bool {
    let is_related = |ip: &IpConfig| match (route.gw, route.src) {
        (Some(gw), _) => ip.address.contains(gw),
        (None, Some(src)) => ip.address.ip() == src,
        (None, None) => is_subnet_route(route, ip),
    };
    route.dst.is_ipv4() == ip.address.is_ipv4()
        && (is_related(ip) || !ips.iter().any(|other| is_related(other)))
}

fn is_subnet_route(route: &Route, ip: &IpConfig) -> bool {
    route.gw.is_none() && subnet_of(route.dst) == subnet_of(ip.address)
}

impl PodState<'_> {
    /// The first table from `start` on that has no rules and no routes.
    fn free_table(&self, start: u32) -> u32 {
        let is_used = |table: u32| {
            self.rules.iter().any(|rule| rule.table == table)
                || self.routes.iter().any(|route| route.table == Some(table))
        };
        // No pod uses all four billion tables.
        first_free(start, is_used).unwrap_or(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_gets_a_table_with_the_routes_that_apply_to_it() {
        let ips = [
            ip("10.1.0.5/24", Some("10.1.0.1")),
            ip("10.2.0.5/24", None),
            ip("fd01::5/64", None),
        ];
        let routes = [
            route("10.1.0.0/24", None),
            route("10.2.0.0/24", None),
            route("172.16.0.0/12", Some("10.2.0.1")),
            route("192.168.0.0/16", None),
            route("fd01::/64", None),
            route("fe80::/64", None),
            Route {
                dev: Some(3),
                ..route("10.3.0.0/24", None)
            },
        ];
        let rule_with_table_100 = SourceRule {
            source: ANY_V4,
            table: 100,
            priority: None,
            protocol: None,
        };
        let plan = plan(
            &SbrConf::for_tests(None, false),
            &ips.each_ref(),
            &pod(&[rule_with_table_100], &routes),
        );
        let expected = [
            ("10.1.0.0/24", 101),
            ("192.168.0.0/16", 101),
            ("0.0.0.0/0", 101),
            ("10.2.0.0/24", 102),
            ("192.168.0.0/16", 102),
            ("172.16.0.0/12", 102),
            ("fd01::/64", 103),
        ];
        let routes = plan.routes.iter();
        let tables: Vec<_> = routes
            .map(|route| (route.dst.to_string(), route.table.unwrap()))
            .collect();
        assert_eq!(tables, expected.map(|(dst, table)| (dst.to_owned(), table)));
        let rules = plan.rules.iter().map(|rule| rule.table);
        assert_eq!(rules.collect::<Vec<_>>(), [101, 102, 103]);
        assert_eq!(plan.moved.len(), 5);
    }

    #[test]
    fn configured_table_gets_rules_but_no_routes() {
        let routes = [route("10.1.0.0/24", None)];
        let ips = [ip("10.1.0.5/24", Some("10.1.0.1"))];
        let plan = plan(
            &SbrConf::for_tests(Some(7), false),
            &ips.each_ref(),
            &pod(&[], &routes),
        );
        assert_eq!((plan.routes, plan.moved), (vec![], vec![]));
        assert_eq!(plan.rules[0].table, 7);
    }

    #[test]
    fn source_hints_keep_the_subnet_route_in_the_main_table() {
        let routes = [
            route("10.1.0.0/24", None),
            route("0.0.0.0/0", Some("10.1.0.1")),
        ];
        let ips = [ip("10.1.0.5/24", Some("10.1.0.1"))];
        let plan = plan(
            &SbrConf::for_tests(None, true),
            &ips.each_ref(),
            &pod(&[], &routes),
        );
        let hints: Vec<_> = plan
            .routes
            .iter()
            .filter(|route| route.table == Some(MAIN_TABLE))
            .map(|route| (route.dst, route.src))
            .collect();
        assert_eq!(hints, [(routes[0].dst, Some(ips[0].address.ip()))]);
        assert_eq!(plan.moved.len(), 2);
    }

    #[test]
    fn source_hints_keep_a_subnet_route_through_a_gateway() {
        let routes = [
            route("10.1.0.0/24", Some("10.1.0.1")),
            route("10.1.0.1/32", None),
            route("0.0.0.0/0", Some("10.1.0.1")),
        ];
        let ips = [ip("10.1.0.5/24", Some("10.1.0.1"))];
        let hints = source_hints(&ips.each_ref(), &routes);
        let hints: Vec<_> = hints.iter().map(|route| (route.dst, route.src)).collect();
        let source = Some(ips[0].address.ip());
        assert_eq!(hints, [(routes[1].dst, None), (routes[0].dst, source)]);
    }

    #[test]
    fn unspecified_gateway_gives_an_on_link_default_route() {
        let ips = [ip("10.1.0.5/24", Some("0.0.0.0"))];
        let plan = plan(
            &SbrConf::for_tests(None, false),
            &ips.each_ref(),
            &pod(&[], &[]),
        );
        let route = &plan.routes[0];
        assert_eq!((route.dst, route.gw, route.onlink), (ANY_V4, None, false));
    }

    fn ip(address: &str, gateway: Option<&str>) -> IpConfig {
        IpConfig {
            interface: None,
            address: address.parse().unwrap(),
            gateway: gateway.map(|gateway| gateway.parse().unwrap()),
        }
    }

    fn route(dst: &str, gw: Option<&str>) -> Route {
        Route {
            gw: gw.map(|gw| gw.parse().unwrap()),
            dev: Some(2),
            table: Some(MAIN_TABLE),
            ..Route::to(dst.parse().unwrap())
        }
    }

    fn pod<'a>(rules: &'a [SourceRule], routes: &'a [Route]) -> PodState<'a> {
        PodState {
            dev: 2,
            rules,
            routes,
        }
    }
}
