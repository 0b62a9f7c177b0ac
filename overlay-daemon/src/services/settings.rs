//! Extracts the Service compiler's settings from the configuration.

use node_api::config::Config;
use services::Settings;

/// The settings that determine how Services are served.
pub fn service_settings(config: &Config) -> Settings {
    Settings {
        api_servers: config.api_servers.clone(),
        cluster_cidrs: config.cluster_cidrs.clone(),
        conntrack: config.conntrack.unwrap_or_default(),
        external_ip_ranges: config.external_ip_ranges.clone(),
        max_service_elements: Some(config.max_service_elements),
        max_service_elements_per_namespace: Some(config.max_service_elements_per_namespace),
        node_port_addresses: config.node_port_addresses.clone(),
        node_name: config.node_name.clone(),
        announced: config.announced_ranges(),
    }
}
