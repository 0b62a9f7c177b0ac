//! The keys for Services.

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::validate::invalid;
use super::{Announce, Config};
use crate::Problem;

/// A smaller budget would refuse the Services of Kubernetes itself.
const MIN_BUDGET: usize = 1000;
/// Lookups are linear in the number of ranges.
const MAX_RANGES: usize = 256;
/// The kernel stores timeouts as 31 bits of jiffies, of which a second can have 1,000.
const MAX_TIMEOUT_SECONDS: u32 = i32::MAX as u32 / 1000;

/// The table `[conntrack]`, with the settings of kube-proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Conntrack {
    /// `nf_conntrack_max` is raised to this number for each core, but not above 1,048,576; 0 leaves it alone.
    pub max_per_core: u32,
    /// The least value of `nf_conntrack_max`, which may exceed that bound.
    pub min: u32,
    /// Timeout of idle TCP connections; 0 leaves it alone.
    pub tcp_established_seconds: u32,
    /// Timeout of half-closed TCP connections; 0 leaves it alone.
    pub tcp_close_wait_seconds: u32,
    /// Timeout of UDP flows; 0 leaves it alone.
    pub udp_seconds: u32,
    /// Timeout of lasting UDP flows with replies; 0 leaves it alone.
    pub udp_stream_seconds: u32,
    /// Whether `nf_conntrack_tcp_be_liberal` is set. Otherwise a reply outside the TCP window is not translated, and can reset its connection.
    pub tcp_be_liberal: bool,
}

impl Default for Conntrack {
    fn default() -> Self {
        Self {
            max_per_core: 32_768,
            min: 131_072,
            tcp_established_seconds: 86_400,
            // The kernel's minute would end the translation of half-closed connections.
            tcp_close_wait_seconds: 3600,
            udp_seconds: 0,
            udp_stream_seconds: 0,
            tcp_be_liberal: true,
        }
    }
}

impl Config {
    /// The ranges of the external addresses of Services that the nodes announce by BGP.
    pub fn announced_ranges(&self) -> Vec<IpNetwork> {
        self.bgp_with_pools()
            .into_iter()
            .flat_map(|bgp| [bgp.services, bgp.external_ips])
            .flatten()
            .collect()
    }

    /// Whether the daemon translates or announces addresses of Services.
    pub fn needs_endpoints(&self) -> bool {
        self.services
            || !self.announced_ranges().is_empty()
            || !self.pool_networks(Announce::Layer2).is_empty()
    }

    /// A compiler for Services with the values of the keys.
    pub fn service_compiler(&self) -> services::Compiler {
        let mut compiler = services::Compiler::default();
        compiler.set_limits(services::Limits {
            namespace: self.max_service_elements_per_namespace,
            total: self.max_service_elements,
        });
        *compiler.next_environment_mut() = services::Environment {
            node: self.node_name.clone(),
            cluster_cidrs: self.cluster_cidrs.clone(),
            announced: self.announced_ranges(),
            external_ip_ranges: self.external_ip_ranges.clone(),
            ..services::Environment::default()
        };
        compiler
    }

    pub(super) fn validate_services(&self) -> Result<(), Problem> {
        for (key, budget) in [
            (
                "max_service_elements_per_namespace",
                self.max_service_elements_per_namespace,
            ),
            ("max_service_elements", self.max_service_elements),
        ] {
            if budget < MIN_BUDGET {
                return Err(invalid(
                    key,
                    format!("{budget} is too small for any cluster"),
                    format!("use at least {MIN_BUDGET}"),
                ));
            }
        }
        for (key, count) in [
            (
                "external_ip_ranges",
                self.external_ip_ranges.as_ref().map_or(0, Vec::len),
            ),
            ("node_port_addresses", self.node_port_addresses.len()),
        ] {
            if count > MAX_RANGES {
                return Err(invalid(
                    key,
                    format!("it has {count} ranges"),
                    format!("use at most {MAX_RANGES}"),
                ));
            }
        }
        if let Some(range) = self
            .node_port_addresses
            .iter()
            .find(|range| range.network().is_loopback())
        {
            return Err(invalid(
                "node_port_addresses",
                format!("NodePorts cannot be served at the loopback addresses {range}"),
                "remove that range",
            ));
        }
        let conntrack = self.conntrack.unwrap_or_default();
        for (key, value, max) in [
            ("conntrack.min", conntrack.min, i32::MAX as u32),
            (
                "conntrack.tcp_established_seconds",
                conntrack.tcp_established_seconds,
                MAX_TIMEOUT_SECONDS,
            ),
            (
                "conntrack.tcp_close_wait_seconds",
                conntrack.tcp_close_wait_seconds,
                MAX_TIMEOUT_SECONDS,
            ),
            (
                "conntrack.udp_seconds",
                conntrack.udp_seconds,
                MAX_TIMEOUT_SECONDS,
            ),
            (
                "conntrack.udp_stream_seconds",
                conntrack.udp_stream_seconds,
                MAX_TIMEOUT_SECONDS,
            ),
        ] {
            if value > max {
                return Err(invalid(
                    key,
                    format!("{value} is more than the kernel accepts"),
                    format!("use at most {max}"),
                ));
            }
        }
        Ok(())
    }
}
