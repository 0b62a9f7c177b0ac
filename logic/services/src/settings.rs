//! The settings that control how Services are served.

pub use feature_types::services::Conntrack;
use ipnetwork::IpNetwork;
use serde::Deserialize;

use crate::budget::Limits;
use crate::compiler::Compiler;
use crate::model::Environment;

/// The settings for Services. All other keys are ignored, because they may be those of another
/// version of Heddle.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub api_servers: Vec<String>,
    pub cluster_cidrs: Vec<IpNetwork>,
    pub conntrack: Conntrack,
    pub external_ip_ranges: Vec<IpNetwork>,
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
    pub fn compiler(&self) -> Compiler {
        let default = Limits::default();
        let mut compiler = Compiler::default();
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
