//! The network and IPAM driver for Docker, which runs the daemon's conflist for each container.
//!
//! Docker moves and configures the interface itself, in a namespace that does not exist when it calls the driver. So the plugins add
//! a scratch namespace, from which the driver moves the container end to the host, where Docker takes it.
//!
//! # Layout
//! - `server`, `protocol`: the plugin socket, and the calls of Docker
//! - `driver`, `endpoint`, `ports`: what each call does, and the state that it keeps
//! - `container`: what the endpoints of a container in several networks share
//! - `api`, `network`, `catalog`: Docker's API, the driver's networks in it, and what their ids stand for
//! - `upkeep`: what happens between calls: names, and removal of stale endpoints
//! - `queries`: how the DNS queries of containers reach the daemon

mod api;
mod catalog;
mod container;
mod driver;
mod endpoint;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod network;
mod ports;
mod protocol;
mod queries;
mod server;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use cni::runtime::{Conflist, Runtime};
use itertools::Itertools;
use netlink::netns::Netns;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use node_api::config::Config;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use self::catalog::Catalog;
use self::driver::Driver;
use self::endpoint::Endpoint;
pub use self::endpoint::ID_PREFIX;
pub use self::error::Error;
pub use self::queries::RESOLVER;
use self::server::Server;
use self::upkeep::Upkeep;

const NETWORK_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Serves Docker until SIGTERM or SIGINT. Containers keep their connectivity afterwards.
///
/// # Errors
/// If the socket is in use, or the process lacks a privilege.
pub async fn run(config: &Config) -> Result<(), Error> {
    let handle = |kind| signal(kind).map_err(Error::io("handle signals"));
    let mut terminate = handle(SignalKind::terminate())?;
    let mut interrupt = handle(SignalKind::interrupt())?;
    let (server, upkeep) = start(config)?;
    tracing::info!("serving Docker at {}", server::SOCKET);
    tokio::select! {
        never = server.serve() => match never {},
        never = upkeep.run() => match never {},
        _ = terminate.recv() => Ok(()),
        _ = interrupt.recv() => Ok(()),
    }
}

/// Removes the networks from Docker, and what the driver has created on this node. Returns whether there was a network, which is
/// unknown, and so false, if dockerd does not run.
///
/// # Errors
/// If the driver runs, because it would create the network again, or if containers use the network.
pub async fn remove(config: &Config) -> Result<bool, Error> {
    let mut has_removed = false;
    if api::is_running() {
        // Docker calls the driver while it removes the network.
        let (server, _) = start(config)?;
        let removed = tokio::select! {
            never = server.serve() => match never {},
            removed = network::remove() => removed,
        };
        has_removed = removed?;
    }
    server::remove_socket()?;
    queries::publish_servers(&config.run_dir, &[])?;
    Ok(has_removed)
}

/// Waits until the driver has created the network. Returns at once if dockerd does not run.
///
/// # Errors
/// If there is no network after ten seconds.
pub async fn wait_for_network() -> Result<(), Error> {
    let created = async {
        while api::is_running() && !matches!(network::inspect().await, Ok(Some(_))) {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(NETWORK_TIMEOUT, created)
        .await
        .map_err(|_| Error::NoNetwork)
}

/// What `heddle doctor` reports about a running dockerd.
#[derive(Debug)]
pub struct Engine {
    /// The version of dockerd.
    pub version: String,
    /// Whether the default network of the driver exists.
    pub has_network: bool,
    /// Whether the driver listens on its socket.
    pub has_driver: bool,
}

/// `None` if dockerd does not run.
pub async fn engine() -> Result<Option<Engine>, Error> {
    if !api::is_running() {
        return Ok(None);
    }
    let version: serde_json::Value = api::get("/version").await?.unwrap_or_default();
    Ok(Some(Engine {
        version: version["Version"]
            .as_str()
            .unwrap_or("of an unknown version")
            .to_owned(),
        has_network: network::inspect().await?.is_some(),
        has_driver: server::is_served(),
    }))
}

/// The names and the namespaces of the running containers that are to resolve the names of the cluster.
pub fn containers_with_names(runtime: &Runtime, list: &Conflist) -> Vec<(String, Netns)> {
    let endpoints = Endpoint::all(runtime, list).into_iter();
    let endpoints =
        endpoints.filter(|endpoint| endpoint.ips().any(|ip| endpoint.name_server(ip).is_some()));
    endpoints
        .unique_by(|endpoint| endpoint.details.sandbox.clone())
        .filter_map(|endpoint| Some((endpoint.name()?.to_owned(), endpoint.sandbox()?)))
        .collect()
}

fn start(config: &Config) -> Result<(Server, Upkeep), Error> {
    // First, because it fails if another driver runs, whose scratch namespace must stay.
    let listener = server::listen()?;
    // Each published port needs two descriptors, and the usual soft limit is 1,024.
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
    let driver = Arc::new(Driver::new(config)?);
    let catalog = Catalog::new(config);
    let upkeep = Upkeep::new(Arc::clone(&driver));
    Ok((
        Server::new(listener, driver, upkeep.clone(), catalog),
        upkeep,
    ))
}
