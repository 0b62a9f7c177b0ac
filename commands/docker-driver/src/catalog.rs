//! Maps Docker's network ids to cluster networks. Docker doesn't pass network names to drivers, and
//! its API doesn't respond while it starts containers at boot, so we store the first answer.
//!
//! Docker cannot change a network's options, so a changed port list exists only here.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use cni::files::Durability;
use cni::networks::Networks;
use node_api::config::Config;
use node_api::state_files::DOCKER_NETWORKS;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::api::Api;
use super::error::Error;
use super::{network, stored};

#[derive(Debug)]
struct CatalogState {
    /// Keyed by Docker's network id. Each value holds exactly one network.
    networks: BTreeMap<String, Networks>,
    has_write_failed: bool,
}

#[derive(Clone, Debug)]
pub struct Catalog {
    api: Api,
    path: PathBuf,
    known: Arc<Mutex<CatalogState>>,
}

impl Catalog {
    pub fn new(config: &Config, api: Api) -> Self {
        let path = DOCKER_NETWORKS.path(&config.state_dir);
        let known = Arc::new(Mutex::new(CatalogState {
            networks: stored::load(&path),
            has_write_failed: false,
        }));
        Self { api, path, known }
    }

    /// Returns the cluster network for Docker's network `id`. The first call for an id queries
    /// Docker's API and stores the answer.
    pub async fn get(&self, id: &str) -> Result<Networks, Error> {
        if let Some(networks) = self.known(id).await {
            return Ok(networks);
        }
        let networks = network::inspect(&self.api, id)
            .await?
            .ok_or(Error::UnknownEndpoint)?
            .in_cluster()?;
        let mut known = self.known.lock().await;
        known.networks.insert(id.to_owned(), networks.clone());
        self.store(&mut known).await;
        Ok(networks)
    }

    /// Replaces a network's definition, for the containers that start from now on.
    pub async fn replace(&self, id: String, networks: Networks) -> Result<(), Error> {
        let mut known = self.known.lock().await;
        let mut changed = known.networks.clone();
        changed.insert(id, networks);
        let written = self.write(changed.clone()).await;
        written.map_err(Error::io(format!("write {}", self.path.display())))?;
        known.networks = changed;
        Ok(())
    }

    /// Like [`Catalog::get`], but never asks Docker.
    pub async fn known(&self, id: &str) -> Option<Networks> {
        self.known.lock().await.networks.get(id).cloned()
    }

    pub async fn remove(&self, id: &str) {
        let mut known = self.known.lock().await;
        let removed = known.networks.remove(id);
        if removed.is_some() {
            self.store(&mut known).await;
        }
    }

    pub async fn repeat_failed_write(&self) {
        let mut known = self.known.lock().await;
        if known.has_write_failed {
            self.store(&mut known).await;
        }
    }

    async fn write(&self, networks: BTreeMap<String, Networks>) -> io::Result<()> {
        let path = self.path.clone();
        spawn_blocking(move || stored::store(&path, &networks, Durability::Fsync)).await?
    }

    async fn store(&self, known: &mut CatalogState) {
        let written = self.write(known.networks.clone()).await;
        if let Err(error) = &written
            && !known.has_write_failed
        {
            warn!(%error, path = %self.path.display(), "cannot save the list of networks, so containers on new networks will not start at boot");
        }
        known.has_write_failed = written.is_err();
    }
}
