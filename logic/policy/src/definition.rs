//! What a set contains, independent of the current pods.
//!
//! Each peer of a rule becomes a [`Definition`]. The module `sets` combines it with the current
//! pods and nodes to get the elements.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use base::IpFamily;
use ipnetwork::IpNetwork;

use crate::elements::{Element, Elements};
use crate::names::StableHash;
use crate::network;
use crate::object::{LabeledNode, Labels, NamedPort};
use crate::ports::PortName;
use crate::selector::Selector;

/// Describes a set's contents. Policies with equal definitions share the set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Definition {
    /// Addresses of pods.
    Pods(PodSelector),
    Networks(Networks),
    /// Overlay addresses of the nodes that have an address in one of the networks; with `None`, of
    /// all nodes.
    Nodes(Option<Networks>),
    /// All addresses of the selected nodes.
    LabeledNodes(Selector),
    /// Named ports of the selected pods; with `within`, only at addresses in these networks.
    Services {
        pods: PodSelector,
        within: Option<Networks>,
        ports: Vec<PortName>,
    },
}

/// Disjoint, sorted CIDRs. Several definitions share the list, because it may have thousands of
/// them.
type Networks = Arc<[IpNetwork]>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodSelector {
    pub namespaces: NamespaceSelector,
    pub pods: Selector,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum NamespaceSelector {
    All,
    Named(String),
    Matching(Selector),
}

impl Definition {
    /// Builds the definition for a peer's named ports, or for all pods' named ports if `peer` is
    /// `None`. Returns `None` for nodes, which have no named ports.
    pub fn services(peer: Option<&Self>, ports: Vec<PortName>) -> Option<Self> {
        let pods = match peer {
            Some(Self::Pods(pods) | Self::Services { pods, .. }) => pods.clone(),
            Some(Self::Networks(_)) | None => PodSelector::all(),
            Some(Self::Nodes(_) | Self::LabeledNodes(_)) => return None,
        };
        let within = match peer {
            Some(Self::Networks(networks)) => Some(networks.clone()),
            _ => None,
        };
        Some(Self::Services {
            pods,
            within,
            ports,
        })
    }

    /// The selector for the pods that the set's contents depend on, if any.
    pub fn pods(&self) -> Option<&PodSelector> {
        match self {
            Self::Pods(pods) | Self::Services { pods, .. } => Some(pods),
            Self::Networks(_) | Self::Nodes(_) | Self::LabeledNodes(_) => None,
        }
    }

    /// Whether the set includes the overlay addresses of a node whose other addresses are
    /// `addresses`.
    pub fn contains_node(&self, addresses: &[IpAddr]) -> bool {
        match self {
            Self::Nodes(None) => true,
            Self::Nodes(Some(networks)) => addresses
                .iter()
                .any(|address| network::contain(networks, *address)),
            _ => false,
        }
    }

    /// The addresses of the `nodes` that this definition selects by label.
    pub fn labeled_addresses(&self, nodes: &[Arc<LabeledNode>]) -> BTreeSet<IpAddr> {
        let Self::LabeledNodes(selector) = self else {
            return BTreeSet::new();
        };
        let selected = nodes.iter().filter(|node| selector.matches_node(node));
        selected.flat_map(|node| &node.addresses).copied().collect()
    }

    /// The elements that one address of a selected pod contributes.
    pub fn elements(&self, address: IpAddr, pod_ports: &[NamedPort]) -> Vec<Element> {
        match self {
            Self::Pods(_) => vec![Element::Address(address)],
            Self::Services { within, ports, .. } => {
                let is_within = within
                    .as_ref()
                    .is_none_or(|networks| network::contain(networks, address));
                if !is_within {
                    return Vec::new();
                }
                ports
                    .iter()
                    .filter_map(|port| {
                        let number = port.resolve(pod_ports)?;
                        Some(Element::Service((address, port.protocol, number)))
                    })
                    .collect()
            }
            Self::Networks(_) | Self::Nodes(_) | Self::LabeledNodes(_) => Vec::new(),
        }
    }

    /// The initial contents of the set for `family`, before pods and nodes are added. `None` if
    /// that set could never have any elements.
    pub fn fixed_elements(&self, family: IpFamily) -> Option<Elements> {
        match self {
            Self::Pods(_) | Self::Nodes(None) | Self::LabeledNodes(_) => {
                Some(Elements::Addresses(BTreeSet::new()))
            }
            Self::Services { .. } => Some(Elements::Services(BTreeSet::new())),
            Self::Nodes(Some(networks)) => {
                let has_family = networks
                    .iter()
                    .any(|network| IpFamily::of(network.ip()) == family);
                has_family.then(|| Elements::Addresses(BTreeSet::new()))
            }
            Self::Networks(networks) => {
                let of_family: BTreeSet<IpNetwork> = networks
                    .iter()
                    .copied()
                    .filter(|network| IpFamily::of(network.ip()) == family)
                    .collect();
                if of_family.is_empty() {
                    None
                } else {
                    Some(Elements::Networks(of_family))
                }
            }
        }
    }

    /// The prefix for set names, which identifies the kind of definition.
    pub fn prefix(&self) -> &'static str {
        match self {
            Self::Pods(_) => "s",
            Self::Networks(_) => "b",
            Self::Nodes(_) => "n",
            Self::LabeledNodes(_) => "l",
            Self::Services { .. } => "p",
        }
    }

    /// The hash used in set names. Reordering the inputs would change the names in the kernel.
    pub fn stable_hash(&self) -> u64 {
        let mut hash = StableHash::new(self.prefix());
        let add_networks = |hash: &mut StableHash, networks: &[IpNetwork]| {
            hash.add_number(networks.len() as u64);
            for network in networks {
                hash.add(&network.to_string());
            }
        };
        match self {
            Self::Pods(pods) => pods.add_to_hash(&mut hash),
            Self::LabeledNodes(selector) => selector.add_to_hash(&mut hash),
            Self::Networks(networks) => add_networks(&mut hash, networks),
            Self::Nodes(networks) => {
                add_networks(&mut hash, networks.as_deref().unwrap_or_default());
            }
            Self::Services {
                pods,
                within,
                ports,
            } => {
                pods.add_to_hash(&mut hash);
                add_networks(&mut hash, within.as_deref().unwrap_or_default());
                for port in ports {
                    hash.add(port.protocol.name());
                    hash.add(&port.name);
                }
            }
        }
        hash.finish()
    }
}

impl PodSelector {
    fn all() -> Self {
        Self {
            namespaces: NamespaceSelector::All,
            pods: Selector::default(),
        }
    }

    /// Whether pods with these labels are selected. `namespace_labels` is `None` while the
    /// namespace is unknown.
    pub fn matches(
        &self,
        namespace: &str,
        namespace_labels: Option<&Labels>,
        labels: &Labels,
    ) -> bool {
        self.namespaces.matches(namespace, namespace_labels) && self.pods.matches(labels)
    }

    fn add_to_hash(&self, hash: &mut StableHash) {
        match &self.namespaces {
            NamespaceSelector::All => hash.add("all"),
            NamespaceSelector::Named(name) => {
                hash.add("named");
                hash.add(name);
            }
            NamespaceSelector::Matching(selector) => {
                hash.add("matching");
                selector.add_to_hash(hash);
            }
        }
        self.pods.add_to_hash(hash);
    }
}

impl NamespaceSelector {
    /// Whether the namespace is selected. `labels` is `None` while the namespace is unknown.
    pub fn matches(&self, name: &str, labels: Option<&Labels>) -> bool {
        match self {
            Self::All => true,
            Self::Named(selected) => selected == name,
            Self::Matching(selector) => labels.is_some_and(|labels| selector.matches(labels)),
        }
    }
}
