//! Decides whether other nodes reach this host only through a VPN, so that its ports can stay
//! closed on the other interfaces.

use std::net::{IpAddr, SocketAddr};

use itertools::Itertools;
use netlink::Handle;
use node_api::config::{Config, MembershipKind};
use node_api::status::Status;
use overlay_daemon::inspect::{self, Uplink};

use crate::packet_filter::interface_to;

/// The VPN interface to which the ports for other nodes are restricted; `None` if they must be open
/// on all interfaces. `status` supplies the addresses of the peers.
pub fn vpn_interface(
    route: &mut Handle,
    config: &Config,
    status: Option<&Status>,
) -> Option<String> {
    let interface = config.underlay.clone()?;
    let expects_other_paths = config.public_address.is_some()
        || config.bgp.is_some()
        || config.membership == MembershipKind::Kubernetes;
    if expects_other_paths {
        return None;
    }
    // A stopped VPN has no interface or no address, and its outage must not open the host.
    let Ok(uplink) = inspect::uplink(route, config) else {
        return Some(interface);
    };
    let is_only_path = uplink.is_vpn && nodes_outside(route, &uplink, config, status).is_empty();
    is_only_path.then_some(interface)
}

/// Nodes that are outside the uplink's VPN, such as those in the LAN of a VPN gateway: an address
/// for each interface that leads to some. Empty if the uplink is not a VPN.
pub(super) fn nodes_outside(
    route: &mut Handle,
    uplink: &Uplink,
    config: &Config,
    status: Option<&Status>,
) -> Vec<(IpAddr, String)> {
    if !uplink.is_vpn {
        return Vec::new();
    }
    // A joining host has no peers yet, but it knows the electors.
    let electors = config.electors.iter().filter_map(|elector| ip_of(elector));
    let peers = status.iter().flat_map(|status| status.peers.values());
    electors
        .chain(peers.filter_map(|peer| peer.endpoint))
        .filter(|ip| !uplink.is_in_vpn(*ip))
        .filter_map(|ip| Some((ip, interface_to(route, ip)?)))
        .filter(|(_, interface)| *interface != uplink.name && interface != "lo")
        .unique_by(|(_, interface)| interface.clone())
        .collect()
}

/// The address in `IP` or `IP:PORT`; `None` for a hostname.
fn ip_of(node: &str) -> Option<IpAddr> {
    let with_port = node.parse::<SocketAddr>().map(|address| address.ip());
    with_port.or_else(|_| node.parse()).ok()
}
