//! The allocator's view of Services and Nodes, extracted from the API objects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::IpFamily;
use ipnetwork::IpNetwork;
use k8s_client::{Kind, Resource};
use serde::Deserialize;
use services::api::{ApiService, Metadata, NodeAddress, ServiceSpec};

use super::problem::AllocationProblem;

/// The finalizer that Kubernetes' own load balancer controller uses.
pub const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
/// The annotation that records the addresses Heddle assigned. It distinguishes our addresses and
/// finalizer from other controllers'.
pub const RECORD: &str = "heddle.dev/load-balancer-addresses";
/// The prefixes of MetalLB's annotations, in the order of their precedence.
const METALLB_PREFIXES: [&str; 2] = ["metallb.io", "metallb.universe.tf"];
/// [`RECORD`] has at most one address of each family.
const MAX_RECORDED_ADDRESSES: usize = 2;
/// A pod CIDR with a shorter prefix is ignored. A kubelet can register its Node with any pod CIDR,
/// and could otherwise reserve all addresses of the pools.
const MIN_POD_PREFIX_IPV4: u8 = 16;
const MIN_POD_PREFIX_IPV6: u8 = 48;
/// Maximum length of a value quoted in a message, in characters.
const MAX_QUOTED_LENGTH: usize = 100;

/// The parts of a Service that affect its addresses.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Service {
    pub uid: String,
    pub version: String,
    /// Creation time in RFC 3339 and UTC, so that older Services sort first.
    pub created: String,
    pub class: Option<String>,
    /// `None` if the Service isn't a LoadBalancer, or is being deleted.
    pub request: Option<Request>,
    /// The addresses in the status.
    pub assigned: Vec<IpAddr>,
    /// Whether the status has an entry without an address.
    pub has_hostname: bool,
    /// The addresses in [`RECORD`].
    pub recorded: Option<Vec<IpAddr>>,
    /// The addresses of writes that were sent for this version. These writes may have taken effect,
    /// or may still do so.
    pub promised: Vec<IpAddr>,
    /// Whether the sharing terms changed since the addresses were last found valid. If so, the
    /// Service yields to the others regardless of its age.
    pub has_new_terms: bool,
    /// Whether the leader saw another client empty the status. A Service that was created with a
    /// copy of [`RECORD`] looks the same, but has lost nothing.
    pub was_emptied: bool,
    pub has_finalizer: bool,
    pub external_ips: Vec<IpAddr>,
}

impl Service {
    pub fn sharing(&self) -> Option<&Sharing> {
        self.request.as_ref()?.sharing.as_ref()
    }

    pub fn recorded_addresses(&self) -> &[IpAddr] {
        self.recorded.as_deref().unwrap_or_default()
    }
}

/// Which addresses a Service accepts.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    pub namespace: String,
    pub families: Vec<IpFamily>,
    /// `ipFamilyPolicy: PreferDualStack`.
    pub accepts_one_family: bool,
    pub pool: Option<String>,
    /// The explicitly requested addresses, at most one of each of the `families`; or why they are
    /// invalid.
    pub addresses: Result<Vec<IpAddr>, AllocationProblem>,
    pub sharing: Option<Sharing>,
}

impl Request {
    pub fn address(&self, family: IpFamily) -> Option<IpAddr> {
        self.valid_addresses()
            .iter()
            .copied()
            .find(|address| IpFamily::of(*address) == family)
    }

    /// The requested addresses; none if they are invalid. The allocator reports that problem from
    /// `addresses`.
    pub fn valid_addresses(&self) -> &[IpAddr] {
        self.addresses.as_deref().unwrap_or_default()
    }
}

/// The terms on which a Service shares its address.
#[derive(Clone, Debug, PartialEq)]
pub struct Sharing {
    pub key: String,
    pub ports: BTreeSet<SharedPort>,
    /// The selector, if `externalTrafficPolicy` is `Local`. Only a node that runs a matching pod
    /// can then hold the address.
    pub local_selector: Option<BTreeMap<String, String>>,
}

/// A port that a Service occupies on a shared address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedPort {
    pub port: u16,
    pub protocol: String,
}

impl Service {
    /// Converts an API object. Returns `None` if the Service has nothing to do with external
    /// addresses.
    pub fn of(object: ApiService) -> Option<Self> {
        let ApiService {
            metadata,
            spec,
            status,
        } = object;
        let ingress = status.load_balancer.ingress.unwrap_or_default();
        let external_ips = parse_addresses(spec.external_ips.iter().flatten().map(String::as_str));
        let assigned = parse_addresses(ingress.iter().map(|entry| entry.ip.as_str()));
        let recorded = metadata
            .annotations
            .get(RECORD)
            .map(|text| parse_addresses(text.split(',').take(MAX_RECORDED_ADDRESSES)));
        let is_wanted = spec.kind == "LoadBalancer" && metadata.deletion_timestamp.is_none();
        // Any other Service matters only while it has addresses to release, or to keep from other
        // Services.
        if !is_wanted && ingress.is_empty() && recorded.is_none() && external_ips.is_empty() {
            return None;
        }
        Some(Self {
            request: is_wanted.then(|| request(&spec, &metadata)),
            uid: metadata.uid,
            version: metadata.resource_version,
            created: metadata.creation_timestamp.unwrap_or_default(),
            class: spec.load_balancer_class,
            has_hostname: assigned.len() < ingress.len(),
            assigned,
            recorded,
            promised: Vec::new(),
            has_new_terms: false,
            was_emptied: false,
            has_finalizer: metadata.finalizers.iter().any(|name| name == FINALIZER),
            external_ips,
        })
    }
}

/// The value of one of MetalLB's annotations; `None` if it is missing or blank.
fn metallb_annotation<'a>(metadata: &'a Metadata, name: &str) -> Option<&'a str> {
    METALLB_PREFIXES
        .iter()
        .find_map(|prefix| metadata.annotations.get(&format!("{prefix}/{name}")))
        .map(|value| value.trim())
        .filter(|value| !value.is_empty())
}

/// What a LoadBalancer Service requests in its `spec` and annotations.
fn request(spec: &ServiceSpec, metadata: &Metadata) -> Request {
    Request {
        namespace: metadata.namespace.clone(),
        families: spec.ip_families.clone(),
        accepts_one_family: spec.ip_family_policy == "PreferDualStack",
        pool: metallb_annotation(metadata, "address-pool").map(shortened),
        addresses: requested_addresses(spec, metallb_annotation(metadata, "loadBalancerIPs")),
        sharing: metallb_annotation(metadata, "allow-shared-ip")
            .map(|key| sharing_terms(key, spec)),
    }
}

fn sharing_terms(key: &str, spec: &ServiceSpec) -> Sharing {
    let ports = spec.ports.iter().flatten().filter_map(|port| {
        Some(SharedPort {
            // The API server rejects a Service whose port is missing or out of range.
            port: port.port?.try_into().ok()?,
            protocol: port.protocol.clone().unwrap_or_default(),
        })
    });
    let is_local = spec.external_traffic_policy.as_deref() == Some("Local");
    Sharing {
        key: key.to_owned(),
        ports: ports.collect(),
        local_selector: is_local.then(|| spec.selector.clone()),
    }
}

/// The addresses from the comma-separated `loadBalancerIPs` annotation and from
/// `spec.loadBalancerIP`, deduplicated.
fn requested_addresses(
    spec: &ServiceSpec,
    annotation: Option<&str>,
) -> Result<Vec<IpAddr>, AllocationProblem> {
    let mut texts = Vec::new();
    if let Some(list) = annotation {
        texts.extend(list.split(','));
    }
    if !spec.load_balancer_ip.is_empty() {
        texts.push(spec.load_balancer_ip.as_str());
    }
    let mut requested: Vec<IpAddr> = Vec::new();
    for text in texts {
        let address = text
            .trim()
            .parse()
            .map_err(|_| AllocationProblem::NotAnAddress(shortened(text)))?;
        let family = IpFamily::of(address);
        if !spec.ip_families.contains(&family) {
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

impl ApiNode {
    /// The addresses of the Node, and its pod CIDRs.
    pub fn networks(&self) -> Vec<IpNetwork> {
        let own = self.status.addresses.iter().filter_map(NodeAddress::ip);
        let mut networks: Vec<_> = own.map(IpNetwork::from).collect();
        for text in &self.spec.pod_cidrs {
            // An invalid CIDR reserves nothing.
            let Ok(cidr) = text.parse::<IpNetwork>() else {
                continue;
            };
            let min_prefix =
                IpFamily::of(cidr.ip()).choose(MIN_POD_PREFIX_IPV4, MIN_POD_PREFIX_IPV6);
            if cidr.prefix() >= min_prefix {
                networks.push(cidr);
            }
        }
        networks
    }
}

/// Parses IP addresses and skips anything else, such as the empty `ip` of an ingress with a
/// hostname, since it can't conflict with a pool address.
fn parse_addresses<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<IpAddr> {
    texts.filter_map(|text| text.parse().ok()).collect()
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_QUOTED_LENGTH).collect()
}
