//! The keys of the configuration that decide how Services are served.

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::budget::Limits;
use crate::compiler::Compiler;
use crate::model::Environment;

/// It ignores all other keys, which may be those of another version of Heddle.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the configuration describes its keys")]
pub struct Settings {
    pub api_servers: Vec<String>,
    pub cluster_cidrs: Vec<IpNetwork>,
    pub conntrack: Conntrack,
    pub external_ip_ranges: Option<Vec<IpNetwork>>,
    pub max_service_elements: Option<usize>,
    pub max_service_elements_per_namespace: Option<usize>,
    pub node_port_addresses: Vec<IpNetwork>,
    #[serde(skip)]
    pub node_name: String,
    /// The ranges that the nodes announce by BGP.
    #[serde(skip)]
    pub announced: Vec<IpNetwork>,
}

impl Settings {
    /// A compiler with these values.
    pub fn compiler(&self) -> Compiler {
        let (mut compiler, default) = (Compiler::default(), Limits::default());
        compiler.set_limits(Limits {
            namespace: self
                .max_service_elements_per_namespace
                .unwrap_or(default.namespace),
            total: self.max_service_elements.unwrap_or(default.total),
        });
        *compiler.next_environment_mut() = Environment {
            node: self.node_name.clone(),
            cluster_cidrs: self.cluster_cidrs.clone(),
            announced: self.announced.clone(),
            external_ip_ranges: self.external_ip_ranges.clone(),
            ..Environment::default()
        };
        compiler
    }
}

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
