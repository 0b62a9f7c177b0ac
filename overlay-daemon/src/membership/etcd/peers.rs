//! Tracks the other nodes. A peer whose record has expired is kept while it answers probes, and for
//! the grace period after that.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use ipnetwork::IpNetwork;
use node_api::Node;

use super::records::EtcdRecords;
use crate::membership::reachability::AnsweringPeers;
use crate::membership::source::{Membership, PeerLiveness};

#[derive(Debug)]
struct KnownPeer {
    node: Arc<Node>,
    /// When its record expired, by the monotonic clock.
    missing_since: Option<Duration>,
}

impl KnownPeer {
    fn present(node: Arc<Node>) -> Self {
        Self {
            node,
            missing_since: None,
        }
    }

    /// Whether etcd has a claim in the peer's name for each of its CIDRs.
    fn owns_its_cidrs(&self, records: &EtcdRecords) -> bool {
        self.node.pod_cidrs.iter().all(|cidr| {
            let claim = records.claim(cidr);
            claim.is_some_and(|claim| claim.node == self.node.name)
        })
    }
}

/// The known peers by name.
#[derive(Debug, Default)]
pub(super) struct Peers(BTreeMap<String, KnownPeer>);

impl Peers {
    /// Starts with the peers that a previous daemon cached.
    pub fn new(nodes: Vec<Arc<Node>>) -> Self {
        let known = nodes
            .into_iter()
            .map(|node| (node.name.clone(), KnownPeer::present(node)));
        Self(known.collect())
    }

    /// Updates the peers in `nodes`, which have a record in etcd, and marks all others as missing.
    /// Skips this node, `own_name`.
    pub fn update(&mut self, nodes: Vec<Arc<Node>>, own_name: &str, now: Duration) {
        let mut previous = std::mem::take(&mut self.0);
        for node in nodes.into_iter().filter(|node| node.name != own_name) {
            let known = previous.remove(&node.name).map(|known| known.node);
            // Reuse the `Arc` of an unchanged node, so that later comparisons can go by pointer.
            let node = known.filter(|known| *known == node).unwrap_or(node);
            self.0.insert(node.name.clone(), KnownPeer::present(node));
        }
        for (name, mut known) in previous {
            known.missing_since.get_or_insert(now);
            self.0.insert(name, known);
        }
    }

    /// Removes the missing peers that have been replaced, forgotten, or silent for the grace
    /// period. A peer is replaced if a registered peer has its address, and forgotten if its claims
    /// are gone. A peer that still answers probes is kept, unless the answers really come from this
    /// node or from the same peer under a new name.
    pub fn expire(
        &mut self,
        records: &EtcdRecords,
        own_cidrs: &[IpNetwork],
        reachability: &AnsweringPeers,
        grace: Duration,
        now: Duration,
    ) {
        let present = || {
            self.0
                .values()
                .filter(|known| known.missing_since.is_none())
        };
        let endpoints: HashSet<_> = present()
            .flat_map(|known| known.node.endpoints.clone())
            .collect();
        let expired = self.0.iter().filter(|(name, known)| {
            let Some(since) = known.missing_since else {
                return false;
            };
            // We took over the peer's CIDR, so we are answering those probes ourselves.
            if known
                .node
                .pod_cidrs
                .iter()
                .any(|cidr| own_cidrs.contains(cidr))
            {
                return true;
            }
            // The node has changed its name, and answers the probes under both.
            let is_renamed = |other: &KnownPeer| {
                other.node.endpoints == known.node.endpoints
                    && other.node.pod_cidrs == known.node.pod_cidrs
            };
            let is_replaced = known.node.endpoints.iter().any(|ip| endpoints.contains(ip));
            if is_replaced && present().any(is_renamed) {
                return true;
            }
            if reachability.is_answering(name) {
                return false;
            }
            let last_answer = reachability.last_answer(name, now).unwrap_or_default();
            is_replaced
                || !known.owns_its_cidrs(records)
                || now.saturating_sub(since.max(last_answer)) > grace
        });
        let expired: Vec<String> = expired.map(|(name, _)| name.clone()).collect();
        for name in expired {
            self.0.remove(&name);
        }
    }

    /// Adds the peers with their states to `membership`. Returns the names of those that answer
    /// probes although their record has expired.
    pub fn report(&self, reachability: &AnsweringPeers, membership: &mut Membership) -> Vec<&str> {
        let mut unregistered = Vec::new();
        for (name, known) in &self.0 {
            let state = match known.missing_since {
                None => PeerLiveness::Up,
                Some(_) if reachability.is_answering(name) => {
                    unregistered.push(name.as_str());
                    PeerLiveness::Up
                }
                Some(_) => PeerLiveness::Down,
            };
            membership.states.insert(name.clone(), state);
            membership.nodes.push(Arc::clone(&known.node));
        }
        unregistered
    }
}
