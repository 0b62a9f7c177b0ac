//! The default routes of a container.
//!
//! When the networks change, Docker deletes the default route via the gateway that it has set, and
//! fails if another one has the usual metric (`updateGateway`, moby's libnetwork/sandbox_linux.go).
//! So a route has that metric only if it is via Docker's gateway. Any other is a *fallback*.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink::Route;
use netlink::route::MAIN_TABLE;

use super::Sandbox;
use super::side_tables::{DISPLACED, PARKED};
use crate::error::Error;

const FALLBACK_METRIC: Option<u32> = Some(1999);

impl Sandbox<'_> {
    /// The families in which a missing default route is ours to add. In the others, the container
    /// had a route and has deleted it, as VPN clients do for a kill switch.
    pub(super) fn unrouted_families(&mut self) -> Result<Vec<IpFamily>, Error> {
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
        let is_routed_by_docker = self.foreign_links()?.into_iter().any(has_ipv4)
            && self
                .foreign_default_routes()?
                .iter()
                .all(|route| route.dev.is_some_and(has_ipv4));
        if is_routed_by_docker {
            return Ok(vec![IpFamily::Ipv6]);
        }
        Ok(IpFamily::ALL.into())
    }

    /// Adds a fallback for each of the `unrouted` families that has no default route, unless Docker
    /// sets one. Deletes any fallback beside a route of Docker.
    pub(super) fn update_fallbacks(&mut self, unrouted: &[IpFamily]) -> Result<(), Error> {
        let links = self.inside.links()?;
        let is_of_docker = |route: &Route| {
            let mut from_outside = links.iter().filter(|link| link.peer_netns_id.is_some());
            route.priority < FALLBACK_METRIC
                && from_outside.any(|link| Some(link.index) == route.dev)
        };
        for family in IpFamily::ALL {
            let routes = self.main_default_routes(family)?;
            if routes.iter().any(is_of_docker) {
                let fallbacks = routes.iter().filter(|it| it.priority == FALLBACK_METRIC);
                self.inside
                    .execute(fallbacks.map(Route::delete).collect())?;
            } else if routes.is_empty()
                && unrouted.contains(&family)
                && !self.has_named_gateway(family)
            {
                self.add_own_route(family, FALLBACK_METRIC)?;
            }
        }
        Ok(())
    }

    /// Restores the routes of Docker that have ended with an interface. Docker does not know which
    /// of ours had them. It waits for this call, so it changes no route meanwhile.
    pub fn move_default_routes(&mut self) -> Result<(), Error> {
        // Docker may have failed to add the interface.
        self.take_back(PARKED)?;
        for family in IpFamily::ALL {
            if self.has_named_gateway(family) && self.main_default_routes(family)?.is_empty() {
                self.add_own_route(family, None)?;
            }
        }
        let routes = self.main_default_routes(IpFamily::Ipv4)?;
        if routes.iter().all(|route| route.priority >= FALLBACK_METRIC)
            && self.default_routes(DISPLACED)?.is_empty()
        {
            self.borrow_gateway_again()?;
        }
        self.update_fallbacks(&IpFamily::ALL)
    }

    /// Applies `gw_priority`, which Docker ignores for a network that has named no gateway.
    pub fn follow_priority(&mut self, has_priority: bool) -> Result<(), Error> {
        if has_priority {
            let mut routes = self.foreign_default_routes()?;
            let endpoints = self.container.endpoints();
            routes.retain(|route| {
                endpoints
                    .iter()
                    .any(|it| it.address(IpFamily::of(route.dst.ip())).is_some())
            });
            self.displace(&routes)
        } else {
            self.restore_displaced()?;
            self.update_fallbacks(&[])
        }
    }

    /// Replaces default routes by fallbacks. Connections from their interfaces keep their way.
    pub(super) fn displace(&mut self, defaults: &[Route]) -> Result<(), Error> {
        for default in defaults {
            let mut routes = self.routes(MAIN_TABLE)?;
            routes.retain(|route| {
                route.dev == default.dev && route.dst.is_ipv4() == default.dst.is_ipv4()
            });
            let addresses = self.inside.addresses(default.dev)?;
            let sources = addresses.iter().map(|address| address.network.ip().into());
            self.copy_aside(DISPLACED, &routes, sources.collect())?;
            self.add_own_route(IpFamily::of(default.dst.ip()), FALLBACK_METRIC)?;
            self.inside.execute(vec![default.delete()])?;
        }
        Ok(())
    }

    /// Reverts [`Self::displace`], except where Docker has set another gateway since.
    pub(super) fn restore_displaced(&mut self) -> Result<(), Error> {
        let current = self.foreign_default_routes()?;
        for route in self.default_routes(DISPLACED)? {
            if current.iter().all(|other| other.dst != route.dst) {
                self.inside.execute(vec![
                    Route {
                        table: None,
                        ..route
                    }
                    .replace(),
                ])?;
            }
        }
        self.clear(DISPLACED)
    }

    fn has_named_gateway(&self, family: IpFamily) -> bool {
        let mut endpoints = self.container.endpoints().iter();
        endpoints.any(|it| it.has_named_gateway() && it.address(family).is_some())
    }

    fn add_own_route(&mut self, family: IpFamily, priority: Option<u32>) -> Result<(), Error> {
        if let Some(route) = self.own_default_route(family)? {
            self.inside
                .execute(vec![Route { priority, ..route }.replace()])?;
        }
        Ok(())
    }

    /// A default route through the interface by which the container reaches its node's gateway.
    /// `None` if there is none, as with a sysctl that removes the IPv6 address.
    pub(super) fn own_default_route(&mut self, family: IpFamily) -> Result<Option<Route>, Error> {
        let ips = self.container.endpoints().iter().flat_map(|it| it.ips());
        let Some(gateway) = ips
            .filter_map(|ip| ip.gateway)
            .find(|it| IpFamily::of(*it) == family)
        else {
            return Ok(None);
        };
        let direct = self
            .inside
            .route_to(gateway)?
            .filter(|route| route.gw.is_none());
        Ok(direct.map(|direct| Route {
            gw: Some(gateway),
            dev: Some(direct.dev),
            ..Route::to(all_of_family(gateway))
        }))
    }

    /// The default routes that Docker has added. Those through a tunnel or a bridge of the
    /// container's own program are not among them.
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
        let is_own = |index| {
            let endpoints = self.container.endpoints();
            let mut on_link = addresses.iter().filter(|address| address.index == index);
            on_link.any(|address| {
                endpoints
                    .iter()
                    .any(|own| own.has_address(address.network.ip()))
            })
        };
        // An interface that Docker has added leads to another namespace. It is foreign unless it is
        // one of our endpoints.
        Ok(links
            .iter()
            .filter(|link| link.peer_netns_id.is_some() && !is_own(link.index))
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

/// 0.0.0.0/0 or ::/0.
pub(super) fn all_of_family(address: IpAddr) -> IpNetwork {
    let any: IpAddr =
        IpFamily::of(address).choose(Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into());
    // The prefix length 0 is always valid.
    IpNetwork::new(any, 0).unwrap_or(any.into())
}
