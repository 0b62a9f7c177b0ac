//! The life of an endpoint. All functions block.
//!
//! - `leasing`: RequestAddress runs ADD, for all families at the first request. CreateEndpoint
//!   records Docker's id, the network, and the servers of `--dns`.
//! - `joining`: Join waits for the rules of the networks, and redirects the DNS queries. When
//!   Docker has added its interfaces, the driver completes their routes, and unplugs that of
//!   `docker_gwbridge`.
//! - `describing`: when Docker's API describes the container, the driver sets its names, and passes
//!   its ports to `portmap`.
//! - `deleting`: DeleteEndpoint runs DEL, and so does ReleaseAddress without CreateEndpoint.
//!
//! Docker repeats a call whose response was lost. The endpoints are read once, so that no call
//! costs more on a full host.

mod deleting;
mod describing;
mod joining;
mod leasing;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use cni::Attachment;
use node_api::config::Config;
use parking_lot::Mutex;
use tracing::warn;

use super::addresses::Pools;
use super::container::Container;
use super::endpoint::Endpoint;
use super::error::Error;
use super::host::Host;
use super::locks::{ContainerLock, ContainerLocks};
use super::settings::DockerSettings;

#[derive(Debug)]
pub struct Driver {
    pub host: Arc<dyn Host>,
    pub started: Instant,
    pub settings: Mutex<DockerSettings>,
    /// The mutex is also the lock for ADD, so that two endpoints do not choose the same addresses.
    pub pools: Mutex<Pools>,
    /// The content of the endpoints' files. Never locked while a plugin runs, or a file is synced.
    endpoints: Mutex<BTreeMap<Attachment, Endpoint>>,
    /// The time of the last call for each new endpoint.
    recent: Mutex<BTreeMap<Attachment, Instant>>,
    containers: ContainerLocks,
}

impl Driver {
    /// Reads the endpoints of the previous driver, deletes those without a link, and binds the host
    /// ports of the others again.
    pub fn new(config: &Config, host: Arc<dyn Host>) -> Result<Self, Error> {
        let endpoints = host.endpoints().into_iter();
        let endpoints = endpoints.map(|endpoint| (endpoint.conf.attachment.clone(), endpoint));
        let driver = Self {
            host,
            started: Instant::now(),
            settings: Mutex::default(),
            pools: Mutex::new(Pools::load(config)),
            endpoints: Mutex::new(endpoints.collect()),
            recent: Mutex::default(),
            containers: ContainerLocks::default(),
        };
        driver.delete_without_link()?;
        for endpoint in driver.endpoints.lock().values() {
            // Docker binds the ports that it publishes. For the others, the previous driver's
            // sockets are closed.
            if !endpoint.details.leaves_ports_to_docker {
                driver.host.hold_ports(endpoint, &endpoint.mappings());
            }
        }
        Ok(driver)
    }

    /// Runs a function on a thread that may block.
    pub async fn call<T: Send + 'static>(
        self: &Arc<Self>,
        function: impl FnOnce(&Arc<Self>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let driver = Arc::clone(self);
        let task = tokio::task::spawn_blocking(move || function(&driver));
        task.await
            .map_err(|error| Error::io("complete the call")(error.into()))?
    }

    /// Docker's ids of the networks with endpoints, except for `heddle`.
    pub fn network_ids(&self) -> BTreeSet<String> {
        let endpoints = self.endpoints.lock();
        endpoints
            .values()
            .filter_map(|endpoint| endpoint.details.network_id.clone())
            .collect()
    }

    /// A copy of the first endpoint for which `is_meant` is true.
    pub fn find(&self, is_meant: impl Fn(&Endpoint) -> bool) -> Option<Endpoint> {
        let endpoints = self.endpoints.lock();
        endpoints
            .values()
            .find(|endpoint| is_meant(endpoint))
            .cloned()
    }

    /// The container with this network namespace; `None` if it has no endpoint.
    fn container(&self, sandbox: &Path) -> Option<Container> {
        let endpoints = self.endpoints.lock();
        let is_inside = |endpoint: &&Endpoint| endpoint.details.sandbox.as_deref() == Some(sandbox);
        Container::all(endpoints.values().filter(is_inside)).pop()
    }

    /// Locks the container of an endpoint, and then reads the container. `None` if no container has
    /// such an endpoint.
    fn lock_container(
        &self,
        is_meant: impl Fn(&Endpoint) -> bool,
    ) -> Option<(ContainerLock<'_>, Container)> {
        let sandbox: PathBuf = self.find(is_meant)?.details.sandbox?;
        let guard = self.containers.acquire(&sandbox);
        Some((guard, self.container(&sandbox)?))
    }

    /// Stores the endpoint in its file, and then in memory.
    fn save(&self, endpoint: &Endpoint) -> Result<(), Error> {
        self.host.save(endpoint)?;
        let attachment = endpoint.conf.attachment.clone();
        self.endpoints.lock().insert(attachment, endpoint.clone());
        Ok(())
    }

    /// Writes the files that tell the daemon about `--dns` and volumes. After a failure,
    /// [`Driver::collect`] tries again.
    fn inform_daemon(&self) {
        let endpoints = self.endpoints.lock();
        let written = self.host.inform_daemon(&Vec::from_iter(endpoints.values()));
        if let Err(error) = written {
            warn!(%error, "cannot tell the daemon about the containers' `--dns` options and volumes");
        }
    }
}
