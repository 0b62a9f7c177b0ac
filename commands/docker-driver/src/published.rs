//! Selects the ports that `portmap` forwards to an endpoint.
//!
//! Docker publishes a container's ports on the network that provides its gateway, or on
//! `docker_gwbridge` if none of the container's networks does. "Requested" ports are those given
//! with `-p`; "bound" ports are those that Docker actually published.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::IpFamily;
use itertools::Itertools;
use node_host::port_mapping::PortMapping;

use super::endpoint::Endpoint;
use super::host::Gateway;
use super::inspection::Inspection;
use super::settings::DockerSettings;

const ANY_IPV4: Option<IpAddr> = Some(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
const ANY_IPV6: Option<IpAddr> = Some(IpAddr::V6(Ipv6Addr::UNSPECIFIED));

/// The inputs that decide which of a container's ports are forwarded.
pub struct PortSelection {
    pub gateway: Gateway,
    /// Whether `gw_priority` prefers our network to those of other drivers.
    pub has_priority: bool,
    pub settings: DockerSettings,
}

impl PortSelection {
    /// Returns the endpoint's mappings. `is_free` reports whether a host port is unused.
    pub fn mappings(
        &self,
        container: &Inspection,
        endpoint: &Endpoint,
        is_free: impl Fn(&PortMapping) -> bool,
    ) -> Vec<PortMapping> {
        let bound = container.bound_ports();
        let mut requested = container.requested_ports();
        let default = self
            .settings
            .default_binding
            .filter(|ip| !ip.is_unspecified());
        for request in &mut requested {
            request.host_ip = request.host_ip.or(default);
        }
        let mut mappings: Vec<PortMapping> = match self.gateway {
            // macvlan and ipvlan take the gateway, but publish nothing.
            Gateway::OtherDriver if bound.is_empty() => {
                in_each_family(&requested).filter(is_free).collect()
            }
            // The other driver forwards the ports to its own interface.
            Gateway::OtherDriver if !self.has_priority => Vec::new(),
            Gateway::OtherDriver | Gateway::Gwbridge if !bound.is_empty() => bound,
            _ => left_for_ipv4(&requested, &bound)
                .into_iter()
                .filter(is_free)
                .collect(),
        };
        mappings.retain(|mapping| {
            let allows_nat = |ip| self.settings.allows_nat(IpFamily::of(ip));
            mapping.host_port > 0 && mapping.host_ip.is_some_and(allows_nat)
        });
        for_endpoint(mappings, endpoint)
    }
}

fn in_each_family(requested: &[PortMapping]) -> impl Iterator<Item = PortMapping> {
    let pairs = requested.iter().cartesian_product([ANY_IPV4, ANY_IPV6]);
    pairs.map(|(request, any)| PortMapping {
        host_ip: request.host_ip.or(any),
        ..*request
    })
}

/// The IPv4 mappings that the driver must create because Docker does not. Docker publishes no IPv4
/// ports if the container's gateway is in an IPv6-only network or, with old Docker versions, in an
/// internal network. The mappings cover the host ports that the user has specified, and the host
/// ports that Docker has chosen for IPv6.
fn left_for_ipv4(requested: &[PortMapping], bound: &[PortMapping]) -> Vec<PortMapping> {
    let fixed = requested
        .iter()
        .filter(|request| request.host_port > 0 && request.host_ip.is_none_or(|ip| ip.is_ipv4()))
        .map(|request| PortMapping {
            host_ip: request.host_ip.or(ANY_IPV4),
            ..*request
        });
    // A port that the user has limited to one address must not be opened at all IPv4 addresses.
    let with_address: HashSet<_> = requested
        .iter()
        .filter(|request| request.host_ip.is_some())
        .map(|request| (request.protocol, request.container_port))
        .collect();
    let chosen = bound
        .iter()
        .filter(|port| port.host_ip == ANY_IPV6)
        .filter(|port| !with_address.contains(&(port.protocol, port.container_port)))
        .map(|port| PortMapping {
            host_ip: ANY_IPV4,
            ..*port
        });
    fixed.chain(chosen).collect()
}

/// Drops the mappings that NAT can't handle, leaving them to Docker's proxy: `::1`, and families
/// that the endpoint lacks. A port published in all families is merged into one mapping.
fn for_endpoint(mut mappings: Vec<PortMapping>, endpoint: &Endpoint) -> Vec<PortMapping> {
    mappings.retain(|mapping| {
        mapping.host_ip.is_some_and(|ip| {
            ip != Ipv6Addr::LOCALHOST && endpoint.address(IpFamily::of(ip)).is_some()
        })
    });
    let ports =
        |mapping: &PortMapping| (mapping.protocol, mapping.host_port, mapping.container_port);
    let identity = |mapping: &PortMapping| (mapping.host_ip, ports(mapping));
    let published: HashSet<_> = mappings.iter().map(identity).collect();
    for mapping in &mut mappings {
        let is_wildcard = mapping.host_ip.is_some_and(|ip| ip.is_unspecified());
        let is_in_all_families = endpoint.leased().all(|address| {
            let wildcard = IpFamily::of(address).choose(ANY_IPV4, ANY_IPV6);
            published.contains(&(wildcard, ports(mapping)))
        });
        if is_wildcard && is_in_all_families {
            // A mapping without an address covers all families. `unique_by` then removes the other
            // family's duplicate.
            mapping.host_ip = None;
        }
    }
    mappings.into_iter().unique_by(identity).collect()
}
