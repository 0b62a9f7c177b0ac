//! The interfaces and routes in a container that the driver sets itself.
//!
//! Docker refuses an interface whose address is covered by a route of the container (`checkRouteConflict`, moby's libnetwork/osl), and all
//! networks have the node's CIDR. So Docker gets only the first interface, and the driver adds the others.
//!
//! An endpoint is Docker's term for one interface of a container. A container with ports `leaves_ports_to_docker`: the
//! driver names no gateway, so Docker adds an interface in its network `docker_gwbridge`, and publishes the ports
//! there. That interface would bypass the rules of networks, so the driver unplugs it, and translates its addresses to
//! those of the port target, the endpoint that gets the ports.

use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::thread;
use std::time::{Duration, Instant};

use base::IpFamily;
use cni::identity;
use netlink::multihoming::AdditionalInterface;
use netlink::netns::Netns;
use netlink::route::MAIN_TABLE;
use netlink::{Handle, Link, Route, RouteFilter, link};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::container::Container;
use super::endpoint::Endpoint;
use super::error::Error;
use super::gwbridge::Gwbridge;
use super::host::{Gateway, Phase};

const MOUNTS: &str = "/proc/self/mountinfo";
/// The pause between two attempts while Docker adds the interfaces.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The longest pause between two attempts while the namespace does not exist, in milliseconds.
const MOUNT_TIMEOUT: u16 = 1000;
const CARRIER_TIMEOUT: Duration = Duration::from_secs(2);
/// The metric of the first interface's default routes: above those of Docker, which would otherwise fail to add its own, and below
/// those of additional interfaces.
const DEFAULT_METRIC: u32 = 1999;

/// The network namespace of a container.
#[derive(Debug)]
pub struct Sandbox<'a> {
    container: &'a Container,
    netns: Netns,
    inside: Handle,
    host: Handle,
}

/// The veth pair that leads to `docker_gwbridge`.
struct GwbridgePair {
    inside: Link,
    port: Link,
}

impl<'a> Sandbox<'a> {
    /// `None` if the namespace does not exist.
    pub fn open(container: &'a Container) -> Result<Option<Self>, Error> {
        let Some(netns) = container.first().sandbox()? else {
            return Ok(None);
        };
        Ok(Some(Self {
            container,
            inside: Handle::in_netns(&netns)?,
            host: Handle::new()?,
            netns,
        }))
    }

    /// Adds the missing additional interfaces and default routes. When Docker removes the first interface, it also
    /// deletes routes of the next one. Returns false if Docker has yet to add the first interface.
    pub fn add_interfaces(&mut self) -> Result<bool, Error> {
        for endpoint in self.container.endpoints() {
            if endpoint.details.is_additional {
                self.add_interface(endpoint)?;
                continue;
            }
            let Some(link) = self.link_of(endpoint)?.filter(|link| link.up) else {
                return Ok(false);
            };
            // Docker was told no gateway for this interface, so it has added no default route.
            if endpoint.details.leaves_ports_to_docker {
                self.add_default_routes(endpoint, &link)?;
            }
        }
        Ok(true)
    }

    /// Sets the host end of the interface in `docker_gwbridge` down, which nothing in the container can revert. The container's end keeps its
    /// address and subnet, because Docker fails if it cannot set its gateway again.
    ///
    /// Returns where Docker has put the gateway, also if nothing was unplugged; `None` if it has yet to set one.
    pub fn unplug(&mut self, gwbridge: &Gwbridge, phase: Phase) -> Result<Option<Gateway>, Error> {
        let foreign_routes = self.foreign_default_routes()?;
        let pair = self.gwbridge_pair(gwbridge)?;
        let target = self.container.port_target();
        let is_unplugged = pair.as_ref().is_some_and(|pair| !pair.port.up);
        // Docker's default route shows that it has set the gateway. None is expected for a container without a port
        // target, whose networks are all internal, nor after the unplugging, which deletes that route.
        let awaits_gateway = target.is_some() && foreign_routes.is_empty() && !is_unplugged;
        if phase == Phase::Joining && awaits_gateway {
            return Ok(None);
        }
        let Some(pair) = pair else {
            // The container has no interface in `docker_gwbridge`, so any translations to it are removed.
            gwbridge.lead(self.container.endpoints(), &[])?;
            let is_foreign = foreign_routes.iter().any(|route| route.dst.is_ipv4());
            let gateway = if is_foreign {
                Gateway::OtherDriver
            } else {
                Gateway::Own
            };
            return Ok(Some(gateway));
        };
        // The interface stays plugged in unless the ports have a target with an IPv4 address: Docker's proxy would have no
        // other way to the container.
        let Some(target) = target.filter(|target| target.address(IpFamily::Ipv4).is_some()) else {
            return Ok(Some(Gateway::Gwbridge));
        };
        self.host.execute(vec![link::set_down(pair.port.index)])?;
        // Default routes through other interfaces than Heddle's now lead nowhere. They use the unplugged one, or that of an
        // internal network, since Docker adds `docker_gwbridge` only if no other network has a way out.
        let deletions = foreign_routes.iter().map(Route::delete);
        self.inside.execute(deletions.collect())?;
        // What Docker sends to the unplugged addresses is translated to the target's.
        let translations = self.translations(&pair.inside, target)?;
        gwbridge.lead(self.container.endpoints(), &translations)?;
        Ok(Some(Gateway::Gwbridge))
    }

    /// Each address of `link`, the interface in `docker_gwbridge`, with the address of `target` in the same family.
    fn translations(
        &mut self,
        link: &Link,
        target: &Endpoint,
    ) -> Result<Vec<(IpAddr, IpAddr)>, Error> {
        let addresses = self.inside.addresses(Some(link.index))?;
        let translations = addresses
            .iter()
            .map(|address| address.network.ip())
            .filter(|address| !matches!(address, IpAddr::V6(ip) if ip.is_unicast_link_local()))
            .filter_map(|address| Some((address, target.address(IpFamily::of(address))?)));
        Ok(translations.collect())
    }

    /// Moves the interface of an additional endpoint into the container, unless it is there, and configures it.
    fn add_interface(&mut self, endpoint: &Endpoint) -> Result<(), Error> {
        // This name cannot be one that Docker chooses later.
        let name = endpoint.link_name();
        if let Some(outside) = self.host.link(&name)? {
            // The link keeps its name, and gets an empty alias.
            let request = link::move_to_netns(outside.index, &self.netns, &name, "");
            self.host.execute(vec![request])?;
        }
        let link = self.inside.link(&name)?.ok_or(Error::UnknownEndpoint)?;
        let routes = endpoint.result.routes.iter();
        let interface = AdditionalInterface {
            addresses: endpoint
                .ips()
                .filter_map(|ip| Some((ip.address, ip.gateway?)))
                .collect(),
            destinations: routes.map(|route| route.dst).collect(),
        };
        interface.configure(&self.netns, &mut self.inside, &link)?;
        // A timeout is no error: the interface starts to work by itself, and only its first packets can be lost.
        self.inside.wait_operational(&name, CARRIER_TIMEOUT)?;
        let port = identity::host_link_name(&endpoint.conf.attachment);
        self.host.wait_forwarding(&port, CARRIER_TIMEOUT)?;
        Ok(())
    }

    /// The interface with an address of the endpoint. Docker sets it up after it has added the addresses.
    fn link_of(&mut self, endpoint: &Endpoint) -> Result<Option<Link>, Error> {
        let mut addresses = self.inside.addresses(None)?.into_iter();
        match addresses.find(|address| endpoint.has_address(address.network.ip())) {
            Some(address) => Ok(self.inside.link_by_index(address.index)?),
            None => Ok(None),
        }
    }

    /// Adds a default route through `link` for each family in which it has the endpoint's address.
    fn add_default_routes(&mut self, endpoint: &Endpoint, link: &Link) -> Result<(), Error> {
        // A sysctl of the container can remove the IPv6 address.
        let present = self.inside.addresses(Some(link.index))?;
        let gateways = endpoint
            .ips()
            .filter(|ip| {
                present
                    .iter()
                    .any(|address| address.network.ip() == ip.address.ip())
            })
            .filter_map(|ip| ip.gateway);
        let mut requests = Vec::new();
        for gateway in gateways {
            let destinations = endpoint.result.routes.iter().map(|route| route.dst);
            let defaults = destinations
                .filter(|range| range.prefix() == 0 && range.is_ipv4() == gateway.is_ipv4());
            for destination in defaults {
                let route = Route {
                    gw: Some(gateway),
                    dev: Some(link.index),
                    priority: Some(DEFAULT_METRIC),
                    ..Route::to(destination)
                };
                requests.push(route.replace());
            }
        }
        Ok(self.inside.execute(requests)?)
    }

    /// The default routes that Docker has added. Those through a tunnel or a bridge of the container's own program are not among them.
    fn foreign_default_routes(&mut self) -> Result<Vec<Route>, Error> {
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
        // An interface that Docker has added leads to another namespace. It is foreign unless it is one of our
        // endpoints.
        let is_foreign = |index| {
            let mut from_outside = links.iter().filter(|link| link.peer_netns_id.is_some());
            from_outside.any(|link| link.index == index) && !is_own(index)
        };
        let mut routes = self.inside.routes(RouteFilter {
            table: Some(MAIN_TABLE),
            ..RouteFilter::default()
        })?;
        routes.retain(|route| route.dst.prefix() == 0 && route.dev.is_some_and(is_foreign));
        Ok(routes)
    }

    /// The veth pair that connects the container to `docker_gwbridge`, if there is one.
    fn gwbridge_pair(&mut self, gwbridge: &Gwbridge) -> Result<Option<GwbridgePair>, Error> {
        let Some(bridge) = self.host.link(&gwbridge.link_name())? else {
            return Ok(None);
        };
        for inside in self.inside.links()? {
            let Some(index) = inside.peer_index else {
                continue;
            };
            let port = self.host.link_by_index(index)?;
            let Some(port) = port.filter(|port| port.master == Some(bridge.index)) else {
                continue;
            };
            // A container can create links with any index, so only the host's end proves the pair.
            let netns_id = self.host.netns_id(&self.netns)?;
            let leads_here = netns_id.is_some() && port.peer_netns_id == netns_id;
            if leads_here && port.peer_index == Some(inside.index) {
                return Ok(Some(GwbridgePair { inside, port }));
            }
        }
        Ok(None)
    }
}

/// Waits for a mount while the container's namespace does not exist, and otherwise briefly. Returns the time that has
/// passed.
///
/// Before version 28, Docker creates the namespace after all calls of Join. Docker mounts the namespace before it adds
/// the interfaces and the resolver, and before the runtime starts the program.
pub fn await_progress(container: &Container) -> Result<Duration, Error> {
    let start = Instant::now();
    if container.first().sandbox()?.is_some() {
        thread::sleep(POLL_INTERVAL);
        return Ok(start.elapsed());
    }
    // The file reports only the mounts after its opening (proc_pid_mounts(5)), so the namespace is looked for again.
    let mounts = File::open(MOUNTS).map_err(Error::io(format!("open {MOUNTS}")))?;
    if container.first().sandbox()?.is_none() {
        let mut files = [PollFd::new(mounts.as_fd(), PollFlags::POLLPRI)];
        match poll(&mut files, PollTimeout::from(MOUNT_TIMEOUT)) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(Error::io(format!("watch {MOUNTS}"))(error.into())),
        }
    }
    Ok(start.elapsed())
}
