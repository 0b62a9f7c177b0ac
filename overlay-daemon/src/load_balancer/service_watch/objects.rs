//! The fields of Services and EndpointSlices that decide which addresses are announced.

use k8s_client::{Kind, Resource};
use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Service {
    pub spec: ServiceSpec,
    pub status: ServiceStatus,
}

impl Resource for Service {
    const KIND: Kind = Kind::new("/api/v1/services");
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ServiceSpec {
    #[serde(rename = "externalIPs")]
    pub external_ips: Option<Vec<String>>,
    pub external_traffic_policy: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ServiceStatus {
    pub load_balancer: LoadBalancerStatus,
}

#[derive(Default, Deserialize)]
pub(super) struct LoadBalancerStatus {
    pub ingress: Option<Vec<LoadBalancerIngress>>,
}

#[derive(Deserialize)]
pub(super) struct LoadBalancerIngress {
    #[serde(default)]
    pub ip: String,
}

#[derive(Deserialize)]
pub(super) struct EndpointSlice {
    pub metadata: SliceMetadata,
    pub endpoints: Option<Vec<Endpoint>>,
}

impl Resource for EndpointSlice {
    const KIND: Kind = Kind::new("/apis/discovery.k8s.io/v1/endpointslices");
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SliceMetadata {
    pub namespace: String,
    pub labels: SliceLabels,
}

#[derive(Default, Deserialize)]
pub(super) struct SliceLabels {
    #[serde(rename = "kubernetes.io/service-name")]
    pub service_name: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Endpoint {
    pub conditions: EndpointConditions,
    pub node_name: Option<String>,
}

#[derive(Default, Deserialize)]
pub(super) struct EndpointConditions {
    pub ready: Option<bool>,
}
