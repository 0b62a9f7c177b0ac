//! What weakens the isolation of networks: interfaces of other drivers, and a network that is internal only for some containers.

use cni::networks::DEFAULT;
use itertools::Itertools;
use netlink::Handle;
use node_api::config::Config;
use node_api::socket::networks::{ListedNetwork, PATH};

use super::containers::{Client, clients, fetch};
use super::context::Context;
use super::problem::Problem;

/// The kinds of links that drivers add. A tunnel that the container has created itself passes through its other interfaces.
const KINDS: [&str; 5] = ["veth", "macvlan", "ipvlan", "vlan", "netkit"];

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let clients = clients(context.config).filter(|_| context.status.is_ok())?;
    let networks: Vec<ListedNetwork> = match fetch(context.config, PATH) {
        Ok(networks) => networks,
        Err(error) => return Some(vec![Problem::unknown("networks", error)]),
    };
    networks.iter().find(|network| network.name != DEFAULT)?;
    let isolated = clients
        .iter()
        .filter(|client| client.networks(&networks) != [DEFAULT]);
    Some(
        isolated
            .filter_map(|client| bypass(context.config, client))
            .chain(networks.iter().filter_map(partly_internal))
            .collect(),
    )
}

fn bypass(config: &Config, client: &Client) -> Option<Problem> {
    let subject = format!("container {}", client.name);
    match foreign_links(config, client) {
        Ok(links) if links.is_empty() => None,
        Ok(links) => Some(Problem::warning(
            subject,
            format!(
                "another driver's interface connects it past the isolation of its networks: {}",
                links.join(", ")
            ),
            "give all its networks the driver heddle, in Compose also `default`",
        )),
        Err(error) => Some(Problem::unknown(subject, error)),
    }
}

fn foreign_links(config: &Config, client: &Client) -> netlink::Result<Vec<String>> {
    let mut handle = Handle::in_netns(&client.netns)?;
    let mut foreign = Vec::new();
    for link in handle.links()? {
        let addresses = handle.addresses(Some(link.index))?;
        let is_ours = addresses.iter().any(|address| {
            config
                .cluster_cidrs
                .iter()
                .any(|cidr| cidr.contains(address.network.ip()))
        });
        // The driver unplugs the interface in `docker_gwbridge`.
        if !is_ours
            && link.carrier
            && link
                .kind
                .as_deref()
                .is_some_and(|kind| KINDS.contains(&kind))
        {
            foreign.push(link.name);
        }
    }
    Ok(foreign)
}

fn partly_internal(network: &ListedNetwork) -> Option<Problem> {
    let (internal, open): (Vec<_>, Vec<_>) = network
        .containers
        .iter()
        .partition(|container| container.internal);
    (!internal.is_empty() && !open.is_empty()).then(|| {
        Problem::warning(
            format!("network {}", network.name),
            format!(
                "it is internal for some containers, but not for those on {}",
                open.iter()
                    .map(|container| &container.node)
                    .dedup()
                    .join(", ")
            ),
            "create it with the same options on all hosts",
        )
    })
}
