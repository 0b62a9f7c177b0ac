//! The network of the cluster for which an id of Docker stands. Docker passes no name to a driver, and its API does not answer while it
//! starts containers at boot, so the first answer is stored.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use cni::files::{self, Durability, Limit};
use cni::networks::Networks;
use node_api::config::Config;
use node_api::state_files::DOCKER_NETWORKS;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::error::Error;
use super::network;

type Known = BTreeMap<String, Networks>;

#[derive(Clone, Debug)]
pub struct Catalog {
    path: PathBuf,
    known: Arc<Mutex<Known>>,
}

impl Catalog {
    pub fn new(config: &Config) -> Self {
        let path = DOCKER_NETWORKS.path(&config.state_dir);
        let bytes = files::read_up_to(&path, Limit::Large).unwrap_or_default();
        Self {
            path,
            known: Arc::new(Mutex::new(
                serde_json::from_slice(&bytes).unwrap_or_default(),
            )),
        }
    }

    pub async fn get(&self, id: &str) -> Result<Networks, Error> {
        if let Some(networks) = self.known.lock().await.get(id) {
            return Ok(networks.clone());
        }
        let networks = network::inspect_id(id)
            .await?
            .ok_or(Error::UnknownEndpoint)?
            .in_cluster()?;
        let mut known = self.known.lock().await;
        known.insert(id.to_owned(), networks.clone());
        self.store(known.clone()).await;
        Ok(networks)
    }

    pub async fn remove(&self, id: &str) {
        let mut known = self.known.lock().await;
        if known.remove(id).is_some() {
            self.store(known.clone()).await;
        }
    }

    async fn store(&self, known: Known) {
        let path = self.path.clone();
        let write = move || {
            if known.is_empty() {
                return files::remove(&path);
            }
            files::replace(
                &path,
                &serde_json::to_vec(&known)?,
                0o600,
                Durability::Fsync,
            )
        };
        if let Ok(Err(error)) = spawn_blocking(write).await {
            warn!(%error, path = %self.path.display(), "containers of new networks will not start at boot");
        }
    }
}
