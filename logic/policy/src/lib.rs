//! Compiles NetworkPolicies, ClusterNetworkPolicies, namespaces and pods into one node's rule set.
//!
//! This crate is pure: it accesses neither the API nor the kernel. The caller passes each changed
//! object to the [`Compiler`], and applies the resulting [`RuleSet`] [`Changes`] to the kernel.
//!
//! # Terms
//! - *tier*: policies are evaluated in the order `Admin`, NetworkPolicies, `Baseline`
//! - *entry*: the element for a local pod's address in [`RuleSet::ingress`] or [`RuleSet::egress`]
//! - *owner* of an address: the newest pod with that address
//! - *template*: the namespace, labels and named ports that a workload's replicas share
//! - *service*: a pod's named port, resolved to address, protocol and port number. Unrelated to
//!   Kubernetes Services.
//! - *shared* set: a set that holds the elements of several selectors
//! - *overlay addresses*: a node's own addresses in the pod network
//! - *unlisted* pods: pods on other nodes that haven't been passed to the compiler yet
//! - *unknown labels*: the placeholder labels of a pod that the API server hasn't reported
//!
//! # Algorithm
//! - A policy is validated once. Each selector in it becomes the definition of a set, independent
//!   of the current pods. Equal definitions have the same name and share a set.
//! - Once there are many sets, additional pod selectors go into a shared set, where each element is
//!   tagged with its selector's number.
//! - Local pods that are isolated by the same policies, and resolve named ports to the same
//!   numbers, form a class. Each class has a chain, and only sets that a chain uses exist.
//!   ClusterNetworkPolicies in the `Admin` tier get their own chain, which continues to the next
//!   tier's chain.
//! - When a pod changes, an index by label finds the selectors that may select it, so the cost
//!   depends on the sets that the pod belongs to. A policy affects only the classes that it
//!   isolates, a namespace only the sets that select it.
//! - While pods on other nodes are still missing ([`UnlistedPods`]), each rule that selects pods is
//!   preceded by a rule that returns [`Verdict::Pending`] for their address range. All other
//!   verdicts are the same as they would be with the complete list.
//!
//! # Layout
//! In reading order; each module uses only those listed after it.
//!
//! - [`isolation`]: translates the networks on plain hosts into objects for the compiler
//! - `compiler`: [`Compiler`], the entry point
//! - `chains`: classes of pods and their chains
//! - `sets`: sets in use and their members; `index` finds the sets for a pod
//! - `cluster`: namespaces, pods and the owners of addresses
//! - `output`: the rule set and what has changed in it; `changes`: [`Changes`]
//! - `unlisted`: [`UnlistedPods`]
//! - `policy`, `cluster_rule`, `rule`: validation of policies; `definition`: what a set contains
//! - `selector`, `network`: pod and address selectors; `selection`: Service selectors
//! - `cluster_spec`, `spec`: [`ClusterNetworkPolicy`] and [`NetworkPolicy`], as the API server
//!   sends them
//! - `decide`: evaluates a [`RuleSet`] for a connection
//! - `rules`, `domains`, `elements`, `names`: the rule set
//! - `problem`: [`PolicyProblem`], the result of a failed validation
//! - `ports`, `object`, `direction`: types that the others share
//!
//! [`description`] and `lookup` define what the daemon reports about its rules and about the DNS
//! answers that pods receive.

mod chains;
mod changes;
mod cluster;
mod cluster_rule;
mod cluster_spec;
mod compiler;
mod decide;
mod definition;
pub mod description;
mod direction;
mod domains;
mod elements;
mod index;
pub mod isolation;
mod lookup;
mod names;
mod network;
mod object;
mod output;
mod policy;
mod ports;
mod problem;
mod rule;
mod rules;
mod selection;
mod selector;
mod sets;
mod spec;
mod unlisted;

pub use changes::{Changes, ElementChanges, EntryChanges};
pub use cluster_spec::{
    ClusterNetworkPolicy, ClusterPeer, ClusterPolicySpec, ClusterProtocol, ClusterRule,
    DestinationPort, DestinationRange, NamespacedPods, PodPeer, ProtocolMatch,
};
pub use compiler::Compiler;
pub use decide::Decision;
pub use direction::Direction;
pub use domains::{Domains, domain_name};
pub use elements::{Elements, PodPort};
pub use lookup::{Lookup, Lookups};
pub use names::{ChainName, SetBase, SetName};
pub use object::{
    LabeledNode, LabeledNodes, Labels, NamedPort, Namespace, Node, Pod, Protocol, unknown_labels,
};
pub use ports::PortRange;
pub use problem::{PolicyName, PolicyProblem, Reason};
pub use rules::{Chain, ChainRule, Peer, Ports, RuleSet, Verdict};
pub use selection::{SelectedAddress, ServiceSelector};
pub use spec::{
    EgressRule, IngressRule, IpBlock, LabelRequirement, LabelSelector, NetworkPolicy, PolicyPeer,
    PolicyPort, PolicySpec, PortValue,
};
pub use unlisted::UnlistedPods;

#[cfg(test)]
mod tests;
