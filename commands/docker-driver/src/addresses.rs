//! Gives a container that starts again the addresses that it had.
//!
//! Docker does not tell for which container it requests an address. Its own IPAM gives each network
//! the lowest free subnet, and each container the lowest free address in it, on which many projects
//! rely. Here, all networks share one range. So each network gets the lowest free pool, and a pool
//! is the list of the addresses that its containers have had, of which a container gets the first
//! free one.

use std::collections::{BTreeMap, BTreeSet};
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

/// A request within this time after a release is probably part of a restart.
const RESTART: Duration = Duration::from_secs(10);
/// The request of a restart skips the addresses that have been free for this time, such as that of
/// a finished job.
const LONG_FREE: Duration = Duration::from_secs(60);

/// The addresses of one endpoint, one of each family.
pub type Slot = Vec<IpAddr>;

/// The pools of all networks, and the addresses that containers have had in them.
#[derive(Debug)]
pub struct Pools {
    path: PathBuf,
    stored: StoredPools,
    has_write_failed: bool,
    /// The slots that were released within [`LONG_FREE`].
    released: BTreeMap<Slot, Instant>,
}

#[derive(Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
struct StoredPools {
    /// The ids of the numbered pools that belong to a network.
    taken: BTreeSet<String>,
    /// The slots by the id of their pool, in the order of preference. Slots outlast the network,
    /// for `compose down` and `up`.
    slots: BTreeMap<String, Vec<Slot>>,
}

impl Pools {
    pub fn load(config: &Config) -> Self {
        let path = DOCKER_ADDRESSES.path(&config.state_dir);
        Self {
            stored: stored::load(&path),
            has_write_failed: false,
            released: BTreeMap::new(),
            path,
        }
    }

    /// Takes the lowest free pool for a new network.
    pub fn take(&mut self) -> PoolId {
        // A pool's number is written into its id in place of an address, and is no address range.
        let mut number = 1;
        while self
            .stored
            .taken
            .contains(&PoolId::numbered(number).to_string())
        {
            number += 1;
        }
        let pool = PoolId::numbered(number);
        self.stored.taken.insert(pool.to_string());
        self.store();
        pool
    }

    /// Frees the pool of a removed network. The next network that takes the pool inherits its
    /// slots.
    pub fn give_back(&mut self, pool: PoolId) {
        let was_taken = self.stored.taken.remove(&pool.to_string());
        if was_taken {
            self.store();
        }
    }

    /// The slot for the next endpoint: the first free one of the pool, but in a restart the first
    /// one that was released within [`LONG_FREE`]. `None` if the endpoint needs new addresses.
    pub fn choose(
        &self,
        pool: PoolId,
        is_free: impl Fn(IpAddr) -> bool,
        now: Instant,
    ) -> Option<Slot> {
        let slots = self.stored.slots.get(&pool.to_string())?;
        let mut free = slots
            .iter()
            .filter(|slot| slot.iter().all(|address| is_free(*address)));
        let is_released_within = |slot: &Slot, time| {
            let released = self.released.get(slot);
            released.is_some_and(|released| now.duration_since(*released) < time)
        };
        let is_restart = free.clone().any(|slot| is_released_within(slot, RESTART));
        let chosen = if is_restart {
            free.find(|slot| is_released_within(slot, LONG_FREE))
        } else {
            free.next()
        };
        chosen.cloned()
    }

    /// Makes the addresses a slot of this pool, and of no other pool. The new slot takes the
    /// position of the first slot that has one of its addresses, or else the last position.
    pub fn assign(&mut self, pool: PoolId, new: Slot) {
        let overlaps = |slot: &Slot| slot.iter().any(|address| new.contains(address));
        let own = self.stored.slots.entry(pool.to_string()).or_default();
        if own.contains(&new) {
            return;
        }
        let position = own.iter().position(overlaps).unwrap_or(own.len());
        for slots in self.stored.slots.values_mut() {
            slots.retain(|slot| !overlaps(slot));
        }
        let own = self.stored.slots.entry(pool.to_string()).or_default();
        own.insert(position, new);
        self.store();
    }

    /// Removes a slot whose addresses another runtime has leased.
    pub fn forget(&mut self, taken: &Slot) {
        for slots in self.stored.slots.values_mut() {
            slots.retain(|slot| slot != taken);
        }
        self.store();
    }

    /// Records when a slot has become free, by which `choose` recognizes a restart. Addresses that
    /// the user has chosen with `--ip` are no slot, so the caller leaves them out.
    pub fn release(&mut self, slot: Slot, now: Instant) {
        self.released
            .retain(|_, released| now.duration_since(*released) < LONG_FREE);
        self.released.insert(slot, now);
    }

    /// Adds the released slot with this address to `pool` if no pool has the address: a driver
    /// without the file of the pools has leased it. Such a slot is older than the others, so it
    /// comes first.
    pub fn adopt(&mut self, pool: PoolId, address: IpAddr) {
        let mut known = self.stored.slots.values().flatten();
        if known.any(|slot| slot.contains(&address)) {
            return;
        }
        let released = self.released.keys().find(|slot| slot.contains(&address));
        if let Some(slot) = released.cloned() {
            let own = self.stored.slots.entry(pool.to_string()).or_default();
            own.insert(0, slot);
            self.store();
        }
    }

    pub fn repeat_failed_write(&mut self) {
        if self.has_write_failed {
            self.store();
        }
    }

    /// Writes the file without fsync: if it is lost, containers only get other addresses.
    fn store(&mut self) {
        let written = stored::store(&self.path, &self.stored, Durability::None);
        if let Err(error) = &written
            && !self.has_write_failed
        {
            warn!(%error, path = %self.path.display(), "cannot save the containers' addresses, so they may change after the driver restarts");
        }
        self.has_write_failed = written.is_err();
    }
}

pub fn remove(config: &Config) -> Result<(), Error> {
    let path = DOCKER_ADDRESSES.path(&config.state_dir);
    files::remove(&path).map_err(Error::io(format!("remove {}", path.display())))
}
