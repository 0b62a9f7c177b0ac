//! The objects of a cluster, with one compiler for each node.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::mirror::Mirror;
use crate::{
    ClusterNetworkPolicy, Compiler, LabeledNode, LabeledNodes, Labels, Namespace, NetworkPolicy,
    Node, Pod, Protocol,
};

pub const NODES: usize = 2;

#[derive(Default)]
pub struct World {
    pub objects: Objects,
    pub nodes: [Compiler; NODES],
    /// What the kernel of each node contains.
    pub mirrors: [Mirror; NODES],
}

#[derive(Clone, Default)]
pub struct Objects {
    pub namespaces: BTreeMap<String, Labels>,
    /// By namespace and name.
    pub policies: BTreeMap<(String, String), NetworkPolicy>,
    /// By name.
    pub cluster_policies: BTreeMap<String, ClusterNetworkPolicy>,
    /// By UID.
    pub pods: BTreeMap<String, PodOnNode>,
    pub nodes: Vec<Node>,
    pub labeled_nodes: Vec<NodeObject>,
}

#[derive(Clone, Debug)]
pub struct PodOnNode {
    pub node: usize,
    pub pod: Pod,
}

#[derive(Clone, Debug)]
pub struct NodeObject {
    pub labels: Labels,
    pub addresses: Vec<IpAddr>,
}

fn labeled(nodes: &[NodeObject]) -> LabeledNodes {
    let nodes = nodes.iter().map(|node| {
        let labels = node.labels.iter();
        LabeledNode {
            labels: labels
                .map(|(key, value)| format!("{key}={value}").into())
                .collect(),
            addresses: node.addresses.clone().into(),
        }
    });
    nodes.map(Into::into).collect()
}

#[derive(Clone, Debug)]
pub enum Change {
    SetNamespace(Namespace),
    RemoveNamespace(String),
    SetPolicy(NetworkPolicy),
    RemovePolicy(String, String),
    SetClusterPolicy(ClusterNetworkPolicy),
    RemoveClusterPolicy(String),
    SetPod(PodOnNode),
    RemovePod(String),
    SetNodes(Vec<Node>),
    SetLabeledNodes(Vec<NodeObject>),
}

impl World {
    /// The same objects in new compilers.
    pub fn restarted(objects: &Objects) -> Self {
        let mut world = Self::default();
        let namespaces = objects.namespaces.iter().map(|(name, labels)| Namespace {
            name: name.clone(),
            labels: labels.clone(),
        });
        let policies = objects.policies.values().cloned();
        let cluster_policies = objects.cluster_policies.values().cloned();
        let pods = objects.pods.values().cloned();
        let changes = namespaces.map(Change::SetNamespace);
        let changes = changes.chain(policies.map(Change::SetPolicy));
        let changes = changes.chain(cluster_policies.map(Change::SetClusterPolicy));
        let changes = changes.chain(pods.map(Change::SetPod));
        let changes = changes.chain([
            Change::SetNodes(objects.nodes.clone()),
            Change::SetLabeledNodes(objects.labeled_nodes.clone()),
        ]);
        changes.for_each(|change| world.change(change));
        world.update();
        world
    }

    /// Changes an object and the rules of all nodes.
    pub fn apply(&mut self, change: Change) {
        self.change(change);
        self.update();
    }

    /// Applies the changes of the rules.
    pub fn update(&mut self) {
        for (mirror, node) in self.mirrors.iter_mut().zip(&mut self.nodes) {
            mirror.update(node);
        }
    }

    /// Changes an object only.
    pub fn change(&mut self, change: Change) {
        for (node, compiler) in self.nodes.iter_mut().enumerate() {
            match change.clone() {
                Change::SetNamespace(namespace) => compiler.set_namespace(namespace),
                Change::RemoveNamespace(name) => compiler.remove_namespace(&name),
                Change::SetPolicy(policy) => compiler.set_policy(&policy),
                Change::RemovePolicy(namespace, name) => compiler.remove_policy(&namespace, &name),
                Change::SetClusterPolicy(policy) => compiler.set_cluster_policy(&policy),
                Change::RemoveClusterPolicy(name) => compiler.remove_cluster_policy(&name),
                Change::SetPod(pod) => compiler.set_pod(Pod {
                    is_local: pod.node == node,
                    ..pod.pod
                }),
                Change::RemovePod(uid) => compiler.remove_pod(&uid),
                Change::SetNodes(nodes) => compiler.set_nodes(&nodes),
                Change::SetLabeledNodes(nodes) => compiler.set_labeled_nodes(labeled(&nodes)),
            }
        }
        let Objects {
            namespaces,
            policies,
            cluster_policies,
            pods,
            nodes,
            labeled_nodes,
        } = &mut self.objects;
        match change {
            Change::SetNamespace(Namespace { name, labels }) => {
                namespaces.insert(name, labels);
            }
            Change::RemoveNamespace(name) => _ = namespaces.remove(&name),
            Change::SetPolicy(policy) => {
                policies.insert((policy.namespace.clone(), policy.name.clone()), policy);
            }
            Change::RemovePolicy(namespace, name) => _ = policies.remove(&(namespace, name)),
            Change::SetClusterPolicy(policy) => {
                cluster_policies.insert(policy.name.clone(), policy);
            }
            Change::RemoveClusterPolicy(name) => _ = cluster_policies.remove(&name),
            Change::SetPod(pod) => _ = pods.insert(pod.pod.uid.to_string(), pod),
            Change::RemovePod(uid) => _ = pods.remove(&uid),
            Change::SetNodes(new) => *nodes = new,
            Change::SetLabeledNodes(new) => *labeled_nodes = new,
        }
    }

    /// Whether the rules of all nodes allow a connection.
    pub fn allows(
        &self,
        source: IpAddr,
        destination: IpAddr,
        protocol: Option<Protocol>,
        port: Option<u16>,
    ) -> bool {
        self.mirrors.iter().all(|mirror| {
            let rules = mirror.rules();
            rules
                .decide(source, destination, protocol, port)
                .is_allowed()
        })
    }
}
