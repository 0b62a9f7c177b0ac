//! Finds gaps in network isolation: containers that also have an interface from another driver, and
//! networks that were created with different options on different hosts.

use std::collections::{BTreeMap, BTreeSet};

use cni::networks::DEFAULT;
use itertools::Itertools;
use netlink::Handle;
use node_api::config::Config;
use node_api::socket::networks::{ListedNetwork, PATH};

use super::containers::{RunningContainer, fetch, running_containers};
use super::context::Context;
use super::problem::NodeProblem;

/// The link kinds that drivers add. Tunnels that the container creates itself don't count, because
/// their traffic goes through its other interfaces.
const KINDS: [&str; 5] = ["veth", "macvlan", "ipvlan", "vlan", "netkit"];

/// Returns `None` unless the daemon is running, this node has containers, and there is a network
/// besides the default one.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let containers = running_containers(context.config)?;
    let is_daemon_running = context.daemon_status().is_some();
    if !is_daemon_running {
        return None;
    }
    let networks: Vec<ListedNetwork> = match fetch(context.config, PATH) {
        Ok(networks) => networks,
        Err(error) => return Some(vec![NodeProblem::unknown("networks", error)]),
    };
    if networks.iter().all(|network| network.name == DEFAULT) {
        return None;
    }
    let mut problems = Vec::new();
    for container in &containers {
        let is_isolated = container.networks(&networks) != [DEFAULT];
        if is_isolated {
            problems.extend(bypass(context.config, container));
        }
    }
    problems.extend(networks.iter().filter_map(partly_internal));
    problems.extend(networks.iter().filter_map(differing_ports));
    Some(problems)
}

/// Warns if the container has an interface from another driver, because our network rules don't
/// apply there.
fn bypass(config: &Config, container: &RunningContainer) -> Option<NodeProblem> {
    let subject = format!("container {}", container.name);
    match foreign_links(config, container) {
        Ok(links) if links.is_empty() => None,
        Ok(links) => Some(NodeProblem::warning(
            subject,
            format!(
                "another driver's interface lets it bypass the isolation of its networks: {}",
                links.join(", ")
            ),
            "use the heddle driver for all its networks, including `default` in Compose",
        )),
        Err(error) => Some(NodeProblem::unknown(subject, error)),
    }
}

/// The names of the container's connected interfaces that another driver added. We recognise them
/// by their lack of a cluster address.
fn foreign_links(config: &Config, container: &RunningContainer) -> netlink::Result<Vec<String>> {
    let mut handle = Handle::in_netns(&container.netns)?;
    let mut foreign = Vec::new();
    for link in handle.links()? {
        let addresses = handle.addresses(Some(link.index))?;
        let is_ours = addresses.iter().any(|address| {
            config
                .cluster_cidrs
                .iter()
                .any(|cidr| cidr.contains(address.network.ip()))
        });
        let is_of_driver = link
            .kind
            .as_deref()
            .is_some_and(|kind| KINDS.contains(&kind));
        // Our driver unplugs the interface in `docker_gwbridge`, which therefore has no carrier.
        if !is_ours && is_of_driver && link.carrier {
            foreign.push(link.name);
        }
    }
    Ok(foreign)
}

/// A warning if a network was created as internal on some hosts only.
fn partly_internal(network: &ListedNetwork) -> Option<NodeProblem> {
    let (internal, open): (Vec<_>, Vec<_>) = network
        .containers
        .iter()
        .partition(|container| container.internal);
    if internal.is_empty() || open.is_empty() {
        return None;
    }
    let nodes = open
        .iter()
        .map(|container| &container.node)
        .dedup()
        .join(", ");
    Some(NodeProblem::warning(
        format!("network {}", network.name),
        format!("it is internal for some containers, but not for those on {nodes}"),
        "create it with the same options on all hosts",
    ))
}

/// A warning if the containers of a network have different lists of allowed ports.
fn differing_ports(network: &ListedNetwork) -> Option<NodeProblem> {
    let mut nodes = BTreeMap::<_, BTreeSet<&str>>::new();
    for container in &network.containers {
        let ports = container.ports.as_ref().map(|ports| ports.join(","));
        nodes.entry(ports).or_default().insert(&container.node);
    }
    if nodes.len() < 2 {
        return None;
    }
    let lists = nodes.iter().map(|(ports, nodes)| {
        let ports = ports.as_deref().unwrap_or("all");
        format!("{ports} on {}", nodes.iter().join(", "))
    });
    Some(NodeProblem::warning(
        format!("network {}", network.name),
        format!(
            "its ports differ, so only the common ones are allowed between these hosts: {}",
            lists.format("; ")
        ),
        "give it the same list on all hosts, with `heddle provision --network`",
    ))
}
