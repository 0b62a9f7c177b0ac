//! The life of an endpoint. All functions block, and those that change something run one at a time.
//!
//! | call | action |
//! |---|---|
//! | RequestAddress | ADD, for all families at the first request |
//! | CreateEndpoint | records Docker's id, the network, and the servers of `--dns` |
//! | Join | waits for the rules of the networks, adds an additional interface, and redirects the DNS queries |
//! | ProgramExternalConnectivity, RevokeExternalConnectivity | holds and releases the ports; ADD and DEL of `portmap` |
//! | DeleteEndpoint; ReleaseAddress without CreateEndpoint | DEL |
//!
//! Docker repeats a call whose response was lost.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use cni::networks::Networks;
use cni::runtime::{Conflist, Runtime, RuntimeConf};
use cni::{Attachment, identity};
use ipam::NameStore;
use ipnetwork::IpNetwork;
use netlink::netns::Netns;
use netlink::{Handle, Mac, link};
use node_api::config::{Config, SOCKET};
use node_host::leases;
use node_host::port_mapping::{self, PortMapping};
use node_host::runtime;
use tracing::{debug, info, warn};

use super::container::Container;
use super::endpoint::Endpoint;
use super::error::Error;
use super::ports::HeldPorts;
use super::protocol::{Join, NewEndpoint, PoolId, PortBinding};
use super::queries::{self, Existing};

const SCRATCH: &str = "/run/heddle-docker/netns";
/// Docker's API lists an endpoint within this time after the request for its address.
const CREATION_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Driver {
    conflist: PathBuf,
    disabled_conflist: PathBuf,
    run_dir: PathBuf,
    names_port: u16,
    runtime: Runtime,
    scratch: Netns,
    pub started: Instant,
    /// The time of the last call for each new endpoint. Also the lock for all changes.
    recent: Mutex<BTreeMap<Attachment, Instant>>,
    ports: Mutex<BTreeMap<Attachment, HeldPorts>>,
}

/// The result of Join.
#[derive(Debug)]
pub struct Joined {
    pub endpoint: Endpoint,
    /// Whether its additional interface has to wait for the container's namespace.
    pub is_deferred: bool,
}

impl Driver {
    pub fn new(config: &Config) -> Result<Self, Error> {
        Netns::remove(Path::new(SCRATCH))?;
        let driver = Self {
            conflist: config.conflist_path(),
            disabled_conflist: config.disabled_conflist_path(),
            run_dir: config.run_dir.clone(),
            names_port: config.names_port,
            runtime: runtime::local(),
            scratch: Netns::create(Path::new(SCRATCH))?,
            started: Instant::now(),
            recent: Mutex::default(),
            ports: Mutex::default(),
        };
        if let Ok(list) = driver.stored_conflist() {
            let endpoints = Endpoint::all(&driver.runtime, &list).into_iter();
            let held = endpoints.filter(Endpoint::has_link).map(|endpoint| {
                let ports = HeldPorts::resume(PortMapping::all_of(&endpoint.conf));
                (endpoint.conf.attachment, ports)
            });
            driver.ports().extend(held);
        }
        Ok(driver)
    }

    /// Runs a function on a thread that may block.
    pub async fn call<T: Send + 'static>(
        self: &Arc<Self>,
        function: impl FnOnce(&Self) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let driver = Arc::clone(self);
        let task = tokio::task::spawn_blocking(move || function(&driver));
        task.await
            .map_err(|error| Error::io("complete the call")(error.into()))?
    }

    pub fn conflist(&self) -> Result<Conflist, Error> {
        if !self.conflist.exists() {
            return Err(Error::NoConflist(self.conflist.clone()));
        }
        Ok(Conflist::load(&self.conflist)?)
    }

    /// The conflist, also while the node must not allocate addresses: it may be waiting for the deletion of its pods.
    fn stored_conflist(&self) -> Result<Conflist, Error> {
        self.conflist()
            .or_else(|error| Conflist::load(&self.disabled_conflist).map_err(|_| error))
    }

    /// Returns the address of the endpoint with this MAC in the family of `pool`.
    pub fn request_address(
        &self,
        mac: Mac,
        pool: PoolId,
        wanted: Option<IpAddr>,
    ) -> Result<IpNetwork, Error> {
        let mut recent = self.lock();
        let list = self.conflist()?;
        let is_of_pool = |address: &IpAddr| address.is_ipv4() == pool.cidr.is_ipv4();
        let mut endpoints = self.delete_stale(&list, |_| false)?.into_iter();
        let endpoint = match endpoints.find(|endpoint| endpoint.has_mac(mac)) {
            Some(other) if other.details.id.is_some() => return Err(Error::MacInUse(mac)),
            Some(own) if wanted.is_none_or(|wanted| own.leased().any(|it| it == wanted)) => own,
            // `--ip6` arrives after the request for IPv4, which has leased both addresses.
            Some(own) => {
                self.runtime.del(&list, &own.conf)?;
                let kept = own.leased().filter(|address| !is_of_pool(address));
                self.add(
                    &list,
                    Endpoint::new(mac, pool, &Vec::from_iter(kept.chain(wanted))),
                )?
            }
            None => self.add(&list, Endpoint::new(mac, pool, wanted.as_slice()))?,
        };
        recent.insert(endpoint.conf.attachment, Instant::now());
        let mut addresses = endpoint.result.ips.iter().map(|ip| ip.address);
        addresses
            .find(|address| is_of_pool(&address.ip()))
            .ok_or(Error::NoFamily(if pool.cidr.is_ipv4() {
                "IPv4"
            } else {
                "IPv6"
            }))
    }

    /// Reverts [`Driver::request_address`] if Docker has not created the endpoint.
    pub fn release_address(&self, address: IpAddr) -> Result<(), Error> {
        self.delete(|it| it.details.id.is_none() && it.leased().any(|leased| leased == address))
    }

    pub fn is_of_user(&self, mac: Mac) -> Result<bool, Error> {
        let _lock = self.lock();
        Ok(self
            .find(|endpoint| endpoint.has_mac(mac))?
            .1
            .details
            .is_of_user)
    }

    /// Docker's ids of the networks with endpoints, except for `heddle`.
    pub fn network_ids(&self) -> Result<BTreeSet<String>, Error> {
        let _lock = self.lock();
        let endpoints = Endpoint::all(&self.runtime, &self.stored_conflist()?);
        Ok(endpoints
            .into_iter()
            .filter_map(|endpoint| endpoint.details.network_id)
            .collect())
    }

    /// `networks` is `None` for Docker's network `heddle`.
    pub fn create_endpoint(
        &self,
        new: NewEndpoint,
        networks: Option<Networks>,
    ) -> Result<(), Error> {
        new.options.validate()?;
        let mut recent = self.lock();
        let mac = new.interface.mac;
        let (list, mut endpoint) = self.find(|endpoint| endpoint.has_mac(mac))?;
        if endpoint.details.id.is_some() && !endpoint.has_id(&new.id) {
            return Err(Error::MacInUse(mac));
        }
        endpoint.details.id = Some(new.id);
        endpoint.details.network_id = networks.is_some().then_some(new.network_id);
        endpoint.details.networks = networks.unwrap_or_default();
        let servers = new.options.name_servers.iter();
        endpoint.details.dns = Some(servers.filter_map(|server| server.parse().ok()).collect());
        endpoint.details.has_ipv6 = new.interface.ipv6.is_some();
        recent.insert(endpoint.conf.attachment.clone(), Instant::now());
        Ok(endpoint.save(&self.runtime, &list)?)
    }

    pub fn join(&self, join: Join) -> Result<Joined, Error> {
        let lock = self.lock();
        let list = self.stored_conflist()?;
        let mut all = Endpoint::all(&self.runtime, &list);
        let mut endpoint = all
            .extract_if(.., |endpoint| endpoint.has_id(&join.id))
            .next()
            .ok_or(Error::UnknownEndpoint)?;
        endpoint.details.sandbox = Some(join.sandbox);
        let earlier = Container::of(&endpoint, &all);
        endpoint.details.is_additional = earlier.is_some();
        endpoint.save(&self.runtime, &list)?;
        all.push(endpoint.clone());
        self.publish_servers(&all);
        // Other containers need not wait for the daemon. Docker makes one call at a time for this one.
        drop(lock);
        let container = Container::of(&endpoint, &all).ok_or(Error::UnknownEndpoint)?;
        container.admit(&endpoint, &name_store(&list), &self.run_dir.join(SOCKET))?;
        let is_deferred = self.equip(container, endpoint.clone())?;
        // Docker publishes ports only through an endpoint with a gateway, and not through an internal one.
        if is_deferred && earlier.is_some_and(|earlier| earlier.is_internal()) {
            self.publish(&join.id, &join.options.ports)?;
        }
        Ok(Joined {
            endpoint,
            is_deferred,
        })
    }

    /// Prepares the container's namespace for a new endpoint, as soon as it exists. Returns whether an interface has to wait for that.
    fn equip(&self, container: Container, new: Endpoint) -> Result<bool, Error> {
        let (port, is_additional) = (self.names_port, new.details.is_additional);
        // The threads of several endpoints run in any order.
        let existing = if is_additional {
            Existing::Replace
        } else {
            Existing::Keep
        };
        let redirect = move |container: &Container| {
            // Containers work without names, and `collect` tries again.
            queries::redirect(container, port, existing)
                .inspect_err(
                    |error| warn!(%error, "a container cannot resolve the names of other nodes"),
                )
                .unwrap_or(true)
        };
        let connect =
            move |container: &Container| Ok(!is_additional || container.add_interface(&new)?);
        if redirect(&container) && connect(&container)? {
            return Ok(false);
        }
        let wait = move || {
            let done = container
                .when_started(|| Ok(redirect(&container)))
                .and_then(|()| container.when_started(|| connect(&container)));
            done.inspect_err(|error| warn!(%error, "cannot complete the network of a container"))
        };
        thread::Builder::new()
            .spawn(wait)
            .map_err(Error::io("start a thread"))?;
        Ok(is_additional)
    }

    /// Replaces the published ports, unless [`Driver::join`] has given them to another endpoint of the container.
    pub fn publish(&self, id: &str, bindings: &[PortBinding]) -> Result<(), Error> {
        let _lock = self.lock();
        let (list, mut endpoint) = self.find(|endpoint| endpoint.has_id(id))?;
        let is_taken = || {
            Container::of(&endpoint, &Endpoint::all(&self.runtime, &list))
                .is_some_and(|container| container.publishes_beside(&endpoint))
        };
        if endpoint.details.networks.are_internal() || !bindings.is_empty() && is_taken() {
            return Ok(());
        }
        self.ports().remove(&endpoint.conf.attachment);
        let held = HeldPorts::take(bindings)?;
        let arguments = &mut endpoint.conf.capability_args;
        let had_ports = arguments.remove(port_mapping::CAPABILITY).is_some();
        if !bindings.is_empty() {
            let mappings = held.mappings.iter().map(|mapping| mapping.to_argument());
            arguments.insert(port_mapping::CAPABILITY.to_owned(), mappings.collect());
        }
        if had_ports || !bindings.is_empty() {
            let conf = in_scratch(&endpoint);
            self.runtime
                .apply_capability(&list, &conf, port_mapping::CAPABILITY)?;
        }
        self.ports().insert(endpoint.conf.attachment.clone(), held);
        // The default route moves between the container's networks, so that CHECK may no longer apply.
        endpoint.conf.netns = None;
        Ok(endpoint.save(&self.runtime, &list)?)
    }

    /// Sets the DNS names of a started container. The first one is also the name in `heddle pods`.
    pub fn set_names(&self, id: &str, names: &[String]) -> Result<(), Error> {
        let _lock = self.lock();
        let (list, mut endpoint) = self.find(|endpoint| endpoint.has_id(id))?;
        let relative = names.iter().map(|name| endpoint.without_domain(name));
        let relative: Vec<_> = relative.map(str::to_owned).collect();
        let store = name_store(&list);
        for ip in endpoint
            .ips()
            .filter(|ip| endpoint.name_server(ip).is_some())
        {
            let stored = store.set(&endpoint.lease(ip.address.ip()), &relative);
            stored.map_err(Error::io("store the names of a container"))?;
        }
        endpoint.set_name(names.first().map_or("", String::as_str));
        // With this path, `heddle doctor` calls CHECK. That cannot succeed if another network has eth0 or the default route.
        endpoint.conf.netns = endpoint.details.sandbox.clone();
        if self.runtime.check(&list, &endpoint.conf).is_err() {
            endpoint.conf.netns = None;
        }
        Ok(endpoint.save(&self.runtime, &list)?)
    }

    pub fn delete_endpoint(&self, id: &str) -> Result<(), Error> {
        self.delete(|endpoint| endpoint.has_id(id))
    }

    /// Deletes the endpoints for which Docker's call was missed, given the ids that Docker knows. Returns the others.
    pub fn collect(&self, known: &BTreeSet<String>) -> Result<Vec<Endpoint>, Error> {
        let mut recent = self.lock();
        recent.retain(|_, time| time.elapsed() < CREATION_TIMEOUT);
        let list = self.stored_conflist()?;
        let endpoints = self.delete_stale(&list, |endpoint| {
            let is_unknown = match &endpoint.details.id {
                Some(id) => !known.contains(id),
                // The previous driver may have just added it.
                None => self.started.elapsed() > CREATION_TIMEOUT,
            };
            is_unknown && !recent.contains_key(&endpoint.conf.attachment)
        })?;
        self.publish_servers(&endpoints);
        for error in Container::all(&endpoints).filter_map(|container| {
            queries::redirect(&container, self.names_port, Existing::Keep).err()
        }) {
            debug!(%error, "cannot redirect the DNS queries of a container");
        }
        Ok(endpoints)
    }

    fn add(&self, list: &Conflist, mut endpoint: Endpoint) -> Result<Endpoint, Error> {
        let conf = in_scratch(&endpoint);
        let mut add = || -> Result<(), Error> {
            endpoint.result = self.runtime.add(list, &conf)?;
            let mut scratch = Handle::in_netns(&self.scratch)?;
            let link = scratch.link(&conf.attachment.ifname)?;
            let index = link.ok_or(Error::UnknownEndpoint)?.index;
            let (host, name) = (Netns::current()?, endpoint.link_name());
            scratch.execute(vec![link::move_to_netns(index, &host, &name, "")])?;
            Ok(endpoint.save(&self.runtime, list)?)
        };
        if let Err(error) = add() {
            if let Err(error) = self.runtime.del(list, &conf) {
                warn!(%error, "cannot revert a failed ADD");
            }
            return Err(error);
        }
        Ok(endpoint)
    }

    fn delete(&self, is_meant: impl Fn(&Endpoint) -> bool) -> Result<(), Error> {
        let _lock = self.lock();
        let (list, mut endpoint) = match self.find(is_meant) {
            Err(Error::UnknownEndpoint) => return Ok(()),
            found => found?,
        };
        self.del(&list, &mut endpoint)?;
        let others = Endpoint::all(&self.runtime, &list);
        self.publish_servers(&others);
        let adapted = match Container::of(&endpoint, &others) {
            Some(container) => queries::redirect(&container, self.names_port, Existing::Replace)
                .and_then(|_| container.restore_routes()),
            None => queries::restore(&endpoint),
        };
        if let Err(error) = adapted {
            warn!(%error, "cannot adapt the routes and DNS queries of a container to its remaining networks");
        }
        Ok(())
    }

    /// Deletes the endpoints without a link, as after a reboot, and the abandoned ones whose interface is in no container. Returns the
    /// others.
    fn delete_stale(
        &self,
        list: &Conflist,
        is_abandoned: impl Fn(&Endpoint) -> bool,
    ) -> Result<Vec<Endpoint>, Error> {
        let links = Handle::new()?.links()?;
        let links: BTreeSet<String> = links.into_iter().map(|link| link.name).collect();
        let (stale, others): (Vec<_>, _) = Endpoint::all(&self.runtime, list)
            .into_iter()
            .partition(|endpoint| {
                !links.contains(&identity::host_link_name(&endpoint.conf.attachment))
                    || (links.contains(&endpoint.link_name()) && is_abandoned(endpoint))
            });
        for mut endpoint in stale {
            let id = endpoint.conf.attachment.container_id.clone();
            match self.del(list, &mut endpoint) {
                Ok(()) => info!(id, name = endpoint.name(), "stale endpoint deleted"),
                Err(error) => warn!(id, %error, "cannot delete a stale endpoint"),
            }
        }
        Ok(others)
    }

    fn del(&self, list: &Conflist, endpoint: &mut Endpoint) -> cni::Result<()> {
        // Without its host end, `bridge` would delete eth0 in this namespace, which can belong to another network by now.
        endpoint.conf.netns = None;
        self.runtime.del(list, &endpoint.conf)?;
        self.ports().remove(&endpoint.conf.attachment);
        Ok(())
    }

    fn find(&self, is_meant: impl Fn(&Endpoint) -> bool) -> Result<(Conflist, Endpoint), Error> {
        let list = self.stored_conflist()?;
        let found = Endpoint::all(&self.runtime, &list)
            .into_iter()
            .find(is_meant);
        Ok((list, found.ok_or(Error::UnknownEndpoint)?))
    }

    /// After a failure, [`Driver::collect`] tries again.
    fn publish_servers(&self, endpoints: &[Endpoint]) {
        if let Err(error) = queries::publish_servers(&self.run_dir, endpoints) {
            warn!(%error, "containers with `--dns` use the name servers of the host");
        }
    }

    fn ports(&self) -> MutexGuard<'_, BTreeMap<Attachment, HeldPorts>> {
        self.ports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Attachment, Instant>> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // The next driver tries again.
        let _ = Netns::remove(Path::new(SCRATCH));
        let _ = Path::new(SCRATCH).parent().map(std::fs::remove_dir);
    }
}

fn name_store(list: &Conflist) -> NameStore {
    NameStore::new(&leases::directory(&list.name))
}

fn in_scratch(endpoint: &Endpoint) -> RuntimeConf {
    RuntimeConf {
        netns: Some(SCRATCH.into()),
        ..endpoint.conf.clone()
    }
}
