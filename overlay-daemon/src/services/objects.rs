//! The watched kinds, and the fields of Nodes and ServiceCIDRs that Services depend on.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use k8s_client::{Kind, Resource};
use serde::Deserialize;
use services::api::{ApiService, ApiSlice};

/// The cluster autoscaler sets it before it deletes a Node.
const DELETION_TAINT: &str = "ToBeDeletedByClusterAutoscaler";

#[derive(Debug, Deserialize)]
pub(super) struct WatchedService(pub ApiService);

impl Resource for WatchedService {
    const KIND: Kind = Kind::new("/api/v1/services").paged_by(1000);
}

#[derive(Debug, Deserialize)]
pub(super) struct WatchedSlice(pub ApiSlice);

impl Resource for WatchedSlice {
    const KIND: Kind = Kind::new("/apis/discovery.k8s.io/v1/endpointslices").paged_by(500);
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct ApiNode {
    metadata: NodeMetadata,
    spec: NodeSpec,
    status: NodeStatus,
}

impl Resource for ApiNode {
    const KIND: Kind = Kind::new("/api/v1/nodes").paged_by(100);
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NodeMetadata {
    deletion_timestamp: Option<String>,
    labels: NodeLabels,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
struct NodeLabels {
    #[serde(rename = "topology.kubernetes.io/zone")]
    zone: Option<String>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct NodeSpec {
    #[serde(rename = "podCIDRs")]
    pod_cidrs: Vec<String>,
    taints: Vec<Taint>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Taint {
    key: String,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct NodeStatus {
    addresses: Vec<NodeAddress>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct NodeAddress {
    #[serde(rename = "type")]
    kind: String,
    address: String,
}

impl ApiNode {
    pub fn zone(&self) -> Option<String> {
        self.metadata.labels.zone.clone()
    }

    pub fn pod_cidrs(&self) -> Vec<IpNetwork> {
        networks(&self.spec.pod_cidrs).collect()
    }

    pub fn is_leaving(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
            || self
                .spec
                .taints
                .iter()
                .any(|taint| taint.key == DELETION_TAINT)
    }

    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.typed_addresses().map(|(_, address)| address)
    }

    /// The first address of each type and family.
    pub fn primary_addresses(&self) -> Vec<IpAddr> {
        let mut seen = BTreeSet::new();
        self.typed_addresses()
            .filter(|(kind, address)| seen.insert((*kind, address.is_ipv4())))
            .map(|(_, address)| address)
            .collect()
    }

    fn typed_addresses(&self) -> impl Iterator<Item = (&str, IpAddr)> {
        self.status
            .addresses
            .iter()
            .filter_map(|entry| Some((entry.kind.as_str(), entry.address.parse().ok()?)))
    }
}

/// Kubernetes has this kind since 1.33.
#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
pub(super) struct ApiServiceCidr {
    spec: ServiceCidrSpec,
}

impl Resource for ApiServiceCidr {
    const KIND: Kind = Kind::new("/apis/networking.k8s.io/v1/servicecidrs").optional();
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct ServiceCidrSpec {
    cidrs: Vec<String>,
}

impl ApiServiceCidr {
    pub fn ranges(&self) -> impl Iterator<Item = IpNetwork> {
        networks(&self.spec.cidrs)
    }
}

fn networks(texts: &[String]) -> impl Iterator<Item = IpNetwork> {
    texts.iter().filter_map(|text| text.parse().ok())
}
