//! Caches the node list on disk, so that a rebooted node can forward traffic even if the membership
//! source is unreachable.

use std::path::PathBuf;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use node_api::{KnownAddresses, Node};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::source::Membership;
use crate::core::State;
use crate::core::cache::Cache;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Cached {
    pub own_cidrs: Vec<IpNetwork>,
    #[serde(default, skip_serializing_if = "KnownAddresses::is_empty")]
    pub known_addresses: KnownAddresses,
    /// The other nodes.
    pub nodes: Vec<Arc<Node>>,
}

/// Returns the cached nodes, and a future that saves each complete node list. The caller must poll
/// that future.
pub(super) fn open(
    state: &State,
    path: PathBuf,
) -> (Option<Cached>, impl Future<Output = ()> + use<>) {
    let consequence = "after a reboot, peers are unknown until the membership source is reachable";
    let cache = Cache::<Cached>::new(state, path, consequence);
    let loaded = cache.load();
    let stored = Arc::new(Mutex::new(loaded.clone()));
    let mut membership = state.watch::<Membership>();
    let storing = async move {
        // The channel closes only when the daemon exits.
        while membership.changed().await.is_ok() {
            let membership = membership.clone();
            let stored = Arc::clone(&stored);
            // This runs on the writer thread, which copies the nodes and skips the write if nothing
            // changed.
            cache.store_with(move || {
                let current = complete(&membership.borrow())?;
                let mut stored = stored.lock();
                if stored.as_ref() == Some(&current) {
                    return None;
                }
                *stored = Some(current.clone());
                Some(current)
            });
        }
    };
    (loaded, storing)
}

/// The data to cache for `membership`, or `None` while its node list is incomplete.
fn complete(membership: &Membership) -> Option<Cached> {
    membership.is_settled.then(|| Cached {
        own_cidrs: membership.own_cidrs.clone(),
        known_addresses: membership.known_addresses.clone(),
        nodes: membership.nodes.clone(),
    })
}
