//! The fields of a Node that Heddle uses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ::services::api::NodeAddress;
use k8s_client::{Kind, Resource};
use serde::{Deserialize, Deserializer, Serialize};

/// Annotation on a Node: its underlay addresses, separated by commas.
pub(super) const ENDPOINTS: &str = "heddle.dev/endpoints";
/// Annotation on a Node: the MAC address of its VTEP.
pub(super) const VTEP_MAC: &str = "heddle.dev/vtep-mac";
/// Annotation on a Node: settings that must be the same on all nodes, as `vni=1,vxlan-port=8472`.
pub(super) const CAPABILITIES: &str = "heddle.dev/capabilities";
/// Annotation on a Node: the public key with which it signs the addresses of its new pods.
pub(super) const PUBLIC_KEY: &str = "heddle.dev/public-key";
/// The annotation in which a node publishes its public WireGuard key, and whether it is trusting
/// (may use unencrypted paths).
pub(super) const WIREGUARD_KEYS: &str = "heddle.dev/wireguard-keys";
/// Condition of a Node that tells the scheduler whether the pod network works.
pub(super) const CONDITION: &str = "NetworkUnavailable";
/// The reason of that condition while Heddle connects the Node's pods.
pub(super) const UP: &str = "HeddleIsUp";
/// Label that excludes a Node from load balancers. Its value is ignored.
const EXCLUSION: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// Label of the Nodes that run an API server. Neither kubelet nor the daemon can set it.
pub(super) const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// Label on a Node. With `public_address`, Nodes in the same region use each other's InternalIPs.
pub(super) const REGION: &str = "topology.kubernetes.io/region";
/// Appears in the `Ready` condition's message during a graceful node shutdown. We can't match on
/// the reason, because `KubeletNotReady` has other causes too.
const SHUTTING_DOWN: &str = "node is shutting down";

/// The Node fields that we use: a few hundred bytes out of 16 KB or more.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct KubeNode {
    pub metadata: NodeMetadata,
    #[serde(default)]
    pub spec: Spec,
    #[serde(default)]
    pub status: NodeObjectStatus,
}

impl Resource for KubeNode {
    const KIND: Kind = Kind::new("/api/v1/nodes").paged_by(100);
}

/// Reasons why a Node should get no new traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeAvailability {
    pub is_cordoned: bool,
    /// Whether the Node is excluded from external load balancers.
    pub is_excluded: bool,
    pub is_shutting_down: bool,
}

impl KubeNode {
    /// The IP addresses in the status, with their types. Entries that do not parse are left out.
    pub fn addresses(&self) -> impl Iterator<Item = (&str, IpAddr)> {
        let entries = self.status.addresses.iter();
        entries.filter_map(|entry| Some((entry.kind.as_str(), entry.ip()?)))
    }

    pub fn availability(&self) -> NodeAvailability {
        let mut conditions = self.status.conditions.iter();
        NodeAvailability {
            is_cordoned: self.spec.unschedulable,
            is_excluded: self.metadata.labels.contains_key(EXCLUSION),
            is_shutting_down: conditions.any(|condition| {
                condition.kind == "Ready" && condition.message.contains(SHUTTING_DOWN)
            }),
        }
    }
}

/// Used fields of `ObjectMeta`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct NodeMetadata {
    pub name: String,
    /// Not serialized, or every status update would be written to the journal.
    #[serde(skip_serializing)]
    pub resource_version: String,
    pub deletion_timestamp: Option<String>,
    #[serde(deserialize_with = "own_annotations")]
    pub annotations: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
}

/// Used fields of `NodeSpec`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Spec {
    #[serde(rename = "podCIDR")]
    pub pod_cidr: String,
    #[serde(rename = "podCIDRs")]
    pub pod_cidrs: Vec<String>,
    /// Whether the Node is cordoned.
    pub unschedulable: bool,
    pub taints: Vec<Taint>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Taint {
    pub key: String,
}

/// Used fields of `NodeStatus`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeObjectStatus {
    pub addresses: Vec<NodeAddress>,
    pub conditions: Vec<StatusCondition>,
    /// Only used for Nodes from the API server, so the journal omits it.
    #[serde(rename = "nodeInfo", skip_serializing)]
    pub system: SystemInfo,
}

/// Used fields of `NodeSystemInfo`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SystemInfo {
    /// For example `containerd://2.1.4`.
    pub container_runtime_version: String,
}

/// Used fields of `NodeCondition`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StatusCondition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: String,
    /// Only used for Nodes from the API server, so the journal omits it.
    #[serde(default, skip_serializing)]
    pub reason: String,
    #[serde(default)]
    pub message: String,
}

/// Deserializes the annotations, and keeps only Heddle's.
fn own_annotations<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let own = [
        ENDPOINTS,
        VTEP_MAC,
        CAPABILITIES,
        PUBLIC_KEY,
        WIREGUARD_KEYS,
    ];
    let mut annotations = BTreeMap::<String, String>::deserialize(deserializer)?;
    annotations.retain(|key, _| own.contains(&key.as_str()));
    Ok(annotations)
}
