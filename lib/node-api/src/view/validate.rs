//! Validation of a single node. Whatever its source, invalid data must not reach the kernel.

use std::net::IpAddr;
use std::sync::Arc;

use base::{IpFamily, Mac};
use ipnetwork::IpNetwork;

use crate::{Node, contains, same_family};

/// Maximum length of a node name (RFC 1123 subdomain).
const MAX_NAME_LENGTH: usize = 253;
/// Maximum length of an invalid name in messages.
const MAX_SHOWN_LENGTH: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidNode {
    #[error("this is not a valid node name")]
    Name,
    #[error("its VTEP MAC {0} is not a unicast address")]
    VtepMac(Mac),
    #[error("its underlay address {0} is not a unicast address of a host")]
    Endpoint(IpAddr),
    /// No published underlay address belongs to the node according to Kubernetes.
    #[error(
        "its annotation contains the underlay address {0}, which is not in the Node's status.addresses"
    )]
    ForeignEndpoint(IpAddr),
    /// The node publishes a CIDR that does not match its slot.
    #[error("it claims the subnet {0}, which the electors have not granted to it")]
    NotGranted(IpNetwork),
    #[error("its record in etcd is malformed")]
    MalformedRecord,
    #[error("its underlay address {0} is within \"cluster_cidrs\", the range of the pods")]
    EndpointInClusterCidr(IpAddr),
    #[error("it has more than one underlay address of the same address family")]
    SeveralEndpoints,
    #[error("it has more than one subnet of the same address family")]
    SeveralPodCidrs,
    #[error("its subnet {0} is not a range of unicast addresses")]
    PodCidr(IpNetwork),
    #[error("its subnet {0} is not within \"cluster_cidrs\"")]
    OutsideClusterCidr(IpNetwork),
}

/// Validates a node, and returns it with the host bits of its CIDRs cleared, as in routes.
///
/// # Errors
/// The reason why the node is invalid. All nodes reach the same verdict.
pub fn validate(
    mut node: Arc<Node>,
    cluster_cidrs: &[IpNetwork],
) -> Result<Arc<Node>, InvalidNode> {
    if !is_name(&node.name) {
        return Err(InvalidNode::Name);
    }
    let vtep_mac = Mac::from(node.vtep_mac);
    if vtep_mac.is_multicast() || vtep_mac.bytes() == [0; 6] {
        return Err(InvalidNode::VtepMac(vtep_mac));
    }
    if let Some(ip) = node.endpoints.iter().find(|ip| !is_host(**ip)) {
        return Err(InvalidNode::Endpoint(*ip));
    }
    let is_pod_address = |ip: &&IpAddr| {
        let mut ranges = cluster_cidrs.iter();
        ranges.any(|range| range.contains(**ip))
    };
    if let Some(ip) = node.endpoints.iter().find(is_pod_address) {
        return Err(InvalidNode::EndpointInClusterCidr(*ip));
    }
    for index in 0..node.pod_cidrs.len() {
        let cidr = validate_pod_cidr(node.pod_cidrs[index], cluster_cidrs)?;
        // Copy the shared node only if necessary.
        if cidr != node.pod_cidrs[index] {
            Arc::make_mut(&mut node).pod_cidrs[index] = cidr;
        }
    }
    for family in IpFamily::ALL {
        let endpoints = node
            .endpoints
            .iter()
            .filter(|ip| IpFamily::of(**ip) == family);
        if endpoints.count() > 1 {
            return Err(InvalidNode::SeveralEndpoints);
        }
        let cidrs = node
            .pod_cidrs
            .iter()
            .filter(|cidr| IpFamily::of(cidr.ip()) == family);
        if cidrs.count() > 1 {
            return Err(InvalidNode::SeveralPodCidrs);
        }
    }
    Ok(node)
}

/// Returns a node CIDR without host bits. The CIDR has to be within the cluster CIDR of its family,
/// if `cluster_cidrs` has one.
///
/// # Errors
/// If pods cannot have addresses of this CIDR.
pub fn validate_pod_cidr(
    cidr: IpNetwork,
    cluster_cidrs: &[IpNetwork],
) -> Result<IpNetwork, InvalidNode> {
    let network = base::subnet_of(cidr);
    if network.prefix() == 0 || !is_host(network.ip()) {
        return Err(InvalidNode::PodCidr(network));
    }
    if same_family(cluster_cidrs, network).is_none_or(|range| contains(range, network)) {
        Ok(network)
    } else {
        Err(InvalidNode::OutsideClusterCidr(network))
    }
}

/// The name in a form that is safe to print: invalid names may contain terminal control sequences.
pub fn printable_name(name: &str) -> String {
    if is_name(name) {
        return name.to_owned();
    }
    name.escape_default().take(MAX_SHOWN_LENGTH).collect()
}

fn is_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    !name.is_empty() && name.len() <= MAX_NAME_LENGTH && name.chars().all(is_allowed)
}

/// Whether `ip` can be another host's address.
pub fn is_host(ip: IpAddr) -> bool {
    let is_special = match ip {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast() || v4.octets()[0] == 0,
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
    };
    !is_special && !ip.is_loopback() && !ip.is_multicast() && !ip.is_unspecified()
}

#[cfg(test)]
mod tests;
