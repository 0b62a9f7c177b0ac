//! Checks the interfaces, addresses and routes inside this node's pods.
//!
//! Some pods rearrange their interface on purpose. KubeVirt's `bridge` and `managedTap` bindings
//! make it a bridge port (`pkg/network/setup/netpod`), and Kata's `macvtap` model makes it the
//! parent of a macvtap (`virtcontainers/network_linux.go`). The addresses then belong to the
//! virtual machine. Multus and VPN clients move the default route to an additional interface. The
//! other modes leave the interface alone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base::IpFamily;
use cni::identity;
use local_node::workload;
use netlink::netns::Netns;
use netlink::{Handle, Link, Route, RouteFilter};
use node_api::config::Config;

use super::context::Context;
use super::problem::NodeProblem;
use crate::pods::recreate_remedy;

/// Reports pods whose interface is down or lacks an address or a default route, and pods that share
/// an address.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let workload = context.workload();
    let host_ends = match host_ends(context) {
        Ok(host_ends) => host_ends,
        Err(error) => return Some(vec![NodeProblem::unknown("pods", error)]),
    };
    let container_ends = container_ends(context, &host_ends);
    let pods = host_ends.len();
    if pods > 0 && container_ends.is_empty() {
        let alternative = if context.has_kubernetes() {
            ", or `kubectl heddle doctor --privileged`"
        } else {
            ""
        };
        let why = format!(
            "the network namespaces of {pods} {workload}s are not visible in this container; run `heddle doctor` on the host{alternative}"
        );
        return Some(vec![NodeProblem::unknown("pods", why)]);
    }
    let mut problems: Vec<_> = container_ends
        .iter()
        .filter_map(|end| end.problem(context.config))
        .collect();
    problems.extend(shared_addresses(&container_ends, workload));
    Some(problems)
}

/// The container interfaces that have an on-link route to other local pods, so that their traffic
/// to those pods bypasses the gateway.
pub fn bypassing_gateway(context: &mut Context) -> Vec<ContainerEnd> {
    let mut ends = readable_container_ends(context);
    ends.retain(|end| !end.on_link.is_empty());
    ends
}

/// The ids of the containers that deliberately changed their interface after ADD. `None` if no
/// container is visible.
pub fn rearranged(context: &mut Context) -> Option<BTreeSet<String>> {
    let ends = readable_container_ends(context);
    if ends.is_empty() {
        return None;
    }
    let rearranged = ends.into_iter().filter(|end| end.is_rearranged);
    Some(rearranged.map(|end| end.container).collect())
}

/// The container end of a veth pair.
pub struct ContainerEnd {
    /// `INTERFACE of CONTAINER`.
    pub name: String,
    container: String,
    /// Whether the interface serves a virtual machine, or another interface has taken over its
    /// default route.
    is_rearranged: bool,
    /// The network namespace's path.
    netns: String,
    is_up: bool,
    /// The addresses, without IPv6 link-local ones.
    addresses: Vec<IpAddr>,
    /// The addresses whose subnet is routed without a gateway.
    pub on_link: Vec<IpAddr>,
    /// An address family in which the interface has an address but no default route.
    unrouted: Option<IpFamily>,
}

/// The host end of a pod's veth pair.
struct HostEnd {
    /// `INTERFACE of CONTAINER`, where `INTERFACE` is the container end's name.
    name: String,
    container: String,
    /// The id of the container's namespace, as seen from this node's namespace.
    peer_netns_id: Option<i32>,
    /// The interface index of the container end.
    peer_index: Option<u32>,
}

/// Lists the container ends for use by other checks. Errors are ignored, because [`check`] reports
/// them.
fn readable_container_ends(context: &mut Context) -> Vec<ContainerEnd> {
    match host_ends(context) {
        Ok(host_ends) => container_ends(context, &host_ends),
        Err(_) => Vec::new(),
    }
}

/// The host ends of the pods on our network, identified by their labels.
fn host_ends(context: &mut Context) -> netlink::Result<Vec<HostEnd>> {
    let mut host_ends = Vec::new();
    for link in context.route.links()? {
        let Some((network, attachment)) = link.alias.as_deref().and_then(identity::parse_label)
        else {
            continue;
        };
        if network == context.config.network && link.kind.as_deref() == Some("veth") {
            host_ends.push(HostEnd {
                name: format!("{} of {}", attachment.ifname, attachment.container_id),
                container: attachment.container_id,
                peer_netns_id: link.peer_netns_id,
                peer_index: link.peer_index,
            });
        }
    }
    Ok(host_ends)
}

/// Searches all visible network namespaces for the other ends of `host_ends`.
///
/// A namespace that cannot be read is skipped: its pod has just been deleted, or this process may
/// enter no namespace at all, which [`check`] reports.
fn container_ends(context: &mut Context, host_ends: &[HostEnd]) -> Vec<ContainerEnd> {
    let mut found = Vec::new();
    for (path, netns) in netlink::netns::all() {
        // A namespace only has an id here if one of this node's links leads to it.
        let Ok(Some(netns_id)) = context.route.netns_id(&netns) else {
            continue;
        };
        if let Ok(ends) =
            container_ends_in(&netns, netns_id, &path.display().to_string(), host_ends)
        {
            found.extend(ends);
        }
    }
    found
}

/// The interfaces in one namespace whose veth peer is in `host_ends`.
fn container_ends_in(
    netns: &Netns,
    netns_id: i32,
    path: &str,
    host_ends: &[HostEnd],
) -> netlink::Result<Vec<ContainerEnd>> {
    let mut inside = Handle::in_netns(netns)?;
    let mut container_ends = Vec::new();
    let links = inside.links()?;
    for link in &links {
        let host_end = host_ends
            .iter()
            .find(|end| end.peer_netns_id == Some(netns_id) && end.peer_index == Some(link.index));
        let Some(host_end) = host_end else {
            continue;
        };
        let addresses: Vec<IpAddr> = inside
            .addresses(Some(link.index))?
            .into_iter()
            .map(|address| address.network.ip())
            .filter(|ip| !matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local()))
            .collect();
        let routes = inside.routes(RouteFilter::default())?;
        let unrouted = family_without_default_route(link, &addresses, &routes);
        // Fallback tunnel devices such as sit0 exist in every namespace, but they are down.
        let has_further_interface = links
            .iter()
            .any(|other| other.up && other.index != link.index && other.name != "lo");
        let has_moved_default_route = unrouted.is_some() && has_further_interface;
        container_ends.push(ContainerEnd {
            name: host_end.name.clone(),
            container: host_end.container.clone(),
            is_rearranged: serves_virtual_machine(link, &links) || has_moved_default_route,
            netns: path.to_owned(),
            is_up: link.up,
            on_link: addresses
                .iter()
                .copied()
                .filter(|address| is_on_link(*address, &routes))
                .collect(),
            addresses,
            unrouted,
        });
    }
    Ok(container_ends)
}

/// The first address family in which the link has an address but no default route.
fn family_without_default_route(
    link: &Link,
    addresses: &[IpAddr],
    routes: &[Route],
) -> Option<IpFamily> {
    IpFamily::ALL.into_iter().find(|family| {
        let has_address = addresses
            .iter()
            .any(|address| IpFamily::of(*address) == *family);
        let has_default_route = routes.iter().any(|route| {
            route.dst.prefix() == 0
                && route.dev == Some(link.index)
                && IpFamily::of(route.dst.ip()) == *family
        });
        has_address && !has_default_route
    })
}

/// Whether the address's subnet is routed without a gateway. A host route to the address itself
/// doesn't count.
fn is_on_link(address: IpAddr, routes: &[Route]) -> bool {
    routes
        .iter()
        .filter(|route| route.gw.is_none())
        .any(|route| route.dst.contains(address) && route.dst != address.into())
}

/// Whether the container end `veth` is a bridge port or the parent of a macvtap. `links` are the
/// pod's links.
fn serves_virtual_machine(veth: &Link, links: &[Link]) -> bool {
    links.iter().any(|other| match other.kind.as_deref() {
        Some("bridge") => veth.master == Some(other.index),
        Some("macvtap") => other.peer_index == Some(veth.index),
        _ => false,
    })
}

impl ContainerEnd {
    /// The first problem with this interface, if any. A rearranged interface only has to be up.
    fn problem(&self, config: &Config) -> Option<NodeProblem> {
        let workload = workload(config);
        let Self { name, netns, .. } = self;
        let cause = if !self.is_up {
            format!("the interface is down in the {workload} ({netns})")
        } else if self.is_rearranged {
            return None;
        } else if self.addresses.is_empty() {
            format!("the interface has no address ({netns})")
        } else {
            let family = self.unrouted?;
            format!("the {workload} has no {family} default route ({netns})")
        };
        Some(NodeProblem::error(name, cause, recreate_remedy(config)))
    }
}

/// Reports addresses that several pods share. Each frame reaches only one of those pods.
fn shared_addresses(interfaces: &[ContainerEnd], workload: &str) -> Vec<NodeProblem> {
    let mut owners: BTreeMap<IpAddr, Vec<&str>> = BTreeMap::new();
    for interface in interfaces {
        for address in &interface.addresses {
            owners.entry(*address).or_default().push(&interface.name);
        }
    }
    let shared = owners.into_iter().filter(|(_, names)| names.len() > 1);
    shared
        .map(|(address, names)| {
            NodeProblem::error(
                address,
                format!(
                    "{} {workload}s have this address: {}",
                    names.len(),
                    names.join(" and ")
                ),
                format!("delete the {workload}s that have no lease (heddle doctor, check leases)"),
            )
        })
        .collect()
}
