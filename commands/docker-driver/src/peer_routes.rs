//! Makes a container in several networks connect from its address in the server's network, as it
//! would with the separate subnets of Docker's bridges.
//!
//! The daemon lists the networks' residents in a file. A thread watches the file and maintains a
//! route to each resident in the containers.
//!
//! All of a container's addresses are in the node's pod CIDR, so selecting the right interface
//! takes a host route per resident.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use cni::network_residents::{self, NetworkResidents};
use cni::networks::{DEFAULT, Networks};
use inotify::{Inotify, WatchMask};
use ipnetwork::IpNetwork;
use netlink::Handle;
use netlink::multihoming::{self, PeerRoute};
use netlink::netns::Netns;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::Mutex;
use tracing::{debug, warn};

use super::container::Container;
use super::endpoint::Endpoint;
use super::error::Error;

/// The interval at which failed updates are repeated, in milliseconds.
const RETRY_INTERVAL: u16 = 10_000;
/// The interval at which the file is read while its directory cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The containers whose routes follow the file. Clones share the containers.
#[derive(Clone, Debug)]
pub struct PeerRoutes {
    run_dir: PathBuf,
    /// Keyed by namespace path.
    containers: Arc<Mutex<BTreeMap<PathBuf, FollowedContainer>>>,
}

#[derive(Debug, Default)]
struct FollowedContainer {
    interfaces: Vec<RoutedInterface>,
    /// The hash of the routes that the container has.
    applied: Option<u64>,
}

#[derive(Debug, PartialEq)]
struct RoutedInterface {
    networks: Networks,
    is_additional: bool,
    /// Each address with the prefix length of the subnet, and its gateway.
    addresses: Vec<(IpNetwork, IpAddr)>,
    cluster_cidrs: Vec<IpNetwork>,
}

impl PeerRoutes {
    /// Starts the thread, which runs until the process exits.
    pub fn start(run_dir: &Path) -> Result<Self, Error> {
        let routes = Self {
            run_dir: run_dir.to_owned(),
            containers: Arc::default(),
        };
        let follower = routes.clone();
        base::spawn_thread("peer-routes", move || follower.follow_file())
            .map_err(Error::io("start a thread"))?;
        Ok(routes)
    }

    /// Sets the routes for the current endpoints of a container, and keeps them current. A failure
    /// is only logged: without the routes, the container connects from another of its addresses.
    pub fn follow(&self, container: &Container) {
        let Some(sandbox) = container.first().details.sandbox.clone() else {
            return;
        };
        let endpoints = container.endpoints();
        let mut containers = self.containers.lock();
        // A container that has never had a second network has no routes to set or to remove.
        if endpoints.len() == 1 && !containers.contains_key(&sandbox) {
            return;
        }
        let followed = containers.entry(sandbox.clone()).or_default();
        let interfaces: Vec<RoutedInterface> = endpoints.iter().map(RoutedInterface::of).collect();
        if followed.interfaces == interfaces && followed.applied.is_some() {
            return;
        }
        followed.interfaces = interfaces;
        followed.applied = None;
        if let Some(residents) = self.read_residents() {
            followed.update(&sandbox, &residents);
        }
    }

    /// The thread: updates the routes of all containers whenever the file changes.
    fn follow_file(&self) {
        let mut inotify = Inotify::init()
            .inspect_err(|error| debug!(%error, "cannot watch the residents of networks"))
            .ok();
        loop {
            // The watch is added again each time, because the directory may have been replaced. It
            // precedes the update, so that no change is missed.
            let is_watched = inotify
                .as_ref()
                .is_some_and(|inotify| self.watch_directory(inotify));
            self.update_all();
            match &mut inotify {
                Some(inotify) if is_watched => wait_for_change(inotify),
                _ => thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Returns whether `inotify` reports the changes in the file's directory.
    fn watch_directory(&self, inotify: &Inotify) -> bool {
        // Without `MASK_ADD`, the kernel loses events while it renews an existing watch.
        let mask =
            WatchMask::MASK_ADD | WatchMask::MOVED_TO | WatchMask::DELETE | WatchMask::MOVE_SELF;
        inotify
            .watches()
            .add(&self.run_dir, mask)
            .inspect_err(|error| debug!(%error, "cannot watch the residents of networks"))
            .is_ok()
    }

    fn update_all(&self) {
        let mut containers = self.containers.lock();
        containers.retain(|sandbox, _| sandbox.exists());
        if containers.is_empty() {
            return;
        }
        let Some(residents) = self.read_residents() else {
            return;
        };
        for (sandbox, followed) in containers.iter_mut() {
            followed.update(sandbox, &residents);
        }
    }

    fn read_residents(&self) -> Option<NetworkResidents> {
        network_residents::read(&self.run_dir)
            .inspect_err(|error| warn!(%error, "cannot read {}", network_residents::FILE))
            .ok()
    }
}

/// Returns when the file has changed, or after an interval. The function also returns after an
/// error of `poll` or inotify, which is harmless: the caller reads the file and waits again.
fn wait_for_change(inotify: &mut Inotify) {
    let mut buffer = [0; 4096];
    loop {
        let mut descriptors = [PollFd::new(inotify.as_fd(), PollFlags::POLLIN)];
        if poll(&mut descriptors, PollTimeout::from(RETRY_INTERVAL)) != Ok(1) {
            return;
        }
        let Ok(events) = inotify.read_events(&mut buffer) else {
            return;
        };
        // An event without a name means that events were lost or the directory is gone.
        let mut names = events.map(|event| event.name);
        if names.any(|name| name.is_none_or(|name| name == network_residents::FILE)) {
            return;
        }
    }
}

impl FollowedContainer {
    /// Sets the routes to `residents` in the container, unless it has them. After a failure, the
    /// next call tries again.
    fn update(&mut self, sandbox: &Path, residents: &NetworkResidents) {
        let routes = routes(&self.interfaces, residents);
        let mut hasher = DefaultHasher::new();
        routes.hash(&mut hasher);
        let hash = hasher.finish();
        if self.applied == Some(hash) {
            return;
        }
        let apply = || {
            let mut handle = Handle::in_netns(&Netns::open(sandbox)?)?;
            multihoming::route_peers(&mut handle, &routes)
        };
        self.applied = match apply() {
            // Routes are left out while their interface is missing, so an incomplete update is
            // repeated too.
            Ok(is_complete) => is_complete.then_some(hash),
            // The container may be starting or exiting.
            Err(error) => {
                debug!(%error, "cannot set the routes to the peers of a container");
                None
            }
        };
    }
}

/// Computes a container's routes to the residents of its networks. The main table uses the first
/// interface, so residents of that interface's network only need routes if an additional interface
/// in the default network would otherwise capture their traffic.
fn routes(interfaces: &[RoutedInterface], residents: &NetworkResidents) -> multihoming::PeerRoutes {
    let mut routes = multihoming::PeerRoutes::new();
    let default = interfaces
        .iter()
        .find(|interface| interface.is_additional && interface.networks.contains(DEFAULT));
    if let Some(interface) = default {
        // Docker finds its default route by looking up the gateway, and fails to replace the route
        // if the lookup yields another interface.
        for first in interfaces.iter().filter(|other| !other.is_additional) {
            for (_, gateway) in &first.addresses {
                first.add_route((*gateway).into(), &mut routes);
            }
        }
        // An address that is in no other network is in the default one.
        let subnets = interface
            .addresses
            .iter()
            .map(|(own, _)| base::subnet_of(*own));
        for destination in subnets.chain(interface.cluster_cidrs.iter().copied()) {
            interface.add_route(destination, &mut routes);
        }
    }
    for interface in interfaces {
        if interface.is_additional || default.is_some() {
            let networks = interface.networks.names();
            for address in networks.filter_map(|name| residents.get(name)).flatten() {
                interface.add_route((*address).into(), &mut routes);
            }
        }
    }
    routes
}

impl RoutedInterface {
    fn of(endpoint: &Endpoint) -> Self {
        let destinations = endpoint.destinations();
        Self {
            networks: endpoint.details.networks.clone(),
            is_additional: endpoint.details.is_additional,
            addresses: endpoint.addresses_with_gateways(),
            // The routes in the result of ADD, other than the default routes, lead to cluster
            // CIDRs.
            cluster_cidrs: destinations.filter(|range| range.prefix() > 0).collect(),
        }
    }

    /// Adds a route through this interface, unless the interface lacks the address family or the
    /// destination has a route.
    fn add_route(&self, destination: IpNetwork, routes: &mut multihoming::PeerRoutes) {
        let mut addresses = self.addresses.iter();
        let own = addresses.find(|(own, _)| own.is_ipv4() == destination.is_ipv4());
        if let Some(&(source, gateway)) = own {
            let is_on_link = node_api::contains(source, destination);
            let gateway = (!is_on_link).then_some(gateway);
            routes
                .entry(destination)
                .or_insert(PeerRoute { source, gateway });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The routes of a container with these networks, whose addresses are 10.32.0.2 and so on.
    fn described(networks: &[&str]) -> Vec<String> {
        let interface = |(number, network): (usize, &&str)| RoutedInterface {
            networks: network.parse().unwrap(),
            is_additional: number > 0,
            addresses: vec![(
                format!("10.32.0.{}/24", number + 2).parse().unwrap(),
                [10, 32, 0, 1].into(),
            )],
            cluster_cidrs: vec!["10.32.0.0/16".parse().unwrap()],
        };
        let interfaces: Vec<_> = networks.iter().enumerate().map(interface).collect();
        let residents =
            r#"{"back": ["10.32.0.9", "10.32.1.9", "fd32::9"], "front": ["10.32.1.8"]}"#;
        let routes = routes(&interfaces, &serde_json::from_str(residents).unwrap());
        let describe = |(to, route): (&IpNetwork, &PeerRoute)| {
            let via = if route.gateway.is_some() {
                "routed"
            } else {
                "on link"
            };
            format!("{to} {via} from {}", route.source.ip())
        };
        routes.iter().map(describe).collect()
    }

    #[test]
    fn residents_of_additional_networks_get_routes() {
        assert_eq!(
            described(&["front", "back"]),
            [
                "10.32.0.9/32 on link from 10.32.0.3",
                "10.32.1.9/32 routed from 10.32.0.3"
            ]
        );
    }

    #[test]
    fn default_network_on_second_interface_gets_the_cluster_routes() {
        assert_eq!(
            described(&["front", "heddle"]),
            [
                "10.32.0.0/16 routed from 10.32.0.3",
                "10.32.0.0/24 on link from 10.32.0.3",
                "10.32.0.1/32 on link from 10.32.0.2",
                "10.32.1.8/32 routed from 10.32.0.2",
            ]
        );
    }
}
