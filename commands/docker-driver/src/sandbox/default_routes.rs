//! Keeps one default route for each family in a container, without disturbing Docker's own.
//!
//! When a container's networks change, Docker deletes the default route via the gateway that it has
//! set, and fails if another route has the usual metric (`updateGateway`, moby's
//! libnetwork/sandbox_linux.go). So a container has these kinds of default routes:
//!
//! | route | via | metric | added by |
//! |---|---|---|---|
//! | Docker's | the gateway that Docker has chosen | the usual one | Docker; the driver restores it |
//! | *fallback* | the node's gateway | [`FALLBACK_METRIC`] | the driver, if Docker has none |
//!
//! Docker can choose the node's gateway only if the driver has *named* it in its response to Join.
//! A *foreign* route is one that Docker set through another driver's interface. The driver can
//! *displace* it by moving it to the side table [`DISPLACED`] and adding a fallback instead.

use base::{IpFamily, all_addresses};
use netlink::route::MAIN_TABLE;
use netlink::{Link, Route};

use super::Sandbox;
use super::side_tables::{DISPLACED, PARKED};
use crate::error::Error;

/// Higher than the metrics of Docker's routes, which therefore take precedence.
const FALLBACK_METRIC: Option<u32> = Some(1999);

impl Sandbox<'_> {
    /// The families for which we should add a missing default route. In the others, the container
    /// had a route and deleted it, as VPN clients do for a kill switch.
    pub(super) fn families_to_route(&mut self) -> Result<Vec<IpFamily>, Error> {
        if self.is_gwbridge_hidden()? {
            return Ok(Vec::new());
        }
        let addresses = self.inside.addresses(None)?;
        let has_ipv4 = |index: u32| {
            addresses
                .iter()
                .any(|address| address.index == index && address.network.is_ipv4())
        };
        // Docker sets the IPv4 route through another driver's interface, unless it has chosen a
        // network without IPv4 as the gateway.
        let has_foreign_ipv4 = self.foreign_links()?.into_iter().any(has_ipv4);
        if !has_foreign_ipv4 {
            return Ok(IpFamily::ALL.into());
        }
        let foreign_routes = self.foreign_default_routes()?;
        let is_ipv4_routed_by_docker = foreign_routes
            .iter()
            .all(|route| route.dev.is_some_and(has_ipv4));
        if is_ipv4_routed_by_docker {
            return Ok(vec![IpFamily::Ipv6]);
        }
        Ok(IpFamily::ALL.into())
    }

    /// Adds a fallback for each `wanted` family that has no default route and won't get one from
    /// Docker. Deletes the fallback wherever Docker has a route.
    pub(super) fn update_fallbacks(&mut self, wanted: &[IpFamily]) -> Result<(), Error> {
        let links = self.inside.links()?;
        for family in IpFamily::ALL {
            let routes = self.main_default_routes(family)?;
            if routes.iter().any(|route| is_of_docker(route, &links)) {
                let fallbacks = routes
                    .iter()
                    .filter(|route| route.priority == FALLBACK_METRIC);
                let deletions = fallbacks.map(Route::delete).collect();
                self.inside.execute(deletions)?;
            } else if routes.is_empty()
                && wanted.contains(&family)
                && !self.has_named_gateway(family)
            {
                self.add_own_route(family, FALLBACK_METRIC)?;
            }
        }
        Ok(())
    }

    /// Recreates the default routes that were deleted with an interface, using a remaining one.
    /// Docker doesn't, because it doesn't know which of our interfaces had them. Docker is blocked
    /// on this call, so it can't change routes concurrently.
    pub fn move_default_routes(&mut self) -> Result<(), Error> {
        // Docker may have failed to add the interface.
        self.take_back(PARKED)?;
        for family in IpFamily::ALL {
            if self.has_named_gateway(family) && self.main_default_routes(family)?.is_empty() {
                self.add_own_route(family, None)?;
            }
        }
        let routes = self.main_default_routes(IpFamily::Ipv4)?;
        let lacks_dockers_route = routes.iter().all(|route| route.priority >= FALLBACK_METRIC);
        if lacks_dockers_route && self.default_routes(DISPLACED)?.is_empty() {
            self.borrow_gateway_again()?;
        }
        self.update_fallbacks(&IpFamily::ALL)
    }

    /// Applies `gw_priority`, which Docker ignores for a network that has named no gateway. If one
    /// of our networks has priority, the foreign routes are displaced.
    pub fn follow_priority(&mut self, has_priority: bool) -> Result<(), Error> {
        if !has_priority {
            self.restore_displaced()?;
            // Adds no fallbacks, and deletes those that the restored routes make redundant.
            return self.update_fallbacks(&[]);
        }
        let mut routes = self.foreign_default_routes()?;
        routes.retain(|route| self.has_own_address(IpFamily::of(route.dst.ip())));
        self.displace(&routes)
    }

    /// Replaces default routes with fallbacks. Packets sent from a displaced interface's addresses
    /// keep using that interface, via the side table.
    pub(super) fn displace(&mut self, defaults: &[Route]) -> Result<(), Error> {
        for default in defaults {
            let family = IpFamily::of(default.dst.ip());
            let mut routes = self.routes(MAIN_TABLE)?;
            routes
                .retain(|route| route.dev == default.dev && IpFamily::of(route.dst.ip()) == family);
            let addresses = self.inside.addresses(default.dev)?;
            let sources = addresses.iter().map(|address| address.network.ip().into());
            self.copy_aside(DISPLACED, &routes, sources.collect())?;
            self.add_own_route(family, FALLBACK_METRIC)?;
            self.inside.execute(vec![default.delete()])?;
        }
        Ok(())
    }

    /// Reverts [`Self::displace`], except where Docker has set another gateway since.
    pub(super) fn restore_displaced(&mut self) -> Result<(), Error> {
        let current = self.foreign_default_routes()?;
        for route in self.default_routes(DISPLACED)? {
            let has_successor = current.iter().any(|other| other.dst == route.dst);
            if !has_successor {
                let in_main_table = Route {
                    table: None,
                    ..route
                };
                self.inside.execute(vec![in_main_table.replace()])?;
            }
        }
        self.clear(DISPLACED)
    }

    /// Whether one of our endpoints has an address of this family.
    fn has_own_address(&self, family: IpFamily) -> bool {
        let mut endpoints = self.container.endpoints().iter();
        endpoints.any(|endpoint| endpoint.address(family).is_some())
    }

    /// Whether Docker knows the node's gateway of this family, and so sets the route itself.
    fn has_named_gateway(&self, family: IpFamily) -> bool {
        let mut endpoints = self.container.endpoints().iter();
        endpoints.any(|endpoint| endpoint.has_named_gateway() && endpoint.address(family).is_some())
    }

    /// Adds a default route via the node's gateway. A `metric` of `None` means the default metric.
    fn add_own_route(&mut self, family: IpFamily, metric: Option<u32>) -> Result<(), Error> {
        if let Some(route) = self.own_default_route(family)? {
            let route = Route {
                priority: metric,
                ..route
            };
            self.inside.execute(vec![route.replace()])?;
        }
        Ok(())
    }

    /// A default route through the interface by which the container reaches its node's gateway.
    /// `None` if there is none, as with a sysctl that removes the IPv6 address.
    pub(super) fn own_default_route(&mut self, family: IpFamily) -> Result<Option<Route>, Error> {
        let endpoints = self.container.endpoints().iter();
        let mut gateways = endpoints
            .flat_map(|endpoint| endpoint.ips())
            .filter_map(|ip| ip.gateway);
        let Some(gateway) = gateways.find(|gateway| IpFamily::of(*gateway) == family) else {
            return Ok(None);
        };
        let to_gateway = self.inside.route_to(gateway)?;
        let Some(on_link) = to_gateway.filter(|route| route.gw.is_none()) else {
            return Ok(None);
        };
        Ok(Some(Route {
            gw: Some(gateway),
            dev: Some(on_link.dev),
            ..Route::to(all_addresses(family))
        }))
    }

    /// The default routes through other drivers' interfaces. Excludes routes through tunnels or
    /// bridges that the container created itself.
    pub(super) fn foreign_default_routes(&mut self) -> Result<Vec<Route>, Error> {
        let foreign = self.foreign_links()?;
        let mut routes = self.default_routes(MAIN_TABLE)?;
        routes.retain(|route| route.dev.is_some_and(|index| foreign.contains(&index)));
        Ok(routes)
    }

    /// The indexes of the interfaces that Docker has added for other drivers.
    fn foreign_links(&mut self) -> Result<Vec<u32>, Error> {
        let links = self.inside.links()?;
        let addresses = self.inside.addresses(None)?;
        let endpoints = self.container.endpoints();
        let is_own_address = |ip| endpoints.iter().any(|endpoint| endpoint.has_address(ip));
        let own_links: Vec<u32> = addresses
            .iter()
            .filter(|address| is_own_address(address.network.ip()))
            .map(|address| address.index)
            .collect();
        Ok(links
            .iter()
            .filter(|link| is_from_outside(link) && !own_links.contains(&link.index))
            .map(|link| link.index)
            .collect())
    }

    pub(super) fn main_default_routes(&mut self, family: IpFamily) -> Result<Vec<Route>, Error> {
        let mut routes = self.default_routes(MAIN_TABLE)?;
        routes.retain(|route| IpFamily::of(route.dst.ip()) == family);
        Ok(routes)
    }

    pub(super) fn default_routes(&mut self, table: u32) -> Result<Vec<Route>, Error> {
        let mut routes = self.routes(table)?;
        routes.retain(|route| route.dst.prefix() == 0);
        Ok(routes)
    }
}

/// Whether Docker added this default route, as opposed to the driver or the container itself.
fn is_of_docker(route: &Route, links: &[Link]) -> bool {
    let link = links.iter().find(|link| Some(link.index) == route.dev);
    // A route without a metric has `None`, which is less than any metric.
    route.priority < FALLBACK_METRIC && link.is_some_and(is_from_outside)
}

/// Whether Docker or the driver added the interface, i.e. its peer is in another namespace.
fn is_from_outside(link: &Link) -> bool {
    link.peer_netns_id.is_some()
}
