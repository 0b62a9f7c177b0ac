//! The interfaces and routes in a container that the driver sets itself.
//!
//! - `side_tables`: routes temporarily moved out of the main table
//! - `default_routes`: one for each family, which Docker can still replace
//! - `unplugging`: the interface in `docker_gwbridge`

mod default_routes;
mod side_tables;
mod unplugging;

use std::fs::File;
use std::os::fd::AsFd;
use std::thread;
use std::time::{Duration, Instant};

use base::{IpFamily, all_addresses};
use cni::identity;
use netlink::multihoming::AdditionalInterface;
use netlink::netns::Netns;
use netlink::route::MAIN_TABLE;
use netlink::{Handle, Link, Route, RouteFilter, link};
use nix::errno::Errno;
use nix::libc::RTPROT_KERNEL;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use node_api::overlap;
use tracing::warn;

use self::side_tables::PARKED;
use super::container::Container;
use super::endpoint::Endpoint;
use super::error::Error;
use super::gwbridge::Gwbridge;

const MOUNTS: &str = "/proc/self/mountinfo";
/// The pause between two attempts while Docker adds the interfaces.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The longest pause between two attempts while the namespace does not exist, in milliseconds.
const MOUNT_TIMEOUT: u16 = 1000;
const CARRIER_TIMEOUT: Duration = Duration::from_secs(2);

/// The network namespace of a container.
#[derive(Debug)]
pub struct Sandbox<'a> {
    container: &'a Container,
    gwbridge: &'a Gwbridge,
    netns: Netns,
    inside: Handle,
    host: Handle,
}

impl<'a> Sandbox<'a> {
    /// `None` if the namespace does not exist.
    pub fn open(container: &'a Container, gwbridge: &'a Gwbridge) -> Result<Option<Self>, Error> {
        let Some(netns) = container.first().sandbox()? else {
            return Ok(None);
        };
        Ok(Some(Self {
            container,
            gwbridge,
            inside: Handle::in_netns(&netns)?,
            host: Handle::new()?,
            netns,
        }))
    }

    /// Parks the routes that overlap a new endpoint's subnets. All our networks share one subnet,
    /// so Docker would otherwise refuse the interface (`checkRouteConflict`, moby's
    /// libnetwork/osl).
    pub fn make_room(&mut self, new: &Endpoint) -> Result<(), Error> {
        let mut routes = self.routes(MAIN_TABLE)?;
        routes.retain(|route| {
            route.dst.prefix() > 0 && new.ips().any(|ip| overlap(route.dst, ip.address))
        });
        let all_sources = new
            .ips()
            .map(|ip| all_addresses(IpFamily::of(ip.address.ip())));
        self.copy_aside(PARKED, &routes, all_sources.collect())?;
        Ok(self
            .inside
            .execute(routes.iter().map(Route::delete).collect())?)
    }

    /// Reapplies `preferIPv4` to the interfaces that Docker adds, because the plugin's settings are
    /// lost when the link changes namespace. Returns false if Docker has yet to add an interface.
    pub fn prefer_ipv4(&mut self) -> Result<bool, Error> {
        let endpoints = self.container.endpoints();
        for endpoint in endpoints.iter().filter(|it| !it.is_deferred()) {
            match self.link_of(endpoint)? {
                Some(link) if link.up => self.apply_preference(endpoint, &link),
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// The container works without the preference, so a failure is only logged.
    fn apply_preference(&mut self, endpoint: &Endpoint, link: &Link) {
        if !endpoint.prefers_ipv4() {
            return;
        }
        let own: Vec<_> = endpoint.leased().collect();
        let preferred = self.inside.prefer_ipv4(&self.netns, &link.name, &own);
        if let Err(error) = preferred.and_then(|()| self.inside.pin_ipv6_source(link.index, &own)) {
            warn!(%error, "cannot apply \"prefer_ipv4\" to a container");
        }
    }

    /// Adds the missing deferred interfaces and routes. When Docker removes the first interface, it
    /// also deletes routes of the next one. Returns false if Docker has yet to add an interface.
    pub fn add_interfaces(&mut self) -> Result<bool, Error> {
        let endpoints = self.container.endpoints();
        for endpoint in endpoints.iter().filter(|it| !it.is_deferred()) {
            if self.link_of(endpoint)?.is_none_or(|link| !link.up) {
                return Ok(false);
            }
        }
        let mut families = self.families_to_route()?;
        if self.has_new_interface()? {
            // The new interface may be the container's first with IPv6.
            families.push(IpFamily::Ipv6);
        }
        for endpoint in endpoints.iter().filter(|it| it.details.is_additional) {
            if endpoint.is_deferred() {
                self.add_deferred(endpoint)?;
            } else {
                self.route_replies(endpoint)?;
            }
        }
        self.take_back(PARKED)?;
        self.update_fallbacks(&families)?;
        Ok(true)
    }

    /// Whether an additional interface still awaits its routes.
    fn has_new_interface(&mut self) -> Result<bool, Error> {
        for endpoint in self.container.endpoints() {
            if endpoint.is_deferred() && self.link_of(endpoint)?.is_none() {
                return Ok(true);
            }
        }
        Ok(!self.routes(PARKED)?.is_empty())
    }

    /// Gives an interface that Docker has added its own routing table.
    pub fn route_replies(&mut self, endpoint: &Endpoint) -> Result<(), Error> {
        let link = self.link_of(endpoint)?.ok_or(Error::UnknownEndpoint)?;
        let mut interface = additional_interface(endpoint);
        // A sysctl of the container can remove the IPv6 address.
        let present = self.inside.addresses(Some(link.index))?;
        interface
            .addresses
            .retain(|(own, _)| present.iter().any(|it| it.network.ip() == own.ip()));
        interface.configure(&self.netns, &mut self.inside, &link)?;
        if !endpoint.details.is_additional {
            return Ok(());
        }
        // The kernel's routes to the subnets would compete with those of the first interface.
        let mut routes = self.routes(MAIN_TABLE)?;
        routes.retain(|route| {
            route.dev == Some(link.index)
                && route.protocol == Some(RTPROT_KERNEL)
                && endpoint.leased().any(|address| route.dst.contains(address))
        });
        Ok(self
            .inside
            .execute(routes.iter().map(Route::delete).collect())?)
    }

    /// Moves a deferred interface into the container, unless it is there, and configures it.
    fn add_deferred(&mut self, endpoint: &Endpoint) -> Result<(), Error> {
        // This name can't collide with one that Docker picks later.
        let name = endpoint.link_name();
        if let Some(outside) = self.host.link(&name)? {
            // The link keeps its name, and gets an empty alias.
            let request = link::move_to_netns(outside.index, &self.netns, &name, "");
            self.host.execute(vec![request])?;
        }
        let link = self.inside.link(&name)?.ok_or(Error::UnknownEndpoint)?;
        additional_interface(endpoint).configure(&self.netns, &mut self.inside, &link)?;
        self.apply_preference(endpoint, &link);
        // A timeout isn't an error: the interface comes up on its own, and at worst its first
        // packets are lost.
        self.inside.wait_operational(&name, CARRIER_TIMEOUT)?;
        let port = identity::host_link_name(&endpoint.conf.attachment);
        self.host.wait_forwarding(&port, CARRIER_TIMEOUT)?;
        Ok(())
    }

    /// The interface with an address of the endpoint. Docker sets it up after it has added the
    /// addresses.
    fn link_of(&mut self, endpoint: &Endpoint) -> Result<Option<Link>, Error> {
        let mut addresses = self.inside.addresses(None)?.into_iter();
        match addresses.find(|address| endpoint.has_address(address.network.ip())) {
            Some(address) => Ok(self.inside.link_by_index(address.index)?),
            None => Ok(None),
        }
    }

    fn routes(&mut self, table: u32) -> Result<Vec<Route>, Error> {
        Ok(self.inside.routes(RouteFilter::table(table))?)
    }
}

fn additional_interface(endpoint: &Endpoint) -> AdditionalInterface {
    AdditionalInterface {
        addresses: endpoint.addresses_with_gateways(),
        destinations: endpoint.destinations().collect(),
        has_spare_default_route: false,
    }
}

/// Waits for a new mount if the container's namespace doesn't exist yet, and otherwise sleeps
/// briefly. Returns the elapsed time.
///
/// Before version 28, Docker creates the namespace after all calls of Join. Docker mounts the
/// namespace before it adds the interfaces and the resolver, and before the runtime starts the
/// program.
pub fn await_progress(container: &Container) -> Result<Duration, Error> {
    let start = Instant::now();
    if container.first().sandbox()?.is_some() {
        thread::sleep(POLL_INTERVAL);
        return Ok(start.elapsed());
    }
    // The file only signals mounts made after it was opened (proc_pid_mounts(5)), so check for the
    // namespace again.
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
