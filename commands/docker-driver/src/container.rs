//! The endpoints of one container.
//!
//! Docker refuses an interface whose address is covered by a route of the container (`checkRouteConflict`, moby's libnetwork/osl), and all
//! networks have the node's CIDR. So Docker gets only the first interface, and the driver adds the others itself.

use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

use cni::admission::Admission;
use cni::identity;
use ipam::NameStore;
use itertools::Itertools;
use netlink::multihoming::AdditionalInterface;
use netlink::netns::Netns;
use netlink::{Handle, link};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use node_host::port_mapping;

use super::endpoint::Endpoint;
use super::error::Error;

const MOUNTS: &str = "/proc/self/mountinfo";
/// For the namespace of a container that has joined a network.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// In milliseconds, while Docker adds the first interface.
const POLL_INTERVAL: u16 = 5;
const CARRIER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct Container {
    /// At least one; that whose interface Docker has added is the first.
    endpoints: Vec<Endpoint>,
}

impl Container {
    /// The containers that these endpoints have joined.
    pub fn all(endpoints: &[Endpoint]) -> impl Iterator<Item = Self> {
        let joined = endpoints
            .iter()
            .filter(|endpoint| endpoint.details.sandbox.is_some());
        let groups = joined
            .sorted_by_key(|endpoint| endpoint.details.is_additional)
            .cloned()
            .into_group_map_by(|endpoint| endpoint.details.sandbox.clone());
        groups.into_values().map(|endpoints| Self { endpoints })
    }

    /// Those of `endpoints` that have the sandbox of `one`.
    pub fn of(one: &Endpoint, endpoints: &[Endpoint]) -> Option<Self> {
        let same = endpoints
            .iter()
            .filter(|other| other.details.sandbox == one.details.sandbox);
        Self::all(&Vec::from_iter(same.cloned())).next()
    }

    pub fn first(&self) -> &Endpoint {
        &self.endpoints[0]
    }

    pub fn is_only_in_default_network(&self) -> bool {
        self.endpoints
            .iter()
            .all(|endpoint| endpoint.details.networks.are_default())
    }

    pub fn is_internal(&self) -> bool {
        self.endpoints
            .iter()
            .all(|endpoint| endpoint.details.networks.are_internal())
    }

    /// Whether another endpoint than `one` has published ports.
    pub fn publishes_beside(&self, one: &Endpoint) -> bool {
        let mut others = self
            .endpoints
            .iter()
            .filter(|other| other.conf.attachment != one.conf.attachment);
        others.any(|other| {
            other
                .conf
                .capability_args
                .contains_key(port_mapping::CAPABILITY)
        })
    }

    /// Stores the networks beside the leases, and waits until the daemon has put the rules for the `new` endpoint in force.
    pub fn admit(&self, new: &Endpoint, store: &NameStore, socket: &Path) -> Result<(), Error> {
        if self.is_only_in_default_network() {
            return Ok(());
        }
        let key = identity::digest(
            &new.details
                .sandbox
                .clone()
                .unwrap_or_default()
                .to_string_lossy(),
            32,
        );
        // An endpoint of the default network has no key until the container has another one.
        let is_outdated = |endpoint: &&Endpoint| {
            endpoint.conf.attachment == new.conf.attachment
                || endpoint.details.networks.are_default()
        };
        for endpoint in self.endpoints.iter().filter(is_outdated) {
            for address in endpoint.leased() {
                let stored = store.change(&endpoint.lease(address), |details| {
                    (details.networks, details.container) =
                        (endpoint.details.networks.clone(), key.clone());
                });
                stored.map_err(Error::io("store the networks of a container"))?;
            }
        }
        Ok(Admission {
            addresses: new.leased().collect(),
            networks: new.details.networks.clone(),
        }
        .request(socket)?)
    }

    /// Adds the interface of an additional endpoint, or its missing routes. Returns false if Docker has yet to add the first interface.
    pub fn add_interface(&self, endpoint: &Endpoint) -> Result<bool, Error> {
        let Some(netns) = endpoint.sandbox() else {
            return Ok(false);
        };
        let (mut host, mut inside) = (Handle::new()?, Handle::in_netns(&netns)?);
        let present: Vec<IpAddr> = inside
            .addresses(None)?
            .iter()
            .map(|address| address.network.ip())
            .collect();
        let first = self.first();
        if !first.details.is_additional && !first.ips().all(|ip| present.contains(&ip.address.ip()))
        {
            return Ok(false);
        }
        // This name cannot be one that Docker chooses later.
        let name = endpoint.link_name();
        if let Some(outside) = host.link(&name)? {
            host.execute(vec![link::move_to_netns(outside.index, &netns, &name, "")])?;
        }
        configure(endpoint, &netns, &mut inside)?;
        host.wait_forwarding(
            &identity::host_link_name(&endpoint.conf.attachment),
            CARRIER_TIMEOUT,
        )?;
        Ok(true)
    }

    /// When Docker removes the first interface, it deletes routes of the next one.
    pub fn restore_routes(&self) -> Result<(), Error> {
        let mut additional = self
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.details.is_additional);
        additional.try_for_each(|endpoint| self.add_interface(endpoint).map(drop))
    }

    /// Repeats `attempt` until it returns true. Before version 28, Docker creates the namespace after all calls of Join. It mounts the
    /// namespace before it adds the interfaces and the resolver, and before the runtime starts the program.
    pub fn when_started(&self, attempt: impl Fn() -> Result<bool, Error>) -> Result<(), Error> {
        let mounts = File::open(MOUNTS).map_err(Error::io(format!("open {MOUNTS}")))?;
        let start = Instant::now();
        while !attempt()? && self.first().has_link() && start.elapsed() < START_TIMEOUT {
            let delay = if self.first().sandbox().is_some() {
                POLL_INTERVAL
            } else {
                1000
            };
            // See proc_pid_mounts(5). The only expected error is EINTR.
            let _ = poll(
                &mut [PollFd::new(mounts.as_fd(), PollFlags::POLLPRI)],
                PollTimeout::from(delay),
            );
        }
        Ok(())
    }
}

fn configure(endpoint: &Endpoint, netns: &Netns, inside: &mut Handle) -> Result<(), Error> {
    let link = inside
        .link(&endpoint.link_name())?
        .ok_or(Error::UnknownEndpoint)?;
    let interface = AdditionalInterface {
        addresses: endpoint
            .ips()
            .filter_map(|ip| Some((ip.address, ip.gateway?)))
            .collect(),
        destinations: endpoint
            .result
            .routes
            .iter()
            .map(|route| route.dst)
            .collect(),
    };
    interface.configure(netns, inside, &link)?;
    inside.wait_operational(&link.name, CARRIER_TIMEOUT)?;
    Ok(())
}
