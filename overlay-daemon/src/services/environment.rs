//! Derives parts of the compiler's environment from the Nodes and this host's addresses.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::config::Config;
use services::{Environment, within};
use tracing::warn;

use crate::membership::NodeFacts;

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// The maximum number of addresses that serve NodePorts. Each address needs its own set elements
/// for every NodePort.
const MAX_NODE_PORT_ADDRESSES: usize = 64;
/// The maximum number of addresses that are listed in the warning about too many NodePort
/// addresses.
const LISTED_ADDRESSES: usize = 5;

/// Sets the fields that are derived from the Nodes.
pub(super) fn set_nodes(environment: &mut Environment, nodes: &NodeFacts) {
    environment.all_node_addresses.clone_from(&nodes.addresses);
    environment.zone = nodes.own.labels.get(ZONE_LABEL).cloned();
    environment
        .node_addresses
        .clone_from(&nodes.own.primary_addresses);
    environment.pod_cidrs.clone_from(&nodes.own.pod_cidrs);
}

/// Sets this host's subnets and NodePort addresses. `addresses` are the interface addresses, with
/// their prefix lengths. The environment must already contain the Nodes and the ServiceCIDRs.
pub(super) fn set_host(
    environment: &mut Environment,
    config: &Config,
    addresses: impl Iterator<Item = IpNetwork>,
) {
    let own = addresses
        .filter(|network| is_own(*network, environment, config))
        .collect_vec();
    let subnets = own.iter().copied().filter(|network| !is_single(*network));
    environment.subnets = subnets.sorted().collect();
    environment.node_port_addresses = if config.node_port_addresses.is_empty() {
        None
    } else {
        Some(node_port_addresses(environment, config, &own))
    };
}

/// Whether other hosts can use this interface address to reach the host itself.
fn is_own(network: IpNetwork, environment: &Environment, config: &Config) -> bool {
    let address = network.ip();
    let is_link_local = matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
    // The load balancer and IPVS add Service addresses to interfaces, without a subnet.
    let is_of_service = is_single(network)
        && (config.pool_of(address).is_some() || within(&environment.service_cidrs, address));
    !address.is_loopback() && !is_link_local && !is_of_service
}

/// Whether a network consists of one address.
fn is_single(network: IpNetwork) -> bool {
    network == IpNetwork::from(network.ip())
}

/// The addresses selected by the `node_port_addresses` setting: first the Node's addresses, then
/// any others in `own`.
fn node_port_addresses(
    environment: &Environment,
    config: &Config,
    own: &[IpNetwork],
) -> Vec<IpAddr> {
    let further = own
        .iter()
        .map(IpNetwork::ip)
        .filter(|address| !environment.node_addresses.contains(address))
        .sorted()
        .dedup();
    let all = environment.node_addresses.iter().copied().chain(further);
    let mut selected = all.filter(|address| within(&config.node_port_addresses, *address));
    let served = selected.by_ref().take(MAX_NODE_PORT_ADDRESSES).collect();
    let omitted = base::short_list(selected, LISTED_ADDRESSES);
    if !omitted.is_empty() && environment.node_port_addresses.as_ref() != Some(&served) {
        warn!(
            "NodePorts are not served on {omitted}, because \"node_port_addresses\" selects more than {MAX_NODE_PORT_ADDRESSES} addresses: narrow its ranges"
        );
    }
    served
}
