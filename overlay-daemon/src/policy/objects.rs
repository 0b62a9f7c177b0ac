//! The fields of pods, namespaces and policies that the compiler needs, as the API server sends
//! them.

use std::sync::Arc;

use flows::Workload;
use jiff::Timestamp;
use k8s_client::{Identity, Key, Kind, Resource};
use policy::{
    ClusterNetworkPolicy, ClusterPolicySpec, Labels, NamedPort, Namespace, NetworkPolicy, Pod,
    PolicySpec, Protocol,
};
use serde::{Deserialize, Serialize};

use super::store::{WatchedKind, WatchedObject};

/// An API kind that the policy thread watches.
pub(super) trait Watched: Resource {
    const SOURCE: WatchedKind;

    /// Reduces the object to what the compiler and the flows need. `node` is the name of this node.
    fn convert(self, key: &Key, node: &str) -> WatchedObject;
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Metadata {
    name: String,
    namespace: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    labels: Option<Labels>,
    #[serde(skip_serializing_if = "Option::is_none")]
    annotations: Option<Annotations>,
    #[serde(skip_serializing_if = "Option::is_none")]
    creation_timestamp: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deletion_timestamp: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    owner_references: Option<Vec<OwnerReference>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct OwnerReference {
    kind: String,
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    controller: Option<bool>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Annotations {
    /// On the mirror of a static pod: the UID that kubelet passes to the runtime.
    #[serde(rename = "kubernetes.io/config.mirror")]
    #[serde(skip_serializing_if = "Option::is_none")]
    static_pod_uid: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ApiNamespace {
    metadata: Metadata,
}

impl Resource for ApiNamespace {
    const KIND: Kind = Kind::new("/api/v1/namespaces");
}

impl Watched for ApiNamespace {
    const SOURCE: WatchedKind = WatchedKind::Namespaces;

    fn convert(self, _: &Key, _: &str) -> WatchedObject {
        WatchedObject::Namespace(Arc::new(Namespace {
            name: self.metadata.name,
            labels: self.metadata.labels.unwrap_or_default(),
        }))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ApiPolicy {
    metadata: Metadata,
    #[serde(default)]
    spec: PolicySpec,
}

impl Resource for ApiPolicy {
    const KIND: Kind = Kind::new("/apis/networking.k8s.io/v1/networkpolicies");
}

impl Watched for ApiPolicy {
    const SOURCE: WatchedKind = WatchedKind::Policies;

    fn convert(self, _: &Key, _: &str) -> WatchedObject {
        WatchedObject::Policy(Arc::new(NetworkPolicy {
            namespace: self.metadata.namespace,
            name: self.metadata.name,
            spec: self.spec,
        }))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ApiClusterPolicy {
    metadata: Metadata,
    #[serde(default)]
    spec: ClusterPolicySpec,
}

impl Resource for ApiClusterPolicy {
    const KIND: Kind = Kind::new("/apis/policy.networking.k8s.io/v1alpha2/clusternetworkpolicies")
        .defined_by("clusternetworkpolicies.policy.networking.k8s.io");
}

impl Watched for ApiClusterPolicy {
    const SOURCE: WatchedKind = WatchedKind::ClusterPolicies;

    fn convert(self, _: &Key, _: &str) -> WatchedObject {
        WatchedObject::ClusterPolicy(Arc::new(ClusterNetworkPolicy {
            name: self.metadata.name,
            spec: self.spec,
        }))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ApiPod {
    metadata: Metadata,
    #[serde(default)]
    spec: PodSpec,
    #[serde(default)]
    status: PodStatus,
}

impl Resource for ApiPod {
    const KIND: Kind = Kind::new("/api/v1/pods").identified_by(Identity::Uid);
}

impl Watched for ApiPod {
    const SOURCE: WatchedKind = WatchedKind::Pods;

    fn convert(self, key: &Key, node: &str) -> WatchedObject {
        let Self {
            metadata,
            spec,
            status,
        } = self;

        let pod = Pod {
            // The watch key is the pod's UID, but the runtime and the plugin know a static pod by a
            // different UID.
            uid: metadata
                .annotations
                .and_then(|annotations| annotations.static_pod_uid)
                .map_or_else(|| key.clone(), Arc::from),
            namespace: metadata.namespace.into(),
            name: metadata.name.into(),
            labels: Arc::new(metadata.labels.unwrap_or_default()),
            // The API server validates the addresses.
            addresses: status
                .pod_ips
                .iter()
                .filter_map(|address| address.ip.parse().ok())
                .collect(),
            is_host_network: spec.host_network,
            is_local: spec.node_name == node,
            has_ended: ["Succeeded", "Failed"].contains(&status.phase.as_str()),
            created: metadata
                .creation_timestamp
                .map_or(0, |time| time.as_second().try_into().unwrap_or(0)),
            ports: named_ports(spec.containers, spec.init_containers).collect(),
        };
        let is_remote = !pod.is_local && !spec.node_name.is_empty();
        let has_sandbox = !pod.is_host_network && !pod.has_ended;
        let mut owners = metadata.owner_references.into_iter().flatten();
        let workload = owners
            .find(|owner| owner.controller == Some(true))
            .map(|owner| Workload::of_owner(&owner.kind, &owner.name, &pod.labels));
        WatchedObject::Pod {
            workload: workload.map(Arc::new),
            is_terminating: metadata.deletion_timestamp.is_some(),
            pod: Arc::new(pod),
            // Only the node that runs a remote pod's sandbox may notify us of its addresses.
            peer: (is_remote && has_sandbox).then(|| spec.node_name.into()),
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    node_name: String,
    host_network: bool,
    containers: Vec<Container>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    init_containers: Vec<Container>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Container {
    ports: Vec<ContainerPort>,
    #[serde(skip_serializing_if = "String::is_empty")]
    restart_policy: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ContainerPort {
    name: String,
    protocol: String,
    container_port: u16,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodStatus {
    phase: String,
    #[serde(rename = "podIPs")]
    pod_ips: Vec<PodIp>,
}

#[derive(Debug, Serialize, Deserialize)]
struct PodIp {
    ip: String,
}

/// The named ports of the containers and the sidecars. Sidecars are init containers that run as
/// long as the pod.
fn named_ports(
    containers: Vec<Container>,
    init_containers: Vec<Container>,
) -> impl Iterator<Item = NamedPort> {
    let sidecars = init_containers
        .into_iter()
        .filter(|container| container.restart_policy == "Always");
    containers
        .into_iter()
        .chain(sidecars)
        .flat_map(|container| container.ports)
        .filter_map(named_port)
}

/// `None` for a port without a name, or with an unknown protocol.
fn named_port(port: ContainerPort) -> Option<NamedPort> {
    let protocol = match port.protocol.as_str() {
        "" => Protocol::Tcp,
        name => Protocol::from_name(name)?,
    };
    (!port.name.is_empty()).then_some(NamedPort {
        name: port.name,
        protocol,
        number: port.container_port,
    })
}
