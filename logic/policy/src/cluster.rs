//! The namespaces and pods of the cluster, and which pod has which address.
//!
//! Several pods can claim one address, because the object of an old pod can outlast its sandbox.
//! Only the owner's labels decide which sets contain the address.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use crate::definition::{Definition, NamespaceSelector};
use crate::elements::{Element, Presence};
use crate::object::{LabeledNodes, Labels, NamedPort, Namespace, Node, Pod};
use crate::selection::{SelectedAddress, ServiceSelector};

/// The objects that selectors select from.
#[derive(Debug, Default)]
pub struct Cluster {
    namespaces: HashMap<String, Labels>,
    /// Keyed by UID. Pods without an address aren't stored.
    pods: HashMap<Arc<str>, Arc<StoredPod>>,
    /// The pods that claim each address, from the oldest to the newest, which is the owner.
    claims: HashMap<IpAddr, Vec<Arc<StoredPod>>>,
    /// For each namespace, the templates of the pods that own addresses, and those addresses.
    templates: HashMap<Arc<str>, HashMap<Arc<Template>, BTreeSet<IpAddr>>>,
    nodes: NodeAddresses,
    pub labeled_nodes: LabeledNodes,
}

/// Maps each remote node's overlay addresses to its other addresses in the same family. An overlay
/// address with no such counterpart is omitted.
pub type NodeAddresses = BTreeMap<IpAddr, Vec<IpAddr>>;

/// The parts of a pod that the compiler keeps, for pods that have an address.
#[derive(Debug, PartialEq, Eq)]
pub struct StoredPod {
    uid: Arc<str>,
    created: u64,
    addresses: Vec<IpAddr>,
    pub is_local: bool,
    pub template: Arc<Template>,
}

/// What a workload's replicas have in common. Sharing it saves memory and selector evaluations.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Template {
    pub namespace: Arc<str>,
    pub labels: Arc<Labels>,
    pub ports: Arc<[NamedPort]>,
}

impl Cluster {
    pub fn namespace_labels(&self, name: &str) -> Option<&Labels> {
        self.namespaces.get(name)
    }

    /// Adds or replaces a namespace. Returns its previous labels.
    pub fn set_namespace(&mut self, namespace: Namespace) -> Option<Labels> {
        self.namespaces.insert(namespace.name, namespace.labels)
    }

    /// Removes a namespace. Returns its previous labels.
    pub fn remove_namespace(&mut self, name: &str) -> Option<Labels> {
        self.namespaces.remove(name)
    }

    /// Replaces the other nodes. Returns their previous addresses.
    pub fn set_nodes(&mut self, nodes: &[Node]) -> NodeAddresses {
        let mut new = NodeAddresses::new();
        for node in nodes {
            for overlay in &node.overlay_addresses {
                let of_same_family: Vec<IpAddr> = node
                    .addresses
                    .iter()
                    .copied()
                    .filter(|other| other.is_ipv4() == overlay.is_ipv4())
                    .collect();
                if !of_same_family.is_empty() {
                    new.insert(*overlay, of_same_family);
                }
            }
        }
        std::mem::replace(&mut self.nodes, new)
    }

    pub fn nodes(&self) -> &NodeAddresses {
        &self.nodes
    }

    pub fn pod(&self, uid: &str) -> Option<&StoredPod> {
        self.pods.get(uid).map(Arc::as_ref)
    }

    pub fn owner(&self, address: IpAddr) -> Option<&StoredPod> {
        let claims = self.claims.get(&address)?;
        claims.last().map(Arc::as_ref)
    }

    /// The UIDs of the pods that claim the address, the owner last.
    pub fn claimants(&self, address: IpAddr) -> impl Iterator<Item = &Arc<str>> {
        let claims = self.claims.get(&address).into_iter().flatten();
        claims.map(|pod| &pod.uid)
    }

    /// The sorted addresses whose owners a Service selects.
    pub fn select(&self, selector: &ServiceSelector) -> Vec<SelectedAddress> {
        let templates = self.templates.get(selector.namespace.as_str());
        let mut selected: Vec<_> = templates
            .into_iter()
            .flatten()
            .filter(|(template, _)| selector.matches(&template.labels))
            .flat_map(|(_, addresses)| addresses)
            .map(|&address| SelectedAddress {
                address,
                is_local: self.owner(address).is_some_and(|pod| pod.is_local),
            })
            .collect();
        selected.sort_unstable();
        selected
    }

    /// Converts a pod to its stored form. Returns `None` if it has no address of its own.
    pub fn stored_form(&self, pod: Pod) -> Option<StoredPod> {
        let mut addresses = pod.addresses;
        addresses.sort();
        addresses.dedup();
        addresses.shrink_to_fit();
        if pod.has_ended || pod.is_host_network || addresses.is_empty() {
            return None;
        }
        Some(StoredPod {
            uid: pod.uid,
            created: pod.created,
            addresses,
            is_local: pod.is_local,
            template: self.shared_template(Template {
                namespace: pod.namespace,
                labels: pod.labels,
                ports: pod.ports,
            }),
        })
    }

    /// The stored template that equals `template`, or a new one if none is stored.
    fn shared_template(&self, template: Template) -> Arc<Template> {
        let templates = self.templates.get(&template.namespace);
        let shared = templates.and_then(|templates| templates.get_key_value(&template));
        match shared {
            Some((shared, _)) => shared.clone(),
            None => Arc::new(template),
        }
    }

    /// Replaces or removes the pod with this UID. This can change who owns its addresses, so the
    /// caller must withdraw them with [`Self::set_member`] first and add them back afterwards.
    pub fn replace_pod(&mut self, uid: &str, pod: Option<StoredPod>) {
        self.remove_pod(uid);
        if let Some(pod) = pod {
            self.add_pod(Arc::new(pod));
        }
    }

    /// Removes a pod and its claims, which makes the next newest claimant the owner of each
    /// address.
    fn remove_pod(&mut self, uid: &str) {
        let Some(removed) = self.pods.remove(uid) else {
            return;
        };
        for address in &removed.addresses {
            if let Some(claims) = self.claims.get_mut(address) {
                claims.retain(|pod| *pod.uid != *uid);
                if claims.is_empty() {
                    self.claims.remove(address);
                }
            }
        }
    }

    /// Stores a pod, and inserts its claims in the order of creation.
    fn add_pod(&mut self, pod: Arc<StoredPod>) {
        for address in &pod.addresses {
            // Nearly all addresses have one claim.
            let claims = self.claims.entry(*address).or_insert(Vec::with_capacity(1));
            let is_older = |other: &Arc<StoredPod>| other.creation_order() < pod.creation_order();
            let position = claims.partition_point(is_older);
            claims.insert(position, pod.clone());
        }
        self.pods.insert(pod.uid.clone(), pod);
    }

    /// Records that a pod with this template owns the address, or no longer owns it.
    pub fn set_member(&mut self, template: &Arc<Template>, address: IpAddr, presence: Presence) {
        let templates = self
            .templates
            .entry(template.namespace.clone())
            .or_default();
        if presence == Presence::Present {
            let addresses = templates.entry(template.clone()).or_default();
            addresses.insert(address);
        } else if let Some(addresses) = templates.get_mut(template) {
            addresses.remove(&address);
            if addresses.is_empty() {
                templates.remove(template);
            }
        }
        if templates.is_empty() {
            self.templates.remove(&template.namespace);
        }
    }

    /// The elements that the nodes, or the pods of all namespaces, add to a set.
    pub fn elements(&self, definition: &Definition) -> Vec<Element> {
        let Some(selector) = definition.pods() else {
            return self.elements_of_nodes(definition);
        };
        let candidates: Vec<&str> = match &selector.namespaces {
            NamespaceSelector::Named(name) => vec![name],
            _ => self.templates.keys().map(AsRef::as_ref).collect(),
        };
        candidates
            .into_iter()
            .filter(|name| {
                selector
                    .namespaces
                    .matches(name, self.namespace_labels(name))
            })
            .flat_map(|name| self.elements_of_namespace(definition, name))
            .collect()
    }

    /// The addresses of the nodes that a definition selects, either by address or by label.
    fn elements_of_nodes(&self, definition: &Definition) -> Vec<Element> {
        let selected_by_address = self
            .nodes
            .iter()
            .filter(|(_, addresses)| definition.contains_node(addresses))
            .map(|(overlay, _)| *overlay);
        let selected_by_labels = definition.labeled_addresses(&self.labeled_nodes);
        selected_by_address
            .chain(selected_by_labels)
            .map(Element::Address)
            .collect()
    }

    /// The elements that a namespace's pods add to a set, assuming that the definition selects the
    /// namespace.
    pub fn elements_of_namespace(&self, definition: &Definition, name: &str) -> Vec<Element> {
        let Some(selector) = definition.pods() else {
            return Vec::new();
        };
        let templates = self.templates.get(name).into_iter().flatten();
        let selected = templates.filter(|(template, _)| selector.pods.matches(&template.labels));
        selected
            .flat_map(|(template, addresses)| {
                let elements = |address: &IpAddr| definition.elements(*address, &template.ports);
                addresses.iter().flat_map(elements)
            })
            .collect()
    }
}

impl StoredPod {
    pub fn addresses(&self) -> &[IpAddr] {
        &self.addresses
    }

    /// A sort key that is greater for newer pods. The UID breaks ties within the same second.
    fn creation_order(&self) -> (u64, &str) {
        (self.created, &self.uid)
    }
}
