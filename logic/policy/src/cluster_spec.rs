//! ClusterNetworkPolicy objects as the API server sends them (`policy.networking.k8s.io/v1alpha2`).
//!
//! As in `spec`, values that the API restricts are kept as plain strings and numbers. Unknown
//! fields are ignored, so a peer or protocol with only unknown fields is empty; see
//! [`ClusterRule::action`].

use serde::{Deserialize, Serialize};

use crate::spec::LabelSelector;

/// A ClusterNetworkPolicy. Serialized as the API object `{metadata: {name}, spec}`; other fields
/// are ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "ApiObject", into = "ApiObject")]
pub struct ClusterNetworkPolicy {
    pub name: String,
    pub spec: ClusterPolicySpec,
}

impl ClusterNetworkPolicy {
    pub fn has_domain_names(&self) -> bool {
        self.spec
            .egress
            .iter()
            .flatten()
            .flat_map(|rule| rule.to.iter().flatten())
            .any(|peer| peer.domain_names.is_some())
    }

    /// Whether a rule has a `nodes` peer.
    pub fn selects_nodes(&self) -> bool {
        let rules = self.spec.ingress.iter().chain(&self.spec.egress).flatten();
        let mut peers = rules.flat_map(|rule| rule.from.iter().chain(&rule.to).flatten());
        peers.any(|peer| peer.nodes.is_some())
    }
}

#[derive(Serialize, Deserialize)]
struct ApiObject {
    metadata: Metadata,
    #[serde(default)]
    spec: ClusterPolicySpec,
}

#[derive(Serialize, Deserialize)]
struct Metadata {
    name: String,
}

impl From<ApiObject> for ClusterNetworkPolicy {
    fn from(object: ApiObject) -> Self {
        Self {
            name: object.metadata.name,
            spec: object.spec,
        }
    }
}

impl From<ClusterNetworkPolicy> for ApiObject {
    fn from(policy: ClusterNetworkPolicy) -> Self {
        Self {
            metadata: Metadata { name: policy.name },
            spec: policy.spec,
        }
    }
}

/// `ClusterNetworkPolicySpec`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterPolicySpec {
    /// `Admin`: before all NetworkPolicies. `Baseline`: for the pods that no NetworkPolicy
    /// isolates.
    pub tier: String,
    /// Policies with lower values are evaluated first. The API leaves ties undefined; Heddle breaks
    /// them by name.
    pub priority: i64,
    /// The pods to which the policy applies.
    pub subject: PodPeer,
    /// Rules for connections to the pods. The first matching one decides.
    pub ingress: Option<Vec<ClusterRule>>,
    /// Rules for connections from the pods.
    pub egress: Option<Vec<ClusterRule>>,
}

/// `ClusterNetworkPolicyIngressRule` or `ClusterNetworkPolicyEgressRule`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterRule {
    /// `Accept` or `Deny` the connection, or `Pass` it to the next tier. If part of the rule is
    /// invalid, `Accept` matches nothing and the other actions deny everything.
    pub action: String,
    /// The sources in an ingress rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<Vec<ClusterPeer>>,
    /// The destinations in an egress rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<Vec<ClusterPeer>>,
    /// Protocols with their ports; all if absent or empty.
    pub protocols: Option<Vec<ClusterProtocol>>,
}

/// Selects pods in all namespaces. Exactly one field is present.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodPeer {
    /// All pods of the selected namespaces.
    pub namespaces: Option<LabelSelector>,
    /// The selected pods of the selected namespaces.
    pub pods: Option<NamespacedPods>,
}

/// `NamespacedPod`. Empty and absent selectors select everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NamespacedPods {
    pub namespace_selector: LabelSelector,
    pub pod_selector: LabelSelector,
}

/// `ClusterNetworkPolicyIngressPeer` or `ClusterNetworkPolicyEgressPeer`. Exactly one field is
/// present.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterPeer {
    #[serde(flatten)]
    pub pods: PodPeer,
    /// CIDRs.
    pub networks: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<LabelSelector>,
    /// Domain names and wildcards. They match the addresses that the pod has resolved them to.
    #[serde(rename = "domainNames", skip_serializing_if = "Option::is_none")]
    pub domain_names: Option<Vec<String>>,
}

/// `ClusterNetworkPolicyProtocol`. Exactly one field is present.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterProtocol {
    pub tcp: Option<ProtocolMatch>,
    pub udp: Option<ProtocolMatch>,
    pub sctp: Option<ProtocolMatch>,
    /// A named port on the destination pod, which also determines the protocol.
    pub destination_named_port: Option<String>,
}

/// `ClusterNetworkPolicyProtocolTCP` and its equivalents for the other protocols.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProtocolMatch {
    /// All ports if absent.
    pub destination_port: Option<DestinationPort>,
}

/// `Port`. Exactly one field is present.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DestinationPort {
    pub number: Option<i64>,
    pub range: Option<DestinationRange>,
}

/// `PortRange`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DestinationRange {
    pub start: i64,
    /// Inclusive.
    pub end: i64,
}
