//! The Service fields that this crate uses.

use std::net::IpAddr;

use feature_types::kinds::{Kind, Resource};
use policy::{Labels, ServiceSelector};
use serde::{Deserialize, Deserializer, Serialize};

use crate::constants::MAX_EXCLUDE_LENGTH;
use crate::exclusions::Exclusions;
use crate::problem::{EgressProblem, ExclusionError, excerpt};

/// `v1.Service`. The daemon stores the serialized form.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ApiService {
    metadata: Metadata,
    spec: Spec,
    status: Status,
}

impl Resource for ApiService {
    const KIND: Kind = Kind::new("/api/v1/services");
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    namespace: String,
    name: String,
    uid: String,
    creation_timestamp: Option<String>,
    annotations: Option<Annotations>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Annotations {
    #[serde(rename = "heddle.dev/egress")]
    egress: Option<String>,
    #[serde(
        rename = "heddle.dev/egress-exclude",
        default,
        deserialize_with = "truncated",
        skip_serializing_if = "Option::is_none"
    )]
    exclude: Option<String>,
}

/// Keeps an oversized list out of every node's journal. What remains is still too long to be valid.
fn truncated<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let list = Option::<String>::deserialize(deserializer)?;
    Ok(list.map(|list| list.chars().take(MAX_EXCLUDE_LENGTH + 1).collect()))
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Spec {
    #[serde(rename = "type")]
    kind: String,
    selector: Option<Labels>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    load_balancer: LoadBalancerStatus,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct LoadBalancerStatus {
    ingress: Option<Vec<Ingress>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Ingress {
    ip: String,
}

/// A Service with the annotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    /// `NAMESPACE/NAME`.
    pub key: String,
    /// `metadata.uid`, to which the Service's Events refer.
    pub uid: String,
    /// `creationTimestamp`, which sorts chronologically as text.
    pub created: String,
    pub is_load_balancer: bool,
    /// The addresses in the status. Only the controller can set them, whereas everyone who may
    /// create a Service can choose its `externalIPs`.
    pub addresses: Vec<IpAddr>,
    /// The Service's pods, or why the annotation applies to none.
    pub selector: Result<ServiceSelector, EgressProblem>,
    pub exclusions: Result<Exclusions, ExclusionError>,
}

impl ApiService {
    /// `None` if the annotation is missing or `"false"`.
    pub fn into_model(self) -> Option<Service> {
        let Self {
            metadata,
            spec,
            status,
        } = self;
        let annotations = metadata.annotations?;
        let value = annotations.egress?;
        let labels = spec.selector.unwrap_or_default();
        let selector = match value.as_str() {
            "false" => return None,
            "true" if labels.is_empty() => Err(EgressProblem::NoSelector),
            "true" => Ok(ServiceSelector {
                namespace: metadata.namespace.clone(),
                labels,
            }),
            _ => Err(EgressProblem::InvalidValue(excerpt(&value))),
        };
        let is_load_balancer = spec.kind == "LoadBalancer";
        // The status may be left over from when the Service was a LoadBalancer.
        let ingress = status.load_balancer.ingress.filter(|_| is_load_balancer);
        Some(Service {
            key: format!("{}/{}", metadata.namespace, metadata.name),
            uid: metadata.uid,
            created: metadata.creation_timestamp.unwrap_or_default(),
            is_load_balancer,
            // An entry can have a hostname instead.
            addresses: ingress
                .into_iter()
                .flatten()
                .filter_map(|ingress| ingress.ip.parse().ok())
                .collect(),
            selector,
            exclusions: Exclusions::parse(&annotations.exclude.unwrap_or_default()),
        })
    }
}
