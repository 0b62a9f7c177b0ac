//! Heddle's keys in etcd, and the nodes that result from them. The result depends on the set of
//! keys only, not on the order of changes.
//!
//! The keys below `etcd_prefix`:
//! - `cluster`: the cluster CIDRs and prefix lengths. Never expires.
//! - `claims/CIDR`: a [`Claim`]. Never expires.
//! - `owners/INSTANCE`: the node's name. Expires after `quarantine_seconds` without contact from
//!   the node.
//! - `nodes/NAME`: a [`NodeRecord`]. Expires after [`super::PRESENCE_TTL`] without contact from the
//!   node.
//! - `beat`: empty, written after a minute with no other change. Never expires.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use gossip::PublicKey;
use ipnetwork::IpNetwork;
use node_api::Node;
use node_api::names::vtep_mac;
use node_api::view::{InvalidNode, printable_name};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::messages::KeyState;

/// The owner of a node CIDR.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    /// The node's name, or its underlay address if this is a reservation.
    pub node: String,
    /// The node's instance id. `None` for a reservation, which the node at that address takes over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
}

/// What a running node publishes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeRecord {
    /// Random number that a node chooses at its first start.
    pub instance: String,
    /// Random number that the daemon chooses at each start.
    pub session: String,
    /// Underlay addresses.
    pub endpoints: Vec<IpAddr>,
    /// The key with which the node authenticates itself to other nodes. `None` if the record in
    /// etcd has no key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<PublicKey>,
}

/// The last known state of a key in etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stored<T> {
    /// Revision of its last change.
    pub revision: i64,
    pub lease: i64,
    /// `None` if the value is malformed.
    pub value: Option<T>,
}

/// All keys below `etcd_prefix`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct EtcdRecords {
    prefix: String,
    pub cluster: Option<Stored<String>>,
    pub beat: Option<Stored<String>>,
    pub claims: BTreeMap<IpNetwork, Stored<Claim>>,
    pub owners: BTreeMap<String, Stored<String>>,
    pub nodes: BTreeMap<String, Stored<NodeRecord>>,
}

impl EtcdRecords {
    /// `prefix` ends with a slash.
    pub fn new(prefix: &str, keys: Vec<KeyState>) -> Self {
        let mut records = Self {
            prefix: prefix.to_owned(),
            ..Self::default()
        };
        for key in keys {
            records.apply(key);
        }
        records
    }

    /// Adds, replaces or removes a key. States that are older than the known one are ignored.
    pub fn apply(&mut self, state: KeyState) {
        let Some(key) = state.key.strip_prefix(&self.prefix) else {
            return;
        };
        match key.split_once('/') {
            None if key == "cluster" => apply(&mut self.cluster, &state, text),
            None if key == "beat" => apply(&mut self.beat, &state, text),
            Some(("claims", cidr)) => {
                // A CIDR has one key only. Keys with another spelling, or with no CIDR, are not
                // Heddle's and are ignored.
                let is_canonical = |parsed: &IpNetwork| {
                    parsed.ip() == parsed.network() && parsed.to_string() == cidr
                };
                if let Some(parsed) = cidr.parse().ok().filter(is_canonical) {
                    apply_to(&mut self.claims, parsed, &state, json);
                }
            }
            Some(("owners", instance)) => {
                apply_to(&mut self.owners, instance.to_owned(), &state, text);
            }
            Some(("nodes", name)) => apply_to(&mut self.nodes, name.to_owned(), &state, json),
            _ => {}
        }
    }

    /// The claim on `cidr`, unless it is missing or malformed.
    pub fn claim(&self, cidr: &IpNetwork) -> Option<&Claim> {
        self.claims.get(cidr)?.value.as_ref()
    }

    /// The node CIDRs claimed by this instance of the node, sorted by address.
    pub fn claims_of(&self, name: &str, instance: &str) -> impl Iterator<Item = IpNetwork> {
        let claims = self.claims.iter().filter(move |(_, claim)| {
            let claim = claim.value.as_ref();
            claim.is_some_and(|claim| {
                claim.node == name && claim.instance.as_deref() == Some(instance)
            })
        });
        claims.map(|(cidr, _)| *cidr)
    }

    /// Each claimed CIDR with the name of its node. Leaves out reservations.
    pub fn claimed(&self) -> impl Iterator<Item = (&str, IpNetwork)> {
        self.claims.iter().filter_map(|(cidr, claim)| {
            let claim = claim.value.as_ref().filter(|it| it.instance.is_some())?;
            Some((claim.node.as_str(), *cidr))
        })
    }

    /// The public keys of all registered nodes, by name.
    pub fn node_keys(&self) -> BTreeMap<String, PublicKey> {
        let records = self.nodes.iter();
        records
            .filter_map(|(name, record)| Some((name.clone(), record.value.as_ref()?.key?)))
            .collect()
    }

    /// Returns the registered nodes with their claimed CIDRs, sorted by name, and separately the
    /// nodes whose records are malformed.
    pub fn evaluate(&self) -> (Vec<Arc<Node>>, BTreeMap<String, InvalidNode>) {
        let mut claims: BTreeMap<(&str, &str), Vec<IpNetwork>> = BTreeMap::new();
        for (cidr, claim) in &self.claims {
            if let Some(Claim {
                node,
                instance: Some(instance),
            }) = &claim.value
            {
                claims.entry((node, instance)).or_default().push(*cidr);
            }
        }
        let mut nodes = Vec::new();
        let mut rejected = BTreeMap::new();
        for (name, record) in &self.nodes {
            let Some(record) = &record.value else {
                rejected.insert(printable_name(name), InvalidNode::MalformedRecord);
                continue;
            };
            let pod_cidrs = claims.remove(&(name.as_str(), record.instance.as_str()));
            nodes.push(Arc::new(Node {
                tunnel_keys: None,
                is_trusting: false,
                name: name.clone(),
                endpoints: record.endpoints.clone(),
                vtep_mac: vtep_mac(name),
                pod_cidrs: pod_cidrs.unwrap_or_default(),
            }));
        }
        (nodes, rejected)
    }
}

/// Replaces `known` with `state`, unless `state` is older.
fn apply<T>(known: &mut Option<Stored<T>>, state: &KeyState, parse: fn(&[u8]) -> Option<T>) {
    let is_older = |known: &Stored<T>| state.revision < known.revision;
    if !known.as_ref().is_some_and(is_older) {
        *known = state.value.as_ref().map(|value| Stored {
            revision: state.revision,
            lease: state.lease,
            value: parse(value),
        });
    }
}

/// Like [`apply`], but for a map entry.
fn apply_to<K: Ord, T>(
    entries: &mut BTreeMap<K, Stored<T>>,
    key: K,
    state: &KeyState,
    parse: fn(&[u8]) -> Option<T>,
) {
    let mut entry = entries.remove(&key);
    apply(&mut entry, state, parse);
    if let Some(entry) = entry {
        entries.insert(key, entry);
    }
}

/// `None` for a malformed value, which [`Stored::value`] records.
fn text(value: &[u8]) -> Option<String> {
    String::from_utf8(value.to_vec()).ok()
}

/// `None` for a malformed value, which [`Stored::value`] records.
fn json<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    serde_json::from_slice(value).ok()
}

#[cfg(test)]
mod tests;
