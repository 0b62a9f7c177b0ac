//! The parts of the compiler's environment that follow from the Nodes and from the addresses of this host.

use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::config::Config;
use services::{Environment, within};

use crate::membership::NodeFacts;

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// Each address multiplies the elements of all NodePorts.
const MAX_NODE_PORT_ADDRESSES: usize = 64;

pub(super) fn set_nodes(environment: &mut Environment, nodes: &NodeFacts) {
    environment.all_node_addresses.clone_from(&nodes.addresses);
    environment.zone = nodes.own.labels.get(ZONE_LABEL).cloned();
    environment
        .node_addresses
        .clone_from(&nodes.own.primary_addresses);
    environment.pod_cidrs.clone_from(&nodes.own.pod_cidrs);
}

/// `addresses` are those of the interfaces, with their prefix lengths.
pub(super) fn set_host(
    environment: &mut Environment,
    config: &Config,
    addresses: impl Iterator<Item = IpNetwork>,
) {
    let is_link_local = |network: &IpNetwork| matches!(network, IpNetwork::V6(v6) if v6.ip().is_unicast_link_local());
    let is_single = |network: &IpNetwork| *network == IpNetwork::from(network.ip());
    // The announcer and IPVS add single addresses of Services.
    let is_of_service = |network: &IpNetwork| {
        is_single(network)
            && (config.pool_of(network.ip()).is_some()
                || within(&environment.service_cidrs, network.ip()))
    };
    let own = addresses
        .filter(|network| {
            !network.ip().is_loopback() && !is_link_local(network) && !is_of_service(network)
        })
        .collect_vec();
    environment.subnets = own
        .iter()
        .copied()
        .filter(|network| !is_single(network))
        .sorted()
        .collect();
    environment.node_port_addresses = (!config.node_port_addresses.is_empty()).then(|| {
        let further = own
            .iter()
            .map(IpNetwork::ip)
            .filter(|address| !environment.node_addresses.contains(address))
            .sorted()
            .dedup();
        let all = environment.node_addresses.iter().copied().chain(further);
        all.filter(|address| within(&config.node_port_addresses, *address))
            .take(MAX_NODE_PORT_ADDRESSES)
            .collect()
    });
}
