//! Interprets the IPVS virtual servers with which a proxy implements Services.

use foreign_rules::ipvs::VirtualServer;

use super::rules::{Backends, ProxyPort, ProxyRules};
use crate::trace::result::ProxyMode;

/// Converts each virtual server to a Service port. Returns `None` if there are no virtual servers.
pub fn interpret(servers: Vec<VirtualServer>) -> Option<ProxyRules> {
    if servers.is_empty() {
        return None;
    }
    let ports = servers.into_iter().map(|server| ProxyPort {
        name: server.address.to_string(),
        address: Some(server.address.ip()),
        port: server.address.port(),
        protocol: server.protocol,
        backends: Backends {
            all: server.backends.clone(),
            external: server.backends,
        },
    });
    Some(ProxyRules::new(ProxyMode::Ipvs, ports.collect()))
}
