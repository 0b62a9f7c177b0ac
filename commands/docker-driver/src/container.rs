//! The endpoints of one container.

use itertools::Itertools;

use super::endpoint::Endpoint;

/// A container, which the driver knows only as the endpoints with the same sandbox.
#[derive(Clone, Debug)]
pub struct Container {
    /// Never empty. Additional endpoints come last.
    endpoints: Vec<Endpoint>,
}

impl Container {
    /// The containers that these endpoints have joined.
    pub fn all<'a>(endpoints: impl IntoIterator<Item = &'a Endpoint>) -> Vec<Self> {
        let groups = endpoints
            .into_iter()
            .filter(|endpoint| endpoint.details.sandbox.is_some())
            .sorted_by_key(|endpoint| endpoint.details.is_additional)
            .cloned()
            .into_group_map_by(|endpoint| endpoint.details.sandbox.clone());
        let containers = groups.into_values().map(|endpoints| Self { endpoints });
        containers.collect()
    }

    pub fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    pub fn first(&self) -> &Endpoint {
        &self.endpoints[0]
    }

    pub fn is_only_in_default_network(&self) -> bool {
        self.endpoints
            .iter()
            .all(|endpoint| endpoint.details.networks.are_default())
    }

    pub fn is_internal(&self) -> bool {
        self.endpoints
            .iter()
            .all(|endpoint| endpoint.details.networks.are_internal())
    }

    /// Whether our Join response omitted the gateway because the container has exposed or published
    /// ports. Docker then also connects it to `docker_gwbridge` and publishes the ports there.
    pub fn leaves_ports_to_docker(&self) -> bool {
        self.first().details.leaves_ports_to_docker
    }

    /// The endpoint that published ports are forwarded to, or `None` if all networks are internal.
    /// The choice is stable for as long as that endpoint exists.
    pub fn port_target(&self) -> Option<&Endpoint> {
        // `false` sorts first: the endpoint that has the ports keeps them, and otherwise one with
        // IPv6 is preferred.
        let rank = |endpoint: &&Endpoint| {
            let lacks_ports = endpoint.mappings().is_empty();
            let lacks_ipv6 = !endpoint.details.has_ipv6;
            (lacks_ports, lacks_ipv6)
        };
        self.endpoints
            .iter()
            .filter(|endpoint| !endpoint.details.networks.are_internal())
            .min_by_key(rank)
    }
}
