//! What the allocator knows of a Service and of a Node, read from the API's objects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use inet::IpFamily;
use ipnetwork::IpNetwork;
use k8s_client::{Kind, Resource};
use serde::Deserialize;

use super::problem::AllocationProblem;

/// The finalizer of Kubernetes' own controller for load balancers.
pub const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
/// The annotation with the addresses that Heddle has assigned. It distinguishes them, and the finalizer, from those of other controllers.
pub const RECORD: &str = "heddle.dev/load-balancer-addresses";
/// The prefixes of MetalLB's annotations, in the order of their precedence.
const METALLB_PREFIXES: [&str; 2] = ["metallb.io", "metallb.universe.tf"];
/// Of a value in a message, in characters.
const MAX_QUOTED_LENGTH: usize = 100;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Service {
    pub uid: String,
    pub version: String,
    /// In RFC 3339 and UTC, so that older ones sort first.
    pub created: String,
    pub class: Option<String>,
    /// `None` if it is no LoadBalancer, or is being deleted.
    pub request: Option<Request>,
    /// The addresses in the status.
    pub assigned: Vec<IpAddr>,
    /// Whether the status has an entry without an address.
    pub has_hostname: bool,
    /// The addresses in [`RECORD`].
    pub recorded: Option<Vec<IpAddr>>,
    /// The addresses of writes that were sent for this version. They may have taken effect, or may still do so.
    pub promised: Vec<IpAddr>,
    /// Whether its terms of sharing have changed since its addresses were last found valid. It then yields to the others, whatever its age.
    pub has_new_terms: bool,
    pub has_finalizer: bool,
    pub external_ips: Vec<IpAddr>,
}

impl Service {
    pub fn sharing(&self) -> Option<&Sharing> {
        self.request.as_ref()?.sharing.as_ref()
    }
}

/// Which addresses a Service accepts.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    pub families: Vec<IpFamily>,
    /// `ipFamilyPolicy: PreferDualStack`.
    pub accepts_one_family: bool,
    pub pool: Option<String>,
    /// At most one of each of the `families`.
    pub addresses: Result<Vec<IpAddr>, AllocationProblem>,
    pub sharing: Option<Sharing>,
}

impl Request {
    /// The requested address of a family.
    pub fn address(&self, family: IpFamily) -> Option<IpAddr> {
        let mut addresses = self.addresses.iter().flatten().copied();
        addresses.find(|address| IpFamily::of(*address) == family)
    }
}

/// The terms on which a Service shares its address.
#[derive(Clone, Debug, PartialEq)]
pub struct Sharing {
    pub key: String,
    pub ports: BTreeSet<Port>,
    /// The selector, with `externalTrafficPolicy: Local`: only a node with one of those pods can hold the address.
    pub local_selector: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Port {
    pub port: u16,
    #[serde(default)]
    pub protocol: String,
}

/// `v1.Service`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ApiService {
    metadata: Metadata,
    spec: ServiceSpec,
    status: ServiceStatus,
}

impl Resource for ApiService {
    const KIND: Kind = Kind::new("/api/v1/services");
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    uid: String,
    resource_version: String,
    creation_timestamp: Option<String>,
    deletion_timestamp: Option<String>,
    annotations: BTreeMap<String, String>,
    finalizers: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceSpec {
    r#type: String,
    load_balancer_class: Option<String>,
    #[serde(rename = "loadBalancerIP")]
    load_balancer_ip: String,
    #[serde(rename = "externalIPs")]
    external_ips: Vec<String>,
    ip_families: Vec<IpFamily>,
    ip_family_policy: String,
    external_traffic_policy: String,
    selector: BTreeMap<String, String>,
    ports: Vec<Port>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceStatus {
    load_balancer: LoadBalancerStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct LoadBalancerStatus {
    ingress: Vec<Ingress>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Ingress {
    ip: String,
}

impl ApiService {
    /// `None` if it has nothing to do with external addresses.
    pub fn into_model(self) -> Option<Service> {
        let Self {
            metadata,
            spec,
            status,
        } = self;
        let ingress = status.load_balancer.ingress;
        let assigned = addresses(ingress.iter().map(|entry| entry.ip.as_str()));
        let recorded = metadata
            .annotations
            .get(RECORD)
            .map(|text| addresses(text.split(',').take(2)));
        let is_wanted = spec.r#type == "LoadBalancer" && metadata.deletion_timestamp.is_none();
        if !is_wanted && ingress.is_empty() && recorded.is_none() && spec.external_ips.is_empty() {
            return None;
        }
        Some(Service {
            request: is_wanted.then(|| spec.request(&metadata)),
            uid: metadata.uid,
            version: metadata.resource_version,
            created: metadata.creation_timestamp.unwrap_or_default(),
            class: spec.load_balancer_class,
            has_hostname: assigned.len() < ingress.len(),
            assigned,
            recorded,
            promised: Vec::new(),
            has_new_terms: false,
            has_finalizer: metadata.finalizers.iter().any(|name| name == FINALIZER),
            external_ips: addresses(spec.external_ips.iter().map(String::as_str)),
        })
    }
}

impl Metadata {
    fn metallb_annotation(&self, name: &str) -> Option<&str> {
        METALLB_PREFIXES
            .iter()
            .find_map(|prefix| self.annotations.get(&format!("{prefix}/{name}")))
            .map(|value| value.trim())
            .filter(|value| !value.is_empty())
    }
}

impl ServiceSpec {
    fn request(&self, metadata: &Metadata) -> Request {
        let sharing = |key: &str| Sharing {
            key: key.to_owned(),
            ports: self.ports.iter().cloned().collect(),
            local_selector: (self.external_traffic_policy == "Local")
                .then(|| self.selector.clone()),
        };
        Request {
            families: self.ip_families.clone(),
            accepts_one_family: self.ip_family_policy == "PreferDualStack",
            pool: metadata.metallb_annotation("address-pool").map(shortened),
            addresses: self.requested_addresses(metadata.metallb_annotation("loadBalancerIPs")),
            sharing: metadata.metallb_annotation("allow-shared-ip").map(sharing),
        }
    }

    fn requested_addresses(
        &self,
        annotation: Option<&str>,
    ) -> Result<Vec<IpAddr>, AllocationProblem> {
        let field = Some(self.load_balancer_ip.as_str()).filter(|text| !text.is_empty());
        let mut requested: Vec<IpAddr> = Vec::new();
        for text in annotation
            .into_iter()
            .flat_map(|list| list.split(','))
            .chain(field)
        {
            let address = text
                .trim()
                .parse()
                .map_err(|_| AllocationProblem::NotAnAddress(shortened(text)))?;
            let family = IpFamily::of(address);
            if !self.ip_families.contains(&family) {
                return Err(AllocationProblem::WrongFamily(address));
            }
            match requested
                .iter()
                .find(|other| IpFamily::of(**other) == family)
            {
                Some(other) if *other == address => {}
                Some(other) => return Err(AllocationProblem::TwoOfOneFamily(*other, address)),
                None => requested.push(address),
            }
        }
        Ok(requested)
    }
}

/// `v1.Node`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ApiNode {
    spec: NodeSpec,
    status: NodeStatus,
}

impl Resource for ApiNode {
    const KIND: Kind = Kind::new("/api/v1/nodes");
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NodeSpec {
    #[serde(rename = "podCIDRs")]
    pod_cidrs: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    addresses: Vec<NodeAddress>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NodeAddress {
    address: String,
}

impl ApiNode {
    /// Its addresses and those of its pods.
    pub fn networks(&self) -> Vec<IpNetwork> {
        let addresses = self.status.addresses.iter().map(|entry| &entry.address);
        addresses
            .chain(&self.spec.pod_cidrs)
            .filter_map(|text| text.parse().ok())
            .collect()
    }
}

fn addresses<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<IpAddr> {
    texts.filter_map(|text| text.parse().ok()).collect()
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_QUOTED_LENGTH).collect()
}
