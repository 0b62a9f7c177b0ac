//! The interfaces, addresses and routes inside the pods of this node.
//!
//! Some pods rearrange their interface on purpose. KubeVirt's bindings `bridge` and `managedTap` make it a port of a bridge
//! (`pkg/network/setup/netpod`), and Kata's model `macvtap` the parent of a macvtap (`virtcontainers/network_linux.go`); the virtual machine then
//! has the addresses. Multus and VPN clients move the default route to a further interface. The other modes leave the interface as it is.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cni::identity;
use netlink::netns::Netns;
use netlink::{Handle, Link, RouteFilter};

use super::context::Context;
use super::problem::Problem;

const CREATE_AGAIN: &str = "delete the pod, so that it is created again";

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let (pods, interfaces) = match interfaces(context) {
        Ok(found) => found,
        Err(error) => return Some(vec![Problem::unknown("pods", error)]),
    };
    if pods > 0 && interfaces.is_empty() {
        let alternative = if context.has_kubernetes() {
            ", or `kubectl heddle doctor --privileged`"
        } else {
            ""
        };
        let why = format!(
            "the network namespaces of {pods} pods are not visible in this container; run `heddle doctor` on the host{alternative}"
        );
        return Some(vec![Problem::unknown("pods", why)]);
    }
    let mut problems: Vec<_> = interfaces.iter().filter_map(Interface::problem).collect();
    problems.extend(shared_addresses(&interfaces));
    Some(problems)
}

/// The addresses of pods that have a direct route to the other pods of this node, each with the name of its interface.
pub fn bypassing_gateway(context: &mut Context) -> Vec<(String, IpAddr)> {
    let (_, interfaces) = interfaces(context).unwrap_or_default();
    interfaces
        .iter()
        .flat_map(|it| it.on_link.iter().map(|address| (it.name.clone(), *address)))
        .collect()
}

/// The ids of the containers whose interface differs on purpose from the result of ADD.
pub fn rearranged(context: &mut Context) -> BTreeSet<String> {
    let (_, interfaces) = interfaces(context).unwrap_or_default();
    let rearranged = interfaces.into_iter().filter(|it| it.is_rearranged);
    rearranged.map(|it| it.container).collect()
}

/// The container end of a veth pair.
struct Interface {
    /// Interface name and container.
    name: String,
    container: String,
    /// Whether it serves a virtual machine, or a further interface has taken its default route.
    is_rearranged: bool,
    netns: String,
    is_up: bool,
    addresses: Vec<IpAddr>,
    /// Those with a route to their subnet that has no gateway.
    on_link: Vec<IpAddr>,
    /// A family of which it has an address, but no default route.
    unrouted: Option<&'static str>,
}

/// The host end of a pod's veth pair.
struct Port {
    /// Interface name and container.
    name: String,
    container: String,
    /// The id of the container's namespace, and the interface index of the container end.
    peer: Option<(i32, u32)>,
}

/// The number of pods of our network, and the interfaces of those whose namespace can be opened.
fn interfaces(context: &mut Context) -> netlink::Result<(usize, Vec<Interface>)> {
    let ports = context.route.links()?.into_iter().filter_map(|link| {
        let (network, attachment) = identity::parse_label(link.alias.as_deref()?)?;
        let port = Port {
            name: format!("{} of {}", attachment.ifname, attachment.container_id),
            container: attachment.container_id,
            peer: link.peer_netns_id.zip(link.peer_index),
        };
        (network == context.config.network && link.kind.as_deref() == Some("veth")).then_some(port)
    });
    let ports: Vec<Port> = ports.collect();
    let found = netlink::netns::all().filter_map(|(path, netns)| {
        let id = context.route.netns_id(&netns).ok()??;
        interfaces_in(&netns, id, &path.display().to_string(), &ports).ok()
    });
    let found = found.flatten().collect();
    Ok((ports.len(), found))
}

fn interfaces_in(
    netns: &Netns,
    id: i32,
    path: &str,
    ports: &[Port],
) -> netlink::Result<Vec<Interface>> {
    let mut inside = Handle::in_netns(netns)?;
    let mut interfaces = Vec::new();
    let links = inside.links()?;
    for link in &links {
        let mut ports = ports.iter();
        let Some(port) = ports.find(|port| port.peer == Some((id, link.index))) else {
            continue;
        };
        let addresses = inside.addresses(Some(link.index))?.into_iter();
        let addresses: Vec<IpAddr> = addresses
            .map(|address| address.network.ip())
            .filter(|ip| !matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local()))
            .collect();
        let routes = inside.routes(RouteFilter::default())?;
        let is_unrouted = |is_ipv4: bool| {
            let has_address = addresses.iter().any(|ip| ip.is_ipv4() == is_ipv4);
            let mut defaults = routes
                .iter()
                .filter(|route| route.dst.prefix() == 0 && route.dev == Some(link.index));
            has_address && !defaults.any(|route| route.dst.is_ipv4() == is_ipv4)
        };
        let families = [(true, "IPv4"), (false, "IPv6")];
        let unrouted = families
            .into_iter()
            .find(|(family, _)| is_unrouted(*family));
        let is_on_link = |ip: &IpAddr| {
            let mut direct = routes.iter().filter(|route| route.gw.is_none());
            direct.any(|route| route.dst.contains(*ip) && route.dst != (*ip).into())
        };
        // Fallback devices of tunnels, such as sit0, exist in every namespace, but are down.
        let has_further_interface = links
            .iter()
            .any(|other| other.up && other.index != link.index && other.name != "lo");
        interfaces.push(Interface {
            container: port.container.clone(),
            is_rearranged: serves_virtual_machine(link, &links)
                || (unrouted.is_some() && has_further_interface),
            on_link: addresses.iter().copied().filter(is_on_link).collect(),
            name: port.name.clone(),
            netns: path.to_owned(),
            is_up: link.up,
            unrouted: unrouted.map(|(_, name)| name),
            addresses,
        });
    }
    Ok(interfaces)
}

fn serves_virtual_machine(veth: &Link, links: &[Link]) -> bool {
    links.iter().any(|other| match other.kind.as_deref() {
        Some("bridge") => veth.master == Some(other.index),
        Some("macvtap") => other.peer_index == Some(veth.index),
        _ => false,
    })
}

impl Interface {
    fn problem(&self) -> Option<Problem> {
        let Self { name, netns, .. } = self;
        let cause = match (self.is_up, self.addresses.is_empty(), self.unrouted) {
            (false, ..) => format!("the interface is down in the pod ({netns})"),
            _ if self.is_rearranged => return None,
            (true, true, _) => format!("the interface has no address ({netns})"),
            (true, false, Some(family)) => {
                format!("the pod has no {family} default route ({netns})")
            }
            (true, false, None) => return None,
        };
        Some(Problem::error(name, cause, CREATE_AGAIN))
    }
}

/// Addresses that several pods have: each frame reaches only one of them.
fn shared_addresses(interfaces: &[Interface]) -> Vec<Problem> {
    let mut owners: BTreeMap<IpAddr, Vec<&str>> = BTreeMap::new();
    for interface in interfaces {
        for address in &interface.addresses {
            owners.entry(*address).or_default().push(&interface.name);
        }
    }
    let shared = owners.into_iter().filter(|(_, names)| names.len() > 1);
    shared
        .map(|(address, names)| {
            Problem::error(
                address.to_string(),
                format!(
                    "{} pods have this address: {}",
                    names.len(),
                    names.join(" and ")
                ),
                "delete the pods that have no lease (heddle doctor, check leases)",
            )
        })
        .collect()
}
