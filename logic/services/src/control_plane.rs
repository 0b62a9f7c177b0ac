//! Prevents Services from hijacking the API servers' addresses.
//!
//! Apart from `default/kubernetes`, only one kind of Service may translate such an address: a load
//! balancer in front of the API servers, which some clusters use as their control plane endpoint.
//! Only a controller can assign its address, and it may lead only to API servers.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::model::{Environment, Protocol, Slice};
use crate::route::{Frontend, FrontendKind};

/// The key of the API servers' Service, and of its EndpointSlice.
pub(crate) const API_SERVICE: &str = "default/kubernetes";

/// The addresses and ports in the slice of [`API_SERVICE`].
pub(crate) fn endpoints_in(slice: Option<&Slice>) -> BTreeSet<SocketAddr> {
    let mut endpoints = BTreeSet::new();
    if let Some(slice) = slice {
        for port in &slice.ports {
            let addresses = slice.endpoints.iter().map(|endpoint| endpoint.address);
            endpoints.extend(addresses.map(|address| SocketAddr::new(address, port.number)));
        }
    }
    endpoints
}

/// Whether this node may use a frontend to reach an API server.
pub(crate) fn is_api_server(frontend: Frontend, environment: &Environment) -> bool {
    let address = SocketAddr::new(frontend.address, frontend.port);
    frontend.protocol == Protocol::Tcp
        && (environment.api_servers.contains(&address)
            || environment.api_endpoints.contains(&address))
}

/// Whether `frontend`, which has an API server's address, may be translated to the endpoint
/// `target`.
pub(crate) fn may_translate(
    kind: FrontendKind,
    frontend: Frontend,
    target: SocketAddr,
    environment: &Environment,
) -> bool {
    let nodes = &environment.all_node_addresses;
    // k3s's load balancer assigns node addresses to any Service.
    if kind != FrontendKind::LoadBalancer || nodes.contains(&frontend.address) {
        return false;
    }
    let address = SocketAddr::new(frontend.address, frontend.port);
    if environment.api_endpoints.contains(&address) {
        // The API servers advertise the load balancer's address, so all we know about their own
        // addresses is that they are node addresses.
        nodes.contains(&target.ip()) && target.port() == frontend.port
    } else {
        environment.api_endpoints.contains(&target)
    }
}
