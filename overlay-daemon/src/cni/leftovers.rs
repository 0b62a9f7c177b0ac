//! Finds what another pod network has left behind on a Kubernetes node. These objects aren't ours
//! to delete, so each finding tells the operator which command to run.

use ipnetwork::IpNetwork;
use netlink::route::MAIN_TABLE;
use netlink::{Handle, RouteFilter};
use node_api::config::Config;
use node_api::names::PROTOCOL;
use node_api::{Problem, Severity, contains};
use node_host::pod_network::PodNetwork;

use crate::membership::Membership;

/// Name prefixes of links that only other pod networks create.
const LINKS: [&str; 7] = [
    "cni0",
    "flannel",
    "vxlan.calico",
    "vxlan-v6.calico",
    "cilium_host",
    "kube-bridge",
    "weave",
];
/// Calico's route protocol numbers: BIRD and Felix.
const CALICO_PROTOCOLS: [u8; 2] = [12, 80];
/// The metric of the kernel's route to a connected IPv6 subnet. For IPv4 it is 0.
const IPV6_SUBNET_METRIC: u32 = 256;

/// Returns a problem if the runtime prefers another network's conflist to ours, except during a
/// migration, when that is intended.
pub(super) fn preceding_conflist(network: &PodNetwork, config: &Config) -> Option<Problem> {
    let PodNetwork::Other { file, plugin } = network else {
        return None;
    };
    if !config.previous_devices.is_empty() {
        return None;
    }
    let file = file.display();
    let cause =
        format!("its name sorts first, so by default the runtime uses {plugin} instead of Heddle");
    let remedy = format!(
        "if that network is in use, follow the manual's migration guide; otherwise run `mv {file} {file}.disabled` on this node"
    );
    Some(Problem::new(file, cause).with_remedy(remedy))
}

/// Another program's route in the main table.
#[derive(Debug)]
pub(super) struct ForeignRoute {
    destination: IpNetwork,
    metric: u32,
    protocol: Option<u8>,
    /// `None` for a route that rejects packets.
    link: Option<String>,
}

/// Returns other programs' routes into the cluster CIDRs, except for routes through the bridge or
/// `previous_devices`.
pub(super) fn routes(config: &Config) -> netlink::Result<Vec<ForeignRoute>> {
    let is_relevant = |destination: IpNetwork, protocol: Option<u8>| {
        protocol != Some(PROTOCOL)
            && config
                .cluster_cidrs
                .iter()
                .any(|range| contains(*range, destination))
    };
    let mut handle = Handle::new()?;
    let mut found = Vec::new();
    for route in handle.routes(RouteFilter::MAIN)? {
        if is_relevant(route.dst, route.protocol)
            && let Some(index) = route.dev
            && let Some(link) = handle.link_by_index(index)?
            && !is_expected(&link.name, config)
        {
            found.push(ForeignRoute {
                destination: route.dst,
                metric: route.priority.unwrap_or_default(),
                protocol: route.protocol,
                link: Some(link.name),
            });
        }
    }
    for route in handle.reject_routes()? {
        if route.table == MAIN_TABLE && is_relevant(route.dst, Some(route.protocol)) {
            found.push(ForeignRoute {
                destination: route.dst,
                metric: route.priority,
                protocol: Some(route.protocol),
                link: None,
            });
        }
    }
    Ok(found)
}

/// Whether routes through this link are expected. The kernel adds routes for the addresses on our
/// own links.
fn is_expected(link: &str, config: &Config) -> bool {
    link == config.bridge
        || link.contains(".heddle")
        || config.previous_devices.iter().any(|name| name == link)
}

impl ForeignRoute {
    /// Reports which node's pod traffic this route captures, or `None` if it is harmless.
    ///
    /// The node becomes unready if the route is a leftover, or captures more than a single address
    /// of its own pods. Anything else is only a warning: a VPN's route, say, may exist on every
    /// node, and they must not all become unready when a new node gets that range.
    pub fn effect(&self, membership: &Membership) -> Option<(Severity, Problem)> {
        let is_for_one_address = self.destination == IpNetwork::from(self.destination.ip());
        // Calico routes whole blocks. A route to a single pod more likely comes from the operator's
        // own BIRD.
        let is_calico_block = !is_for_one_address
            && self
                .protocol
                .is_some_and(|number| CALICO_PROTOCOLS.contains(&number));
        let is_leftover = is_calico_block || self.leftover_link().is_some();
        let severity = |is_fatal| {
            if is_fatal {
                Severity::Error
            } else {
                Severity::Warning
            }
        };
        if membership
            .own_cidrs
            .iter()
            .any(|cidr| self.hides_bridge(*cidr))
        {
            return Some((
                severity(is_leftover || !is_for_one_address),
                self.problem("this node"),
            ));
        }
        let peer = membership
            .nodes
            .iter()
            .find(|node| node.pod_cidrs.iter().any(|cidr| self.diverts(*cidr)))?;
        Some((severity(is_leftover), self.problem(&peer.name)))
    }

    fn hides_bridge(&self, cidr: IpNetwork) -> bool {
        let metric_of_bridge = if cidr.is_ipv4() {
            0
        } else {
            IPV6_SUBNET_METRIC
        };
        contains(cidr, self.destination)
            && (self.destination != cidr || self.metric <= metric_of_bridge)
    }

    /// Whether the route diverts traffic for a peer's `cidr`. A route to exactly that CIDR may be
    /// legitimate, installed by a routing daemon.
    fn diverts(&self, cidr: IpNetwork) -> bool {
        contains(cidr, self.destination)
            && (self.destination != cidr || self.leftover_link().is_some())
    }

    fn leftover_link(&self) -> Option<&str> {
        self.link
            .as_deref()
            .filter(|name| LINKS.iter().any(|start| name.starts_with(start)))
    }

    fn problem(&self, node: &str) -> Problem {
        let route = match &self.link {
            Some(link) => format!("{} dev {link}", self.destination),
            None => format!(
                "{} proto {}",
                self.destination,
                self.protocol.unwrap_or_default()
            ),
        };
        let command = match self.leftover_link() {
            Some(link) => format!("ip link delete {link}"),
            None => format!("ip route delete {route}"),
        };
        Problem::new(
            format!("route {route}"),
            format!("another program's route takes the packets for pods of {node}"),
        )
        .with_remedy(format!(
            "if an earlier pod network has left it, run `{command}` on this node"
        ))
    }
}
