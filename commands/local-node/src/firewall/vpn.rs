//! Decides whether other nodes reach this host only through a VPN, so that its ports can stay
//! closed on the other interfaces.

use std::net::{IpAddr, SocketAddr};

use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::{Handle, RouteFilter};
use node_api::config::{Config, MembershipKind};
use node_api::contains;
use node_api::status::Status;
use overlay_daemon::inspect::{self, Uplink, Vpn};

use crate::packet_filter::interface_to;

/// The VPN interfaces on which the node-to-node ports must be open. Returns `None` if the ports
/// must be open on all interfaces. `status` supplies the peers' addresses.
pub fn vpn_interfaces(
    route: &mut Handle,
    config: &Config,
    status: Option<&Status>,
) -> netlink::Result<Option<Vec<String>>> {
    let expects_other_paths = config.public_address.is_some()
        || config.bgp.is_some()
        || config.membership == MembershipKind::Kubernetes;
    if config.underlay.is_none() || expects_other_paths {
        return Ok(None);
    }
    // A stopped VPN has no interface or no address, and its outage must not open the host.
    let Ok(uplink) = inspect::uplink(route, config) else {
        let configured = config.underlay_interface().map(str::to_owned);
        return Ok(Some(Vec::from_iter(configured)));
    };
    if !uplink.is_vpn {
        return Ok(None);
    }
    let tunnels = tunnels(route, &uplink, config)?;
    let others = nodes_on_other_interfaces(route, &uplink, config, status)?;
    let is_only_path = others.iter().all(|(_, name)| tunnels.contains(name));
    Ok(is_only_path.then_some(tunnels))
}

/// The interfaces of the uplink's VPN, starting with the uplink. Some VPNs have one interface per
/// peer, so this includes every VPN interface with an address or a route inside the VPN's ranges.
fn tunnels(route: &mut Handle, uplink: &Uplink, config: &Config) -> netlink::Result<Vec<String>> {
    let mut ranges = uplink.vpn_ranges.clone();
    ranges.extend(config.underlay_network());
    let is_inside = |network: IpNetwork| ranges.iter().any(|range| contains(*range, network));
    let mut names = vec![uplink.name.clone()];
    for vpn in Vpn::all(route)? {
        // The link may have just been deleted.
        let Some(link) = route.link(&vpn.name)? else {
            continue;
        };
        let routes = route.routes(RouteFilter::link(link.index))?;
        let has_route = routes.iter().any(|route| is_inside(route.dst));
        let has_address = vpn.addresses.iter().any(|it| is_inside(it.ip().into()));
        if vpn.name != uplink.name && (has_route || has_address) {
            names.push(vpn.name);
        }
    }
    Ok(names)
}

/// Finds the interfaces besides the uplink that lead to other nodes. Such nodes are outside the
/// uplink's VPN, or behind another interface of that VPN. Returns each interface with one node's
/// address, or nothing if the uplink is not a VPN.
pub(super) fn nodes_on_other_interfaces(
    route: &mut Handle,
    uplink: &Uplink,
    config: &Config,
    status: Option<&Status>,
) -> netlink::Result<Vec<(IpAddr, String)>> {
    if !uplink.is_vpn {
        return Ok(Vec::new());
    }
    let tunnels = tunnels(route, uplink, config)?;
    // A joining host has no peers yet, but it knows the electors.
    let electors = config.electors.iter().filter_map(|elector| ip_of(elector));
    let peers = status.iter().flat_map(|status| status.peers.values());
    Ok(electors
        .chain(peers.filter_map(|peer| peer.endpoint))
        .filter_map(|ip| Some((ip, interface_to(route, ip)?)))
        .filter(|(_, interface)| *interface != uplink.name && interface != "lo")
        // While the VPN is down, the route lookup for a VPN address finds the default route. That
        // route does not really lead to the node, so skip such addresses.
        .filter(|(ip, interface)| !uplink.is_in_vpn(*ip) || tunnels.contains(interface))
        .unique_by(|(_, interface)| interface.clone())
        .collect())
}

/// The address in `IP` or `IP:PORT`; `None` for a hostname.
fn ip_of(node: &str) -> Option<IpAddr> {
    let with_port = node.parse::<SocketAddr>().map(|address| address.ip());
    with_port.or_else(|_| node.parse()).ok()
}
