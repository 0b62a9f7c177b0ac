//! Caches the node list on disk, so that a rebooted node can forward traffic even if the membership
//! source is unreachable.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use node_api::{KnownAddresses, Node};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::sites::{NodesBehindNat, Transit};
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
    /// The names of the trusting nodes. They are stored separately because [`Node::is_trusting`] is
    /// not serialized.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    trusting: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    translated: BTreeSet<IpAddr>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    transit: Option<Arc<Transit>>,
    #[serde(default, skip_serializing_if = "is_default")]
    behind_nat: Arc<NodesBehindNat>,
}

fn is_default(nodes: &Arc<NodesBehindNat>) -> bool {
    **nodes == NodesBehindNat::default()
}

impl Cached {
    /// Copies everything except the nodes into `membership`.
    pub fn describe(&self, membership: &mut Membership) {
        membership.own_cidrs.clone_from(&self.own_cidrs);
        membership.known_addresses.clone_from(&self.known_addresses);
        membership.translated.clone_from(&self.translated);
        membership.transit.clone_from(&self.transit);
        membership.behind_nat = Arc::clone(&self.behind_nat);
    }

    fn with_trust_restored(mut self) -> Self {
        for node in &mut self.nodes {
            if self.trusting.contains(&node.name) {
                Arc::make_mut(node).is_trusting = true;
            }
        }
        self
    }
}

/// Returns the cached nodes, and a future that saves each complete node list. The caller must poll
/// that future.
pub(super) fn open(
    state: &State,
    path: PathBuf,
) -> (Option<Cached>, impl Future<Output = ()> + use<>) {
    let consequence = "after a reboot, peers are unknown until the membership source is reachable";
    let cache = Cache::<Cached>::new(state, path, consequence);
    let loaded = cache.load().map(Cached::with_trust_restored);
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
    let trusting = membership.nodes.iter().filter(|node| node.is_trusting);
    membership.is_settled.then(|| Cached {
        own_cidrs: membership.own_cidrs.clone(),
        known_addresses: membership.known_addresses.clone(),
        nodes: membership.nodes.clone(),
        translated: membership.translated.clone(),
        transit: membership.transit.clone(),
        behind_nat: Arc::clone(&membership.behind_nat),
        trusting: trusting.map(|node| node.name.clone()).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trust_survives_the_file() {
        let node = |name: &str, is_trusting| Node {
            name: name.into(),
            endpoints: Vec::new(),
            vtep_mac: [2; 6],
            pod_cidrs: Vec::new(),
            tunnel_keys: None,
            is_trusting,
        };
        let membership = Membership {
            is_settled: true,
            nodes: vec![node("n1", true).into(), node("n2", false).into()],
            ..Membership::default()
        };
        let text = serde_json::to_string(&complete(&membership)).unwrap();
        let loaded: Cached = serde_json::from_str(&text).unwrap();
        assert_eq!(loaded.with_trust_restored().nodes, membership.nodes);
    }
}
