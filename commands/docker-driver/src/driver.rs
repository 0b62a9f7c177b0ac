//! The endpoint lifecycle. All functions block.
//!
//! - `leasing`: the first RequestAddress runs ADD for all address families. CreateEndpoint records
//!   Docker's id, the network and the `--dns` servers.
//! - `joining`: Join waits for the networks' rules and redirects DNS queries. Once Docker has added
//!   its interfaces, the driver completes their routes and unplugs the `docker_gwbridge` interface.
//! - `describing`: when Docker's API describes the container, the driver sets its names, and passes
//!   its ports to `portmap`.
//! - `remembering`: the addresses are recorded under the container's name, so that the container
//!   gets them again at its next start.
//! - `deleting`: DeleteEndpoint runs DEL, and so does ReleaseAddress without CreateEndpoint.
//!
//! Docker retries a call if the response is lost. The endpoints are read from disk only once, so
//! calls don't get slower as the host fills up.

mod deleting;
mod describing;
mod joining;
mod leasing;
mod remembering;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use cni::Attachment;
use node_api::config::Config;
use parking_lot::Mutex;
use tracing::warn;

pub use self::leasing::LeaseRequest;
use super::container::Container;
use super::endpoint::Endpoint;
use super::error::Error;
use super::host::Host;
use super::locks::{ContainerLock, ContainerLocks};
use super::pools::Pools;
use super::settings::DockerSettings;

#[derive(Debug)]
pub struct Driver {
    pub host: Arc<dyn Host>,
    pub started: Instant,
    pub settings: Mutex<DockerSettings>,
    /// This mutex also serializes ADD, so that two endpoints can't pick the same addresses.
    pub pools: Mutex<Pools>,
    /// In-memory copy of the endpoint files. Never locked while running a plugin or syncing a file.
    endpoints: Mutex<BTreeMap<Attachment, Endpoint>>,
    /// The time of the last call for each new endpoint.
    recent: Mutex<BTreeMap<Attachment, Instant>>,
    containers: ContainerLocks,
}

impl Driver {
    /// Loads the endpoints that the previous driver process left, and deletes those whose link is
    /// gone.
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
        driver.remember_inherited();
        driver.delete_without_link()?;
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

    /// Docker's ids for the networks that have endpoints, except `heddle`.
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

    /// Locks and returns the container that has a matching endpoint, if there is one.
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
