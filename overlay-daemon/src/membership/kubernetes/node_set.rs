//! The Nodes of the API server, and the peers that result from them. The result depends on the set
//! only, not on the order of events.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use gossip::PublicKey;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::Mac;
use node_api::config::{Config, PublicAddress};
use node_api::names::vtep_mac;
use node_api::view::{InvalidNode, UniqueValue, validate_node};
use node_api::{KnownAddresses, Node};

use self::nat::NatLayout;
use super::api::{
    CAPABILITIES, CONDITION, CONTROL_PLANE, ENDPOINTS, KubeNode, NodeAvailability, PUBLIC_KEY,
    REGION, StatusCondition, VTEP_MAC, WIREGUARD_KEYS,
};
use super::key_annotation;
use crate::membership::sites::from_other_site;

mod nat;
mod update;

/// Appears in the capabilities of a Node whose daemon is set up for relayed packets.
pub(super) const USES_RELAYS: &str = "relays";

/// The parts of a Node object that we use.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct NodeData {
    node: Arc<Node>,
    /// `status.addresses`, of which the InternalIPs are the preferred ones.
    addresses: KnownAddresses,
    /// The first ExternalIP that is a NAT translation of one of the Node's underlay addresses.
    public: Option<IpAddr>,
    region: Option<Box<str>>,
    is_control_plane: bool,
    /// Why the annotations are rejected.
    invalid: Option<InvalidNode>,
    /// Whether the Node is being deleted, or its kubelet is not running. Then another Node may take
    /// over its address or CIDR.
    is_gone: bool,
    availability: NodeAvailability,
    capabilities: Option<String>,
    key: Option<PublicKey>,
}

/// The Nodes, by name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct NodeSet(BTreeMap<String, NodeData>);

/// The Nodes as evaluated from this node's point of view.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Evaluation {
    /// This node's CIDRs; `None` if it has no Node object.
    pub own_cidrs: Option<Vec<IpNetwork>>,
    /// Why this node should get no new traffic.
    pub availability: NodeAvailability,
    /// The other nodes, sorted by name.
    pub nodes: Vec<Arc<Node>>,
    /// The keys of the other nodes, by name.
    pub keys: Arc<BTreeMap<String, PublicKey>>,
    /// Nodes with invalid annotations.
    pub rejected: BTreeMap<String, InvalidNode>,
    /// Information for the operator.
    pub notes: Vec<String>,
    pub nat: NatLayout,
    gone: BTreeSet<String>,
}

impl NodeData {
    /// Extracts the data. An annotation that does not parse counts as missing, as for a Node whose
    /// daemon has not written it.
    fn new(name: &str, object: &KubeNode) -> Self {
        let annotation = |key: &str| object.metadata.annotations.get(key).cloned();
        let published = annotation(ENDPOINTS).unwrap_or_default();
        let published: Vec<IpAddr> = published
            .split(',')
            .filter_map(|ip| ip.trim().parse().ok())
            .collect();
        // Only published addresses that are also in the status count: anybody who can write the
        // annotation could otherwise redirect the traffic of other nodes. `status.addresses` comes
        // from kubelet or the cloud provider.
        let addresses = status_addresses(object);
        let mut endpoints = published.clone();
        endpoints.retain(|ip| addresses.iter().any(|known| known == *ip));
        let invalid = match published.first() {
            Some(ip) if endpoints.is_empty() && !addresses.is_empty() => {
                Some(InvalidNode::ForeignEndpoint(*ip))
            }
            _ => None,
        };
        let mac = annotation(VTEP_MAC).and_then(|mac| mac.parse::<Mac>().ok());
        // The node controller sets "Unknown" when kubelet stops posting its status.
        let mut conditions = object.status.conditions.iter();
        let is_silent =
            conditions.any(|condition| condition.kind == "Ready" && condition.status == "Unknown");
        let external = object.addresses().filter(|(kind, _)| *kind == "ExternalIP");
        let is_translated = |ip: &IpAddr| {
            endpoints
                .iter()
                .any(|own| own.is_ipv4() == ip.is_ipv4() && own != ip)
        };
        let tunnel_keys = annotation(WIREGUARD_KEYS).unwrap_or_default();
        Self {
            public: external.map(|(_, ip)| ip).find(is_translated),
            region: object
                .metadata
                .labels
                .get(REGION)
                .map(|region| region.as_str().into()),
            is_control_plane: object.metadata.labels.contains_key(CONTROL_PLANE),
            node: Arc::new(Node {
                name: name.to_owned(),
                vtep_mac: mac.map_or_else(|| vtep_mac(name), Mac::bytes),
                pod_cidrs: pod_cidrs(object),
                endpoints,
                tunnel_keys: key_annotation::decode_keys(&tunnel_keys),
                is_trusting: key_annotation::is_trusting(&tunnel_keys),
            }),
            addresses,
            invalid,
            is_gone: object.metadata.deletion_timestamp.is_some() || is_silent,
            availability: object.availability(),
            capabilities: annotation(CAPABILITIES),
            key: annotation(PUBLIC_KEY).and_then(|key| key.parse().ok()),
        }
    }

    /// The node as its peers see it. Its pod CIDRs are omitted until its daemon publishes an
    /// underlay address to route them to.
    fn published(&self) -> Arc<Node> {
        let mut node = Arc::clone(&self.node);
        if node.endpoints.is_empty() && !node.pod_cidrs.is_empty() {
            Arc::make_mut(&mut node).pod_cidrs.clear();
        }
        node
    }

    /// Whether both have an address or CIDR in common.
    fn conflicts_with(&self, other: &Self) -> bool {
        unique_values(&self.node).any(|value| unique_values(&other.node).contains(&value))
    }
}

/// The IP addresses in a Node's status, with the InternalIPs as the preferred ones. Host names are
/// skipped.
fn status_addresses(object: &KubeNode) -> KnownAddresses {
    let mut known = KnownAddresses::default();
    for address in &object.status.addresses {
        match address.address.parse() {
            Ok(ip) if address.kind == "InternalIP" => known.preferred.push(ip),
            Ok(ip) => known.other.push(ip),
            Err(_) => {}
        }
    }
    known
}

/// Values that only one node can have, and that a later Node can take over.
fn unique_values(node: &Node) -> impl Iterator<Item = UniqueValue> + Clone + use<'_> {
    let cidrs = node
        .pod_cidrs
        .iter()
        .map(|cidr| UniqueValue::PodCidr(*cidr));
    cidrs.chain(node.endpoints.iter().map(|ip| UniqueValue::Endpoint(*ip)))
}

/// The CIDRs that Kubernetes assigned to the node, the first one of each address family.
pub(super) fn pod_cidrs(object: &KubeNode) -> Vec<IpNetwork> {
    let listed = object.spec.pod_cidrs.iter();
    let all = listed.chain([&object.spec.pod_cidr]);
    let mut cidrs: Vec<IpNetwork> = Vec::with_capacity(object.spec.pod_cidrs.len().min(2));
    // An empty `podCIDR` does not parse. The API server has validated the others.
    for cidr in all.filter_map(|cidr| cidr.parse::<IpNetwork>().ok()) {
        if !cidrs.iter().any(|other| other.is_ipv4() == cidr.is_ipv4()) {
            cidrs.push(cidr);
        }
    }
    cidrs
}

impl NodeSet {
    /// Adds or replaces a Node; returns whether the used data changed.
    pub fn insert(&mut self, object: &KubeNode) -> bool {
        let name = object.metadata.name.clone();
        let entry = NodeData::new(&name, object);
        let previous = self.0.insert(name, entry.clone());
        previous != Some(entry)
    }

    /// Removes a Node; returns whether it existed.
    pub fn remove(&mut self, name: &str) -> bool {
        self.0.remove(name).is_some()
    }

    pub fn pod_cidrs(&self) -> impl Iterator<Item = IpNetwork> {
        self.0
            .values()
            .flat_map(|entry| &entry.node.pod_cidrs)
            .copied()
    }

    pub fn pod_cidrs_of(&self, name: &str) -> &[IpNetwork] {
        self.0.get(name).map_or(&[], |entry| &entry.node.pod_cidrs)
    }

    /// The addresses of a Node. InternalIPs are preferred, unless most Nodes with both types use
    /// the other one: nodes may not reach each other between the two networks.
    pub fn addresses_of(&self, name: &str) -> KnownAddresses {
        let mut known = self
            .0
            .get(name)
            .map(|entry| entry.addresses.clone())
            .unwrap_or_default();
        let uses_internal = |entry: &NodeData| {
            let KnownAddresses {
                preferred, other, ..
            } = &entry.addresses;
            let endpoint = entry.node.endpoints.first()?;
            (!preferred.is_empty() && !other.is_empty()).then(|| preferred.contains(endpoint))
        };
        if !known.other.is_empty() {
            let choices = || self.0.values().filter_map(uses_internal);
            let internal = choices().filter(|is_internal| *is_internal).count();
            if 2 * internal < choices().count() {
                std::mem::swap(&mut known.preferred, &mut known.other);
            }
        }
        known
    }

    /// The ExternalIPs that a NAT router translates to another address of their Node. Such a router
    /// drops packets with pod addresses, so the overlay never routes directly to them.
    ///
    /// The set is empty without `public_address` (whose only valid value on Kubernetes is
    /// `ExternalIp`), because `as_dialed` then never uses an ExternalIP as an underlay address. It
    /// also includes the ExternalIPs of this node's own site, which are never dialed and have no
    /// effect.
    pub fn translated(&self, config: &Config) -> BTreeSet<IpAddr> {
        if config.public_address.is_none() {
            return BTreeSet::new();
        }
        self.0.values().filter_map(|entry| entry.public).collect()
    }

    /// A Node with the underlay addresses that this node dials. With `public_address`, a Node of
    /// another site is dialed at its ExternalIP. Two Nodes are in one site if they have the same
    /// ExternalIP or the same region.
    fn as_dialed(&self, entry: &NodeData, config: &Config) -> Arc<Node> {
        let is_in_site = |own: &NodeData| {
            own.public == entry.public || (own.region.is_some() && own.region == entry.region)
        };
        let mut node = entry.published();
        if config.public_address == Some(PublicAddress::ExternalIp)
            && let Some(public) = entry.public
            && !self.0.get(&config.node_name).is_some_and(is_in_site)
        {
            Arc::make_mut(&mut node).endpoints = from_other_site(&entry.node.endpoints, public);
        }
        node
    }

    /// Why the other nodes reject a Node.
    pub fn rejection_of(&self, name: &str, cluster_cidrs: &[IpNetwork]) -> Option<InvalidNode> {
        let entry = self.0.get(name)?;
        entry
            .invalid
            .clone()
            .or_else(|| validate_node(entry.published(), cluster_cidrs).err())
    }

    /// Determines the peers of the node to which `config` belongs. Each Node is validated alone.
    /// Conflicts between valid Nodes are left to [`node_api::view::ViewTracker`], except that a
    /// Node that is gone is excluded if another one has its address or CIDR.
    pub fn evaluate(&self, config: &Config) -> Evaluation {
        let mut evaluation = Evaluation::default();
        let valid = self.0.values().filter(|entry| entry.invalid.is_none());
        let mut owners: HashMap<UniqueValue, &str> = HashMap::with_capacity(2 * self.0.len());
        for entry in valid.filter(|entry| !entry.is_gone) {
            owners.extend(unique_values(&entry.node).map(|value| (value, &*entry.node.name)));
        }
        let mut keys = BTreeMap::new();
        for entry in self.0.values() {
            let node = &entry.node;
            if entry.is_gone {
                evaluation.gone.insert(node.name.clone());
            }
            // `owners` has only Nodes that are not gone, so a match for one that is gone is its
            // successor.
            let successor = unique_values(node)
                .find_map(|value| Some((*owners.get(&value)?, value)))
                .filter(|_| entry.is_gone);
            if node.name == config.node_name {
                evaluation.own_cidrs = Some(node.pod_cidrs.clone());
                evaluation.availability = entry.availability;
            } else if let Some(reason) = &entry.invalid {
                evaluation
                    .rejected
                    .insert(node.name.clone(), reason.clone());
            } else if let Some((successor, value)) = successor {
                evaluation.notes.push(format!(
                    "{} is excluded: its {value} now belongs to {successor}, and it is being deleted or its kubelet is not running",
                    node.name
                ));
            } else {
                evaluation.notes.extend(different_settings(entry, config));
                evaluation.nodes.push(self.as_dialed(entry, config));
                if let Some(key) = entry.key {
                    keys.insert(node.name.clone(), key);
                }
            }
        }
        evaluation.keys = Arc::new(keys);
        evaluation.nat = self.nat_layout(&evaluation.nodes, config);
        evaluation
    }
}

/// Value of the annotation with the settings that must be the same on all nodes.
pub(super) fn capabilities(config: &Config) -> String {
    format!("vni={},vxlan-port={}", config.vni, config.vxlan_port)
}

/// Returns a note if the Node's VNI or VXLAN port differs from ours.
fn different_settings(entry: &NodeData, config: &Config) -> Option<String> {
    let own = capabilities(config);
    let theirs = entry.capabilities.as_ref()?;
    // Later versions may add settings.
    if own
        .split(',')
        .all(|setting| theirs.split(',').any(|other| other == setting))
    {
        return None;
    }
    Some(format!(
        "{} has {theirs}, this node {own}: no traffic is possible until all nodes have the same settings",
        entry.node.name
    ))
}

/// The Node's `NetworkUnavailable` condition.
pub(super) fn condition(object: &KubeNode) -> Option<&StatusCondition> {
    let mut conditions = object.status.conditions.iter();
    conditions.find(|condition| condition.kind == CONDITION)
}

#[cfg(test)]
mod tests;
