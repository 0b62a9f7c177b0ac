//! Reads the signs of a working network from this node's files and routes.

use std::net::IpAddr;
use std::path::Path;

use ipnetwork::IpNetwork;
use netlink::{Handle, Route, RouteFilter};
use node_api::names::PROTOCOL;
use node_api::{contains, overlap};
use node_host::conflists;
use serde_json::Value;
use tokio::task::spawn_blocking;
use tracing::debug;

use super::Sign;
use crate::membership::Membership;

/// The DaemonSet mounts the node's plugins here, whichever directory the node has.
const PLUGIN_DIRECTORY: &str = "/opt/cni/bin";
/// Every node has these plugins, so their presence says nothing about a network.
const STANDARD_PLUGINS: [&str; 2] = ["bridge", "ptp"];
/// The runtimes' example conflists give every node the same IPv4 subnet of this size.
const EXAMPLE_PREFIX: u8 = 16;
/// Parts of the names of other networks' tunnel devices.
const TUNNELS: [&str; 4] = ["calico", "cilium", "flannel", "weave"];

/// Whether a network has installed its own plugin on this node.
pub(super) fn is_installed(plugin: &str) -> bool {
    !STANDARD_PLUGINS.contains(&plugin) && Path::new(PLUGIN_DIRECTORY).join(plugin).exists()
}

/// Whether a conflist takes its addresses from the LAN's DHCP server, or from ranges that were chosen
/// for this node. Such pods can work without any route on the node: they may be bridged to the LAN,
/// or its router may have the routes.
pub(super) fn assigns_routed_addresses(file: &Path, own_cidrs: &[IpNetwork]) -> bool {
    let configuration = conflists::read(file);
    let mut plugins = conflists::plugins(&configuration);
    plugins.any(|plugin| has_routed_addresses(&plugin["ipam"], own_cidrs))
}

fn has_routed_addresses(ipam: &Value, own_cidrs: &[IpNetwork]) -> bool {
    let range_sets = ipam["ranges"].as_array().into_iter().flatten();
    let ranges = range_sets.filter_map(Value::as_array).flatten();
    let ranges: Vec<(&Value, IpNetwork)> = ranges
        .chain([ipam])
        .filter_map(|range| Some((range, range["subnet"].as_str()?.parse().ok()?)))
        .collect();
    let is_own = |subnet| own_cidrs.iter().any(|cidr| contains(*cidr, subnet));
    let has_own = ranges.iter().any(|(_, subnet)| is_own(*subnet));
    let has_example = ranges
        .iter()
        .any(|(range, subnet)| resembles_example(range, *subnet));
    let is_hand_made = !ranges.is_empty() && !has_example;
    ipam["type"] == "dhcp" || has_own || is_hand_made
}

/// Whether a range is too large to be one node's share of a network.
fn resembles_example(range: &Value, subnet: IpNetwork) -> bool {
    let is_whole = range["rangeStart"].is_null() && range["rangeEnd"].is_null();
    is_whole && subnet.is_ipv4() && subnet.prefix() <= EXAMPLE_PREFIX
}

fn is_tunnel(link: &str) -> bool {
    TUNNELS.iter().any(|network| link.contains(network))
}

/// The other nodes' pod ranges and addresses, which a pod network's routes would point to.
pub(super) struct OtherNodes {
    /// The peers' pod CIDRs, and the cluster CIDRs for the Nodes that have no daemon.
    pod_ranges: Vec<IpNetwork>,
    own_cidrs: Vec<IpNetwork>,
    addresses: Vec<IpAddr>,
}

impl OtherNodes {
    pub fn new(membership: &Membership, cluster_cidrs: &[IpNetwork]) -> Self {
        let peers = || membership.nodes.iter();
        let peer_cidrs = peers().flat_map(|peer| &peer.pod_cidrs);
        Self {
            pod_ranges: cluster_cidrs.iter().chain(peer_cidrs).copied().collect(),
            own_cidrs: membership.own_cidrs.clone(),
            addresses: peers().flat_map(|peer| &peer.endpoints).copied().collect(),
        }
    }

    /// Looks for another program's route to the other nodes' pods. Searches all routing tables,
    /// because VPNs such as Tailscale use their own. Another network's tunnel device also counts,
    /// since its routes may lead to a range that Kubernetes doesn't know.
    pub async fn find_foreign_route(self) -> Sign {
        let search = move || -> netlink::Result<bool> {
            let mut handle = Handle::new()?;
            if handle.links()?.iter().any(|link| is_tunnel(&link.name)) {
                return Ok(true);
            }
            let routes = handle.routes(RouteFilter::default())?;
            let mut foreign = routes
                .iter()
                .filter(|route| route.protocol != Some(PROTOCOL));
            Ok(foreign.any(|route| self.are_reached_by(route)))
        };
        match spawn_blocking(search).await {
            Ok(Ok(is_found)) => Sign::of(is_found),
            failure => {
                debug!(?failure, "cannot look for another network's routes");
                Sign::Unreadable
            }
        }
    }

    /// A hand-made network may ignore the Nodes' pod CIDRs, so a node as the gateway counts too.
    fn are_reached_by(&self, route: &Route) -> bool {
        let is_default = route.dst.prefix() == 0;
        let is_local = self.own_cidrs.iter().any(|own| contains(*own, route.dst));
        let is_for_pods = self.pod_ranges.iter().any(|pods| overlap(*pods, route.dst));
        let is_via_node = route.gw.is_some_and(|ip| self.addresses.contains(&ip));
        !is_default && !is_local && (is_for_pods || is_via_node)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn addresses_chosen_for_the_node_or_from_dhcp_are_routed() {
        let own_cidrs = ["10.32.1.0/24".parse().unwrap()];
        let ranges = |subnet| json!({"ranges": [[{"subnet": "fd00::/64"}], [{"subnet": subnet}]]});
        for (ipam, expected) in [
            (ranges("10.32.1.0/24"), true),
            (json!({"subnet": "10.32.1.128/25"}), true),
            (json!({"type": "dhcp"}), true),
            (ranges("10.200.1.0/24"), true),
            (json!({"subnet": "fd00:1::/64"}), true),
            (
                json!({"subnet": "10.0.0.0/16", "rangeEnd": "10.0.0.9"}),
                true,
            ),
            (ranges("10.88.0.0/16"), false),
            // Every node would assign the same addresses.
            (ranges("10.32.0.0/16"), false),
            (json!({"subnet": 7, "ranges": [{}, "none"]}), false),
            (Value::Null, false),
        ] {
            assert_eq!(has_routed_addresses(&ipam, &own_cidrs), expected, "{ipam}");
        }
    }

    #[test]
    fn a_route_reaches_other_nodes_by_its_destination_or_its_gateway() {
        let nodes = OtherNodes {
            pod_ranges: vec!["10.32.0.0/16".parse().unwrap()],
            own_cidrs: vec!["10.32.1.0/24".parse().unwrap()],
            addresses: vec!["192.0.1.12".parse().unwrap()],
        };
        for (destination, gateway, expected) in [
            ("10.32.2.0/24", "192.0.1.1", true),
            ("10.32.2.64/26", "", true),
            ("10.32.0.0/16", "", true),
            ("10.200.2.0/24", "192.0.1.12", true),
            ("10.88.0.0/16", "", false),
            ("10.32.1.0/24", "", false),
            ("192.0.1.0/24", "", false),
            ("0.0.0.0/0", "192.0.1.12", false),
        ] {
            let route = Route {
                gw: gateway.parse().ok(),
                ..Route::to(destination.parse().unwrap())
            };
            assert_eq!(nodes.are_reached_by(&route), expected, "{destination}");
        }
    }
}
