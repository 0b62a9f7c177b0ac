//! Gives each user-defined network a numbered pool. Docker's address requests name the pool but not
//! the network, and all our networks share one address range, so only the number tells the networks
//! apart.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use cni::files::{self, Durability};
use node_api::config::Config;
use node_api::state_files::DOCKER_ADDRESSES;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::error::Error;
use super::protocol::PoolId;
use super::stored;

/// How long a new pool waits for its network, which Docker normally creates within milliseconds.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(2);

/// The addresses that one endpoint had, one per family.
pub type Slot = Vec<IpAddr>;

#[derive(Debug)]
pub struct Pools {
    path: PathBuf,
    stored: StoredPools,
    has_write_failed: bool,
    /// The most recently allocated pool and its time, until CreateNetwork assigns it to a network.
    newest: Option<(PoolId, Instant)>,
}

#[derive(Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
struct StoredPools {
    /// The ids of the numbered pools that belong to a network.
    taken: BTreeSet<String>,
    /// Docker's network ids, by pool id.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    networks: BTreeMap<String, String>,
    /// The previous addresses of each pool's containers, without the containers' names. Only
    /// releases up to 0.6.0 add entries.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    slots: BTreeMap<String, Vec<Slot>>,
}

impl Pools {
    pub fn load(config: &Config) -> Self {
        let path = DOCKER_ADDRESSES.path(&config.state_dir);
        Self {
            stored: stored::load(&path),
            has_write_failed: false,
            newest: None,
            path,
        }
    }

    /// Allocates the free pool with the lowest number, for a new network. Returns `None` while the
    /// previous pool waits for its network: Compose creates networks in parallel, and only the order
    /// of the calls tells which pool belongs to which.
    pub fn take(&mut self) -> Option<PoolId> {
        if self
            .newest
            .is_some_and(|(_, time)| time.elapsed() < ASSIGNMENT_TIMEOUT)
        {
            return None;
        }
        let is_taken = |number| {
            let pool = PoolId::numbered(number);
            self.stored.taken.contains(&pool.to_string())
        };
        let mut number = 1;
        while is_taken(number) {
            number += 1;
        }
        let pool = PoolId::numbered(number);
        self.stored.taken.insert(pool.to_string());
        self.newest = Some((pool, Instant::now()));
        self.store();
        Some(pool)
    }

    /// Frees the pool of a removed network.
    pub fn give_back(&mut self, pool: PoolId) {
        self.newest.take_if(|(newest, _)| newest.cidr == pool.cidr);
        let had_network = self.stored.networks.remove(&pool.to_string()).is_some();
        let was_taken = self.stored.taken.remove(&pool.to_string());
        if had_network || was_taken {
            self.store();
        }
    }

    /// Docker's id for the network of a pool.
    pub fn network(&self, pool: PoolId) -> Option<String> {
        self.stored.networks.get(&pool.to_string()).cloned()
    }

    /// Handles CreateNetwork. That call follows RequestPool but doesn't name the pool, so we assume
    /// the newest pool. After a timeout, the assumption may be wrong; the network's first
    /// CreateEndpoint then corrects it.
    pub fn assign_newest(&mut self, network: &str) {
        if let Some((pool, _)) = self.newest.take() {
            self.assign(&pool.to_string(), network);
        }
    }

    pub fn assign(&mut self, pool: &str, network: &str) {
        let networks = &mut self.stored.networks;
        let former = networks.insert(pool.to_owned(), network.to_owned());
        if former.as_deref() != Some(network) {
            self.store();
        }
    }

    /// The slots that an older driver stored, each with its pool id, in order of preference.
    pub fn slots(&self) -> Vec<(String, Slot)> {
        let pools = self.stored.slots.iter();
        pools
            .flat_map(|(pool, slots)| slots.iter().map(|slot| (pool.clone(), slot.clone())))
            .collect()
    }

    pub fn clear_slots(&mut self) {
        if !mem::take(&mut self.stored.slots).is_empty() {
            self.store();
        }
    }

    pub fn repeat_failed_write(&mut self) {
        if self.has_write_failed {
            self.store();
        }
    }

    /// Saves the pools without fsync. If the file is lost, containers merely get different
    /// addresses.
    fn store(&mut self) {
        let written = stored::store(&self.path, &self.stored, Durability::None);
        if let Err(error) = &written
            && !self.has_write_failed
        {
            warn!(%error, path = %self.path.display(), "cannot save the networks' pools, so the containers' addresses may change after the driver restarts");
        }
        self.has_write_failed = written.is_err();
    }
}

pub fn remove(config: &Config) -> Result<(), Error> {
    let path = DOCKER_ADDRESSES.path(&config.state_dir);
    files::remove(&path).map_err(Error::io(format!("remove {}", path.display())))
}
