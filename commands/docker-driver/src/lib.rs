//! The network and IPAM driver for Docker, which runs the daemon's conflist for each container.
//!
//! Docker moves and configures the interface itself, in a namespace that doesn't exist yet when it
//! calls the driver. The plugins therefore run against a scratch namespace, and the driver moves
//! the container end from there to the host, where Docker picks it up.
//!
//! # Terms
//! - An *endpoint* is one interface of a container. All but the first are *additional*.
//! - A *sandbox* is a container's network namespace. Its path identifies the container.
//! - Each Docker network that uses this driver maps to a *cluster network*: a named group of
//!   containers, on any node, that may reach each other. The driver creates the default network,
//!   `heddle`; all others are *user-defined*.
//! - The containers of an *internal* network may reach only each other. A container is internal if
//!   all its networks are.
//! - A *pool* is an address range in Docker's IPAM protocol. An address request identifies its
//!   network only by the pool's id.
//! - Docker publishes ports through an extra interface, on its `docker_gwbridge` network.
//!
//! # Layout
//! - `server`, `protocol`, `handler`, `options`: the plugin socket, Docker's calls, and our
//!   responses
//! - `driver`, `endpoint`, `container`, `locks`: what each call does, and the state that it keeps
//! - `pools`, `catalog`, `stored`: each network's pool and cluster name, and their files
//! - `definitions`: how commands read and change these networks
//! - `addresses`, `starting`: how a restarted container gets its previous addresses back
//! - `second_copy`: refuses an empty copy of a service that runs on another host
//! - `api`, `events`, `network`, `inspection`, `settings`, `foreign`: what the driver learns from
//!   Docker
//! - `upkeep`, `published`: what happens between calls: names, ports, and removal of stale
//!   endpoints; `early_names`: the names while Docker's API does not respond
//! - `host`, `system`: all access to the kernel, the plugins and the daemon, through the following
//!   modules
//! - `sandbox`, `peer_routes`: the interfaces and routes in a container
//! - `gwbridge`, `ports`: the network on which Docker publishes ports, and whether a host port is
//!   free
//! - `queries`, `confinement`: send containers' DNS queries to the daemon, and keep them from
//!   leaking
//! - `daemon_files`: what the daemon learns from the driver

mod addresses;
mod api;
mod catalog;
mod confinement;
mod container;
mod daemon_files;
mod definitions;
mod driver;
mod early_names;
mod endpoint;
mod error;
mod events;
mod foreign;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod gwbridge;
mod handler;
mod healthy_name;
mod host;
mod inspection;
mod locks;
mod network;
mod options;
mod peer_routes;
mod pools;
mod ports;
mod protocol;
mod published;
mod queries;
mod sandbox;
mod second_copy;
mod server;
mod settings;
mod starting;
mod stored;
mod system;
#[cfg(test)]
mod tests;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use cni::runtime::{Conflist, Runtime};
use itertools::Itertools;
use netlink::netns::Netns;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use node_api::config::Config;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use self::api::Api;
pub use self::definitions::{change_ports, list_networks};
use self::endpoint::Endpoint;
pub use self::error::Error;
pub use self::foreign::networks_of_container;
use self::handler::Handler;
pub use self::network::create_network;
pub use self::queries::RESOLVER;
pub use self::server::is_served;
use self::settings::DockerSettings;
use self::system::System;

const NETWORK_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Serves Docker until SIGTERM or SIGINT, and then finishes the calls in progress. Containers keep
/// their connectivity afterwards.
///
/// # Errors
/// If the socket is in use, or the process lacks a privilege.
pub async fn run(config: &Config) -> Result<(), Error> {
    let handle = |kind| signal(kind).map_err(Error::io("handle signals"));
    let mut terminate = handle(SignalKind::terminate())?;
    let mut interrupt = handle(SignalKind::interrupt())?;
    let (listener, handler) = start(config)?;
    tracing::info!("the driver is serving Docker at {}", server::SOCKET);
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    tokio::select! {
        () = server::serve(listener, handler.clone(), stop) => Ok(()),
        never = handler.upkeep.run() => match never {},
        never = handler.upkeep.name_early() => match never {},
        never = handler.repeat_failed_writes() => match never {},
    }
}

/// Removes the driver's networks from Docker, and everything the driver created on this node.
/// Returns whether any network was removed, which is never the case if dockerd isn't running.
///
/// # Errors
/// Fails if the driver is running (it would recreate the network), or if containers use the
/// network.
pub async fn remove(config: &Config) -> Result<bool, Error> {
    let api = Api::local();
    let mut has_removed = false;
    if api.is_running() {
        // Docker calls the driver while it removes the network.
        let (listener, handler) = start(config)?;
        has_removed = server::serve(listener, handler, network::remove(&api)).await?;
        gwbridge::network::remove(&api).await?;
    }
    server::remove_socket()?;
    // Writing an empty list of endpoints removes the files.
    daemon_files::write(&config.run_dir, &[])?;
    gwbridge::remove()?;
    pools::remove(config)?;
    Ok(has_removed)
}

/// Waits until the driver has created the network. Returns immediately if dockerd isn't running.
///
/// # Errors
/// If there is no network after ten seconds.
pub async fn wait_for_network() -> Result<(), Error> {
    let api = Api::local();
    let created = async {
        while api.is_running() {
            match network::inspect_default(&api).await {
                Ok(Some(_)) => break,
                Ok(None) => {}
                // dockerd may be starting.
                Err(error) => tracing::debug!(%error, "cannot inspect Docker's network"),
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(NETWORK_TIMEOUT, created)
        .await
        .map_err(|_elapsed| Error::NoNetwork)
}

pub fn is_docker_running() -> bool {
    Api::local().is_running()
}

/// What `heddle doctor` reports about a running dockerd.
#[derive(Debug)]
pub struct Engine {
    pub version: String,
    /// Whether the default network of the driver exists.
    pub has_network: bool,
    /// Whether the driver listens on its socket.
    pub has_driver: bool,
    /// Problems caused by the existing `docker_gwbridge` network.
    pub gwbridge_harms: Vec<String>,
    /// The names of the user-defined networks that use other drivers.
    pub foreign_networks: Vec<String>,
}

/// Asks dockerd for its version and the driver's network. Returns `None` if it isn't running.
pub async fn engine() -> Result<Option<Engine>, Error> {
    let api = Api::local();
    if !api.is_running() {
        return Ok(None);
    }
    let gwbridge = network::inspect(&api, gwbridge::GWBRIDGE).await?;
    let harms = gwbridge.map(|it| gwbridge::network::harms(&it, &DockerSettings::read(&api)));
    Ok(Some(Engine {
        gwbridge_harms: harms.unwrap_or_default(),
        foreign_networks: network::foreign_names(&api).await?,
        version: api.version().await?,
        has_network: network::inspect_default(&api).await?.is_some(),
        has_driver: server::is_served(),
    }))
}

/// Returns the name and namespace of each running container that should be able to resolve cluster
/// names.
pub fn containers_with_names(runtime: &Runtime, list: &Conflist) -> Vec<(String, Netns)> {
    let endpoints = Endpoint::all(runtime, &list.name).into_iter();
    let endpoints =
        endpoints.filter(|endpoint| endpoint.ips().any(|ip| endpoint.name_server(ip).is_some()));
    endpoints
        .unique_by(|endpoint| endpoint.details.sandbox.clone())
        .filter_map(|endpoint| name_and_namespace(&endpoint))
        .collect()
}

/// Returns `None` if the endpoint's container hasn't started, has exited, or can't be entered.
fn name_and_namespace(endpoint: &Endpoint) -> Option<(String, Netns)> {
    let name = endpoint.name()?;
    match endpoint.sandbox() {
        Ok(netns) => Some((name.to_owned(), netns?)),
        Err(error) => {
            tracing::warn!(container = name, %error, "cannot enter the network namespace of container {name}");
            None
        }
    }
}

/// Binds the plugin socket, and takes over the endpoints of the previous driver.
fn start(config: &Config) -> Result<(UnixListener, Handler), Error> {
    // Bind the socket first: that fails if another driver is running, before we can remove its
    // scratch namespace.
    let listener = server::listen()?;
    // Each container needs several file descriptors while it starts, so raise the soft limit, which
    // is usually only 1,024.
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::debug!(%error, "cannot raise the limit of open files");
    }
    let host = Arc::new(System::new(config)?);
    Ok((listener, Handler::new(config, Api::local(), host)?))
}
