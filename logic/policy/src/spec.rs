//! NetworkPolicy objects as the API server sends them (`networking.k8s.io/v1`).
//!
//! Values that the API restricts are kept as plain strings and numbers, so that an invalid value
//! only affects one rule. See [`PolicyProblem`](crate::PolicyProblem).

use serde::{Deserialize, Serialize};

use crate::object::Labels;

/// A NetworkPolicy. Serialized as the API object `{metadata: {namespace, name}, spec}`; other
/// fields are ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "ApiObject", into = "ApiObject")]
pub struct NetworkPolicy {
    /// Namespace of the policy and of the pods that it selects.
    pub namespace: String,
    pub name: String,
    pub spec: PolicySpec,
}

#[derive(Serialize, Deserialize)]
struct ApiObject {
    metadata: Metadata,
    spec: Option<PolicySpec>,
}

#[derive(Serialize, Deserialize)]
struct Metadata {
    namespace: String,
    name: String,
}

impl From<ApiObject> for NetworkPolicy {
    fn from(object: ApiObject) -> Self {
        Self {
            namespace: object.metadata.namespace,
            name: object.metadata.name,
            spec: object.spec.unwrap_or_default(),
        }
    }
}

impl From<NetworkPolicy> for ApiObject {
    fn from(policy: NetworkPolicy) -> Self {
        Self {
            metadata: Metadata {
                namespace: policy.namespace,
                name: policy.name,
            },
            spec: Some(policy.spec),
        }
    }
}

/// `NetworkPolicySpec`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicySpec {
    /// The pods that the policy isolates; all pods of the namespace if absent or empty.
    pub pod_selector: Option<LabelSelector>,
    /// `Ingress`, `Egress` or both. If absent or empty, defaults to `Ingress`, plus `Egress` if
    /// there is an egress rule.
    pub policy_types: Option<Vec<String>>,
    /// Allowed connections to the pods.
    pub ingress: Option<Vec<IngressRule>>,
    /// Allowed connections from the pods.
    pub egress: Option<Vec<EgressRule>>,
}

/// `NetworkPolicyIngressRule`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressRule {
    /// Allowed sources; all if absent or empty.
    pub from: Option<Vec<PolicyPeer>>,
    /// Allowed ports; all if absent or empty.
    pub ports: Option<Vec<PolicyPort>>,
}

/// `NetworkPolicyEgressRule`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EgressRule {
    /// Allowed destinations; all if absent or empty.
    pub to: Option<Vec<PolicyPeer>>,
    /// Allowed ports; all if absent or empty.
    pub ports: Option<Vec<PolicyPort>>,
}

/// `NetworkPolicyPeer`: either an address block or pods. An empty selector selects everything. An
/// absent `namespaceSelector` means the policy's own namespace, and an absent `podSelector` means
/// all pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyPeer {
    pub pod_selector: Option<LabelSelector>,
    /// Selects the namespaces whose pods match.
    pub namespace_selector: Option<LabelSelector>,
    /// Selects addresses, including pod addresses.
    pub ip_block: Option<IpBlock>,
}

/// `IPBlock`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IpBlock {
    /// A CIDR; bits after the prefix are ignored.
    pub cidr: String,
    /// CIDRs within `cidr` that do not belong to the block.
    pub except: Option<Vec<String>>,
}

/// `NetworkPolicyPort`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyPort {
    /// `TCP`, `UDP` or `SCTP`; TCP if absent.
    pub protocol: Option<String>,
    /// All ports of the protocol if absent.
    pub port: Option<PortValue>,
    /// The last port of a range that starts with `port`.
    pub end_port: Option<i64>,
}

/// A port number, or the name that a pod gives to a port.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum PortValue {
    Number(i64),
    /// Name of a port of the destination pod.
    Name(String),
}

/// `LabelSelector`: all requirements must be met.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LabelSelector {
    pub match_labels: Option<Labels>,
    /// Set-based requirements.
    pub match_expressions: Option<Vec<LabelRequirement>>,
}

/// `LabelSelectorRequirement`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelRequirement {
    pub key: String,
    /// `In`, `NotIn`, `Exists` or `DoesNotExist`.
    pub operator: String,
    /// Values for `In` and `NotIn`.
    pub values: Option<Vec<String>>,
}
