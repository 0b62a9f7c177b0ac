//! What a set contains, independent of the current pods.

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

/// Policies with equal definitions share a set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Definition {
    /// Addresses of pods.
    Pods(PodSelector),
    /// Disjoint, sorted CIDRs.
    Networks(Networks),
    /// Overlay addresses of the nodes that have an address in one of the networks, if there are any.
    Nodes(Option<Networks>),
    /// All addresses of the selected nodes.
    LabeledNodes(Selector),
    /// Named ports of the selected pods whose address is in one of the networks, if there are any.
    Services {
        pods: PodSelector,
        within: Option<Networks>,
        ports: Vec<PortName>,
    },
}

/// Several definitions share them, because there may be thousands.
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
    /// The named ports of a peer; `None` if it cannot have any.
    pub fn services(peer: Option<&Self>, ports: Vec<PortName>) -> Option<Self> {
        let (pods, within) = match peer {
            Some(Self::Pods(pods) | Self::Services { pods, .. }) => (pods.clone(), None),
            Some(Self::Networks(networks)) => (PodSelector::all(), Some(networks.clone())),
            Some(Self::Nodes(_) | Self::LabeledNodes(_)) => return None,
            None => (PodSelector::all(), None),
        };
        Some(Self::Services {
            pods,
            within,
            ports,
        })
    }

    /// The pods on which the content depends.
    pub fn pods(&self) -> Option<&PodSelector> {
        match self {
            Self::Pods(pods) | Self::Services { pods, .. } => Some(pods),
            Self::Networks(_) | Self::Nodes(_) | Self::LabeledNodes(_) => None,
        }
    }

    /// Whether the content includes the overlay addresses of a node with these other addresses.
    pub fn contains_node(&self, addresses: &[IpAddr]) -> bool {
        match self {
            Self::Nodes(None) => true,
            Self::Nodes(Some(networks)) => addresses
                .iter()
                .any(|address| network::contain(networks, *address)),
            _ => false,
        }
    }

    /// The addresses that these nodes add by their labels.
    pub fn labeled_addresses(&self, nodes: &[Arc<LabeledNode>]) -> BTreeSet<IpAddr> {
        let Self::LabeledNodes(selector) = self else {
            return BTreeSet::new();
        };
        let selected = nodes.iter().filter(|node| selector.matches_node(node));
        selected.flat_map(|node| &node.addresses).copied().collect()
    }

    /// The elements that an address of a selected pod adds.
    pub fn elements(&self, address: IpAddr, pod_ports: &[NamedPort]) -> Vec<Element> {
        match self {
            Self::Pods(_) => vec![Element::Address(address)],
            Self::Services { within, ports, .. } => {
                let is_within = within
                    .as_ref()
                    .is_none_or(|networks| network::contain(networks, address));
                let ports = ports.iter().filter(|_| is_within);
                ports
                    .filter_map(|port| {
                        let number = port.resolve(pod_ports)?;
                        Some(Element::Service((address, port.protocol, number)))
                    })
                    .collect()
            }
            Self::Networks(_) | Self::Nodes(_) | Self::LabeledNodes(_) => Vec::new(),
        }
    }

    /// The content without pods and nodes. `None` if the family can never have an element.
    pub fn fixed_elements(&self, family: IpFamily) -> Option<Elements> {
        match self {
            Self::Pods(_) | Self::Nodes(None) | Self::LabeledNodes(_) => {
                Some(Elements::Addresses(BTreeSet::new()))
            }
            Self::Services { .. } => Some(Elements::Services(BTreeSet::new())),
            Self::Nodes(Some(networks)) => {
                let mut families = networks.iter().map(|network| IpFamily::of(network.ip()));
                let is_used = families.any(|used| used == family);
                is_used.then(|| Elements::Addresses(BTreeSet::new()))
            }
            Self::Networks(networks) => {
                let networks = networks.iter().copied();
                let networks = networks.filter(|network| IpFamily::of(network.ip()) == family);
                let elements = Elements::Networks(networks.collect());
                (!elements.is_empty()).then_some(elements)
            }
        }
    }

    /// The first part of the names.
    pub fn prefix(&self) -> &'static str {
        match self {
            Self::Pods(_) => "s",
            Self::Networks(_) => "b",
            Self::Nodes(_) => "n",
            Self::LabeledNodes(_) => "l",
            Self::Services { .. } => "p",
        }
    }

    pub fn stable_hash(&self) -> u64 {
        let mut hash = StableHash::new(self.prefix());
        let add_networks = |hash: &mut StableHash, networks: &[IpNetwork]| {
            hash.add_number(networks.len() as u64);
            let names = networks.iter().map(IpNetwork::to_string);
            names.for_each(|name| hash.add(&name));
        };
        match self {
            Self::Pods(pods) => pods.hash(&mut hash),
            Self::LabeledNodes(selector) => selector.hash(&mut hash),
            Self::Networks(networks) => add_networks(&mut hash, networks),
            Self::Nodes(networks) => {
                add_networks(&mut hash, networks.as_deref().unwrap_or_default());
            }
            Self::Services {
                pods,
                within,
                ports,
            } => {
                pods.hash(&mut hash);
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

    /// Whether pods with these labels are selected. The labels of their namespace are `None` while it is unknown.
    pub fn matches(
        &self,
        namespace: &str,
        namespace_labels: Option<&Labels>,
        labels: &Labels,
    ) -> bool {
        self.namespaces.matches(namespace, namespace_labels) && self.pods.matches(labels)
    }

    fn hash(&self, hash: &mut StableHash) {
        match &self.namespaces {
            NamespaceSelector::All => hash.add("all"),
            NamespaceSelector::Named(name) => {
                hash.add("named");
                hash.add(name);
            }
            NamespaceSelector::Matching(selector) => {
                hash.add("matching");
                selector.hash(hash);
            }
        }
        self.pods.hash(hash);
    }
}

impl NamespaceSelector {
    pub fn matches(&self, name: &str, labels: Option<&Labels>) -> bool {
        match self {
            Self::All => true,
            Self::Named(selected) => selected == name,
            Self::Matching(selector) => labels.is_some_and(|labels| selector.matches(labels)),
        }
    }
}
