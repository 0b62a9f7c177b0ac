//! Gives a restarted container its previous addresses.
//!
//! Docker doesn't say which container an address request is for. Its own IPAM gives each network
//! the lowest free subnet and each container the lowest free address in it, and many projects rely
//! on that. Our networks all share one range, so we emulate this with pools. A pool lists the
//! addresses that a network's containers have had. Each network gets the lowest free pool, and each
//! container the first free address in it.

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
/// A restarting container skips addresses that have been free this long, such as a finished job's.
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
    /// Each pool's slots in order of preference, keyed by pool id. Slots outlive the network, so
    /// that addresses survive `compose down` and `up`.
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
        // The pool id holds this number in place of an address; it doesn't denote an address range.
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

    /// Picks the pool's first free slot for the next endpoint. During a restart, only slots
    /// released within [`LONG_FREE`] count. Returns `None` if the endpoint needs new addresses.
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

    /// Adds `new` to this pool and removes overlapping slots from all pools. It takes the place of
    /// this pool's first overlapping slot, or goes last if there is none.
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

    /// Records when a slot was freed, so that `choose` can recognize a restart. Addresses chosen
    /// with `--ip` aren't slots, and the caller must not pass them.
    pub fn release(&mut self, slot: Slot, now: Instant) {
        self.released
            .retain(|_, released| now.duration_since(*released) < LONG_FREE);
        self.released.insert(slot, now);
    }

    /// Adds the released slot containing `address` to `pool`, unless a pool already has the
    /// address. This covers addresses that were leased before the pool file was lost. They predate
    /// the other slots, so they go first.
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

    /// Skips fsync: if the file is lost, containers merely get different addresses.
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
