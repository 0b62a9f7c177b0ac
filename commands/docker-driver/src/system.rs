//! The real [`Host`]. The plugins run with the daemon's conflist in a scratch namespace, from which
//! each new interface is moved to the host, where Docker takes it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cni::admission::{self, Admission};
use cni::daemon::{self, NoResponse};
use cni::identity;
use cni::runtime::{Conflist, Runtime, RuntimeConf};
use ipam::{Memory, MemoryFile, NameStore, Record};
use local_node::client;
use netlink::netns::Netns;
use netlink::{Handle, link};
use node_api::config::{Config, SOCKET};
use node_api::socket::names::{self, ListedName, NameState};
use node_host::own_conflist::OwnConflist;
use node_host::port_mapping::{self, PortMapping};
use node_host::{leases, runtime};
use serde_json::json;
use tracing::{debug, warn};

use super::confinement::Confinement;
use super::container::Container;
use super::daemon_files;
use super::endpoint::Endpoint;
use super::error::Error;
use super::gwbridge::Gwbridge;
use super::host::{Gateway, Host, NodeNetwork, Phase};
use super::peer_routes::PeerRoutes;
use super::ports;
use super::queries::{self, Existing};
use super::sandbox::{self, Sandbox};

/// The network namespace in which ADD creates the container end.
const SCRATCH: &str = "/run/heddle-docker/netns";
/// How long a disconnection waits for a stopped daemon, which delays `docker stop`.
const DISCONNECTION_PATIENCE: Duration = Duration::from_secs(1);
/// The length of the digest of a container's sandbox, by which the daemon recognises the endpoints
/// of one container.
const CONTAINER_KEY_DIGITS: usize = 32;

#[derive(Debug)]
pub struct System {
    network: String,
    node: String,
    conflist: PathBuf,
    run_dir: PathBuf,
    names_port: u16,
    runtime: Runtime,
    names: NameStore,
    memory: MemoryFile,
    scratch: Netns,
    gwbridge: Gwbridge,
    confinement: Confinement,
    peer_routes: PeerRoutes,
}

impl System {
    pub fn new(config: &Config) -> Result<Self, Error> {
        // A driver that was killed leaves its namespace behind.
        Netns::remove(Path::new(SCRATCH))?;
        let memory = MemoryFile::new(&leases::directory(&config.network));
        if let (_, Some(problem)) = memory.read() {
            warn!("{problem}");
        }
        Ok(Self {
            network: config.network.clone(),
            node: config.node_name.clone(),
            conflist: config.conflist_path(),
            run_dir: config.run_dir.clone(),
            names_port: config.names_port,
            runtime: runtime::local(),
            names: NameStore::new(&leases::directory(&config.network)),
            memory,
            scratch: Netns::create(Path::new(SCRATCH))?,
            gwbridge: Gwbridge::resume(
                &config.cluster_cidrs,
                &Endpoint::all(&runtime::local(), &config.network),
            )?,
            confinement: Confinement::default(),
            peer_routes: PeerRoutes::start(&config.run_dir)?,
        })
    }

    /// Runs `change` on the container's sandbox. Returns the default if the namespace doesn't
    /// exist.
    fn in_sandbox<'a, T: Default>(
        &'a self,
        container: &'a Container,
        change: impl FnOnce(&mut Sandbox<'a>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        match Sandbox::open(container, &self.gwbridge)? {
            Some(mut sandbox) => change(&mut sandbox),
            None => Ok(T::default()),
        }
    }

    fn conflist(&self) -> Result<Conflist, Error> {
        if !self.conflist.exists() {
            return Err(Error::NoConflist(self.conflist.clone()));
        }
        Ok(Conflist::load(&self.conflist)?)
    }

    /// Runs ADD in the scratch namespace, and moves the container end to the host.
    fn add_and_move(&self, list: &Conflist, endpoint: &mut Endpoint) -> Result<(), Error> {
        endpoint.result = self.runtime.add(list, &in_scratch(endpoint))?;
        let mut scratch = Handle::in_netns(&self.scratch)?;
        let link = scratch.link(&endpoint.conf.attachment.ifname)?;
        let index = link.ok_or(Error::UnknownEndpoint)?.index;
        let host = Netns::current()?;
        // The link gets a name that is unique on the host, and an empty alias.
        let request = link::move_to_netns(index, &host, &endpoint.link_name(), "");
        Ok(scratch.execute(vec![request])?)
    }
}

impl Host for System {
    fn node(&self) -> Result<NodeNetwork, Error> {
        NodeNetwork::of(&self.conflist()?)
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        Endpoint::all(&self.runtime, &self.network)
    }

    fn links(&self) -> Result<BTreeSet<String>, Error> {
        let links = Handle::new()?.links()?;
        Ok(links.into_iter().map(|link| link.name).collect())
    }

    fn add(&self, endpoint: &mut Endpoint) -> Result<(), Error> {
        let list = self.conflist()?;
        let own = OwnConflist::of(&serde_json::from_slice(&list.bytes)?);
        endpoint.details.prefers_ipv4 = own.bridge.prefer_ipv4;
        let added = self.add_and_move(&list, endpoint);
        if added.is_err() {
            let reverted = self.runtime.del(&list, &in_scratch(endpoint));
            if let Err(error) = reverted {
                warn!(%error, "cannot clean up after failing to attach a container");
            }
        }
        added
    }

    fn memory(&self) -> Memory {
        self.memory.change(|it| it.clone()).unwrap_or_default()
    }

    fn remember(&self, records: Vec<Record>) -> Result<(), Error> {
        let insert = |memory: &mut Memory| records.into_iter().for_each(|it| memory.insert(it));
        let changed = self.memory.change(insert);
        changed.map_err(Error::io("record the addresses of containers"))
    }

    fn save(&self, endpoint: &Endpoint) -> Result<(), Error> {
        Ok(endpoint.save(&self.runtime, &self.conflist()?)?)
    }

    fn del(&self, endpoint: &Endpoint) -> Result<(), Error> {
        // The empty list removes the translations from `docker_gwbridge` to this endpoint.
        self.gwbridge.lead(std::slice::from_ref(endpoint), &[])?;
        let conf = RuntimeConf {
            // If the host end is gone, `bridge` would delete the container's eth0, which may belong
            // to another network by now.
            netns: None,
            ..endpoint.conf.clone()
        };
        Ok(self.runtime.del(&self.conflist()?, &conf)?)
    }

    fn passes_check(&self, endpoint: &Endpoint) -> bool {
        // The error doesn't matter: the result only decides whether `heddle doctor` runs CHECK
        // later.
        let check = |list| self.runtime.check(&list, &endpoint.conf).is_ok();
        self.conflist().is_ok_and(check)
    }

    fn admit(&self, container: &Container, new: &Endpoint) -> Result<(), Error> {
        // An address without stored networks is in the default network, so there is nothing to
        // store or wait for.
        if container.is_only_in_default_network() {
            return Ok(());
        }
        let sandbox = new.details.sandbox.clone().unwrap_or_default();
        let key = identity::digest(&sandbox.to_string_lossy(), CONTAINER_KEY_DIGITS);
        // The key tells the daemon which leases belong to one container. An endpoint of the default
        // network has no key until the container has another endpoint, so its lease is written too.
        let is_outdated = |endpoint: &&Endpoint| {
            endpoint.conf.attachment == new.conf.attachment
                || endpoint.details.networks.are_default()
        };
        for endpoint in container.endpoints().iter().filter(is_outdated) {
            for address in endpoint.leased() {
                let stored = self.names.change(&endpoint.lease(address), |details| {
                    details.networks = endpoint.details.networks.clone();
                    details.container.clone_from(&key);
                });
                stored.map_err(Error::io("store the networks of a container"))?;
            }
        }
        Ok(admission_of(new).request(&self.run_dir.join(SOCKET))?)
    }

    fn await_rules(&self, container: &Container) {
        if let Err(error) = await_daemon(&self.run_dir.join(SOCKET), container) {
            debug!(%error, "the plugin's rules end a container's access until the daemon runs");
        }
    }

    fn redirect_queries(&self, container: &Container, existing: Existing) -> Result<bool, Error> {
        // The confinement is applied even if the redirection fails.
        let redirected = queries::redirect(container, self.names_port, existing);
        self.confinement.apply(container)?;
        redirected
    }

    fn restore_queries(&self, endpoint: &Endpoint) -> Result<(), Error> {
        queries::restore(endpoint)
    }

    fn make_room(&self, container: &Container, new: &Endpoint) -> Result<bool, Error> {
        self.in_sandbox(container, |sandbox| sandbox.make_room(new).map(|()| true))
    }

    fn move_default_routes(&self, container: &Container) -> Result<(), Error> {
        self.in_sandbox(container, Sandbox::move_default_routes)
    }

    fn follow_priority(&self, container: &Container, has_priority: bool) -> Result<(), Error> {
        self.in_sandbox(container, |sandbox| sandbox.follow_priority(has_priority))
    }

    fn route_replies(&self, container: &Container, endpoint: &Endpoint) -> Result<(), Error> {
        self.in_sandbox(container, |sandbox| sandbox.route_replies(endpoint))
    }

    fn hand_back(&self, endpoint: &Endpoint) -> Result<(), Error> {
        match Container::all([endpoint]).pop() {
            Some(container) if container.leaves_ports_to_docker() => {
                self.in_sandbox(&container, Sandbox::hand_back)
            }
            _ => Ok(()),
        }
    }

    fn add_interfaces(&self, container: &Container) -> Result<bool, Error> {
        // This comes first because it restores subnet routes, which the next step may delete.
        if container.endpoints().iter().any(Endpoint::prefers_ipv4) {
            let is_complete = self.in_sandbox(container, Sandbox::prefer_ipv4)?;
            if !is_complete {
                return Ok(false);
            }
        }
        let mut endpoints = container.endpoints().iter();
        let has_additional = endpoints.any(|endpoint| endpoint.details.is_additional);
        // With a single interface and a gateway, Docker does all the setup itself.
        if has_additional || container.leaves_ports_to_docker() {
            let is_complete = self.in_sandbox(container, Sandbox::add_interfaces)?;
            if !is_complete {
                return Ok(false);
            }
        }
        self.peer_routes.follow(container);
        Ok(true)
    }

    fn guard_gwbridge(&self) -> Result<(), Error> {
        self.gwbridge.guard()
    }

    fn unplug_gwbridge(
        &self,
        container: &Container,
        phase: Phase,
    ) -> Result<Option<Gateway>, Error> {
        self.in_sandbox(container, |sandbox| sandbox.unplug(phase, &self.scratch))
    }

    fn await_progress(&self, container: &Container) -> Result<Duration, Error> {
        sandbox::await_progress(container)
    }

    fn map_ports(&self, endpoint: &Endpoint) -> Result<(), Error> {
        let list = self.conflist()?;
        let conf = in_scratch(endpoint);
        let capability = port_mapping::CAPABILITY;
        Ok(self.runtime.apply_capability(&list, &conf, capability)?)
    }

    fn is_free(&self, mapping: &PortMapping) -> bool {
        ports::is_free(mapping)
    }

    fn store_names(&self, endpoint: &Endpoint, names: &[String]) -> Result<(), Error> {
        let relative = names.iter().map(|name| endpoint.without_domain(name));
        let relative: Vec<_> = relative.map(str::to_owned).collect();
        let named = endpoint
            .ips()
            .filter(|ip| endpoint.name_server(ip).is_some());
        for ip in named {
            let stored = self.names.set(&endpoint.lease(ip.address.ip()), &relative);
            stored.map_err(Error::io("store the names of a container"))?;
        }
        Ok(())
    }

    fn inform_daemon(&self, endpoints: &[&Endpoint]) -> Result<(), Error> {
        daemon_files::write(&self.run_dir, endpoints)
    }

    fn other_node_with(&self, name: &str) -> Option<String> {
        let listing = client::get::<Vec<ListedName>>(&self.run_dir, names::PATH);
        let mut listed = tokio::runtime::Handle::current()
            .block_on(listing)
            .ok()?
            .into_iter();
        let found = listed
            .find(|it| it.name == name && it.node != self.node && it.state == NameState::Active);
        Some(found?.node)
    }

    fn set_docker_version(&self, version: &str) {
        self.confinement.set_docker_version(version);
    }

    fn set_gwbridge_link(&self, name: &str) -> bool {
        self.gwbridge.set_link_name(name)
    }

    fn repair_container(&self, container: &Container) -> Result<(), Error> {
        self.peer_routes.follow(container);
        self.redirect_queries(container, Existing::Keep).map(drop)
    }

    fn repair_host(&self) -> Result<(), Error> {
        self.gwbridge.repair()
    }
}

impl Drop for System {
    fn drop(&mut self) {
        // Failures are harmless: the next driver removes the namespace again, and reuses the
        // directory.
        let scratch = Path::new(SCRATCH);
        let _ = Netns::remove(scratch);
        if let Some(directory) = scratch.parent() {
            let _ = fs::remove_dir(directory);
        }
    }
}

/// Waits until the daemon at `socket` has adapted its rules to the remaining networks of the
/// container.
pub fn await_daemon(socket: &Path, container: &Container) -> Result<(), NoResponse> {
    let request = json!(admission_of(container.first()));
    // The response does not matter: the daemon reads all leases and writes the rules before any
    // response.
    daemon::post(socket, admission::PATH, &request, DISCONNECTION_PATIENCE).map(drop)
}

fn admission_of(endpoint: &Endpoint) -> Admission {
    Admission {
        addresses: endpoint.leased().collect(),
        networks: endpoint.details.networks.clone(),
    }
}

/// The endpoint's arguments for a call of the plugins in the scratch namespace.
fn in_scratch(endpoint: &Endpoint) -> RuntimeConf {
    RuntimeConf {
        netns: Some(SCRATCH.into()),
        ..endpoint.conf.clone()
    }
}
