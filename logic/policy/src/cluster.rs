//! The namespaces and pods of the cluster, and which pod has which address.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use crate::definition::{Definition, NamespaceSelector};
use crate::elements::Element;
use crate::object::{LabeledNodes, Labels, NamedPort, Namespace, Node, Pod};

#[derive(Debug, Default)]
pub struct Cluster {
    namespaces: HashMap<String, Labels>,
    /// By UID. Pods without an address are not stored.
    pods: HashMap<Arc<str>, Arc<StoredPod>>,
    /// The pods with an address, the owner last.
    claims: HashMap<IpAddr, Vec<Arc<StoredPod>>>,
    /// By namespace: the templates of pods that own an address, with these addresses.
    templates: HashMap<Arc<str>, HashMap<Arc<Template>, BTreeSet<IpAddr>>>,
    nodes: NodeAddresses,
    pub labeled_nodes: LabeledNodes,
}

/// Overlay addresses of the other nodes, with the node's other addresses of the same family. Those without any are left out.
pub type NodeAddresses = BTreeMap<IpAddr, Vec<IpAddr>>;

#[derive(Debug, PartialEq, Eq)]
pub struct StoredPod {
    uid: Arc<str>,
    created: u64,
    addresses: Vec<IpAddr>,
    pub is_local: bool,
    pub template: Arc<Template>,
}

/// What the replicas of a workload have in common. They share it to save memory and evaluations of selectors.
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

    /// Returns the previous labels.
    pub fn set_namespace(&mut self, namespace: Namespace) -> Option<Labels> {
        self.namespaces.insert(namespace.name, namespace.labels)
    }

    /// Returns the previous labels.
    pub fn remove_namespace(&mut self, name: &str) -> Option<Labels> {
        self.namespaces.remove(name)
    }

    /// Returns the previous and the new addresses.
    pub fn set_nodes(&mut self, nodes: &[Node]) -> (NodeAddresses, &NodeAddresses) {
        let mut new = NodeAddresses::new();
        for node in nodes {
            for overlay in &node.overlay_addresses {
                let addresses = node.addresses.iter();
                let addresses = addresses.filter(|other| other.is_ipv4() == overlay.is_ipv4());
                let addresses: Vec<_> = addresses.copied().collect();
                if !addresses.is_empty() {
                    new.insert(*overlay, addresses);
                }
            }
        }
        (std::mem::replace(&mut self.nodes, new), &self.nodes)
    }

    pub fn pod(&self, uid: &str) -> Option<&StoredPod> {
        self.pods.get(uid).map(Arc::as_ref)
    }

    pub fn owner(&self, address: IpAddr) -> Option<&StoredPod> {
        let claims = self.claims.get(&address)?;
        claims.last().map(Arc::as_ref)
    }

    pub fn claimants(&self, address: IpAddr) -> impl Iterator<Item = &Arc<str>> {
        let claims = self.claims.get(&address).into_iter().flatten();
        claims.map(|pod| &pod.uid)
    }

    /// What has to be stored of a pod; `None` if it has no address of its own.
    pub fn stored(&self, pod: Pod) -> Option<StoredPod> {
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
            template: self.share(Template {
                namespace: pod.namespace,
                labels: pod.labels,
                ports: pod.ports,
            }),
        })
    }

    /// Returns the stored template that equals `template`, if there is one.
    fn share(&self, template: Template) -> Arc<Template> {
        let templates = self.templates.get(&template.namespace);
        let shared = templates.and_then(|templates| templates.get_key_value(&template));
        match shared {
            Some((shared, _)) => shared.clone(),
            None => Arc::new(template),
        }
    }

    /// Replaces the pod with this UID. The caller has removed the owners' members before, and adds them afterwards.
    pub fn replace_pod(&mut self, uid: &str, pod: Option<StoredPod>) {
        if let Some(old) = self.pods.remove(uid) {
            for address in &old.addresses {
                if let Some(claims) = self.claims.get_mut(address) {
                    claims.retain(|pod| *pod.uid != *uid);
                    if claims.is_empty() {
                        self.claims.remove(address);
                    }
                }
            }
        }
        if let Some(pod) = pod.map(Arc::new) {
            for address in &pod.addresses {
                let claims = self.claims.entry(*address).or_insert(Vec::with_capacity(1));
                let older = |other: &Arc<StoredPod>| other.age() < pod.age();
                claims.insert(claims.partition_point(older), pod.clone());
            }
            self.pods.insert(pod.uid.clone(), pod);
        }
    }

    /// Records that a pod of the template owns the address, or does not own it any more.
    pub fn set_member(&mut self, template: &Arc<Template>, address: IpAddr, is_present: bool) {
        let templates = self.templates.entry(template.namespace.clone());
        let templates = templates.or_default();
        if is_present {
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
            let nodes = self.nodes.iter();
            let nodes = nodes.filter(|(_, addresses)| definition.contains_node(addresses));
            let addresses = nodes.map(|(overlay, _)| *overlay);
            return addresses
                .chain(definition.labeled_addresses(&self.labeled_nodes))
                .map(Element::Address)
                .collect();
        };
        let namespaces: Vec<&str> = match &selector.namespaces {
            NamespaceSelector::Named(name) => vec![name],
            _ => self.templates.keys().map(AsRef::as_ref).collect(),
        };
        let matches = |name: &&&str| {
            let labels = self.namespace_labels(name);
            selector.namespaces.matches(name, labels)
        };
        let namespaces = namespaces.iter().filter(matches);
        namespaces
            .flat_map(|name| self.elements_of_namespace(definition, name))
            .collect()
    }

    /// The elements that the pods of a namespace add to a set if the set's definition selects the namespace.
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

    /// Greater for newer pods.
    fn age(&self) -> (u64, &str) {
        (self.created, &self.uid)
    }
}
