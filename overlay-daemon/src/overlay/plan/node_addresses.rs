//! Plans the routes through which pods reach an encrypted peer's underlay addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use gossip::transit::is_private;
use ipnetwork::IpNetwork;
use node_api::Node;
use node_api::names::NODE_TABLE;

use super::{Desired, PeerPaths, PeerRoute};
use crate::overlay::underlay::Underlay;
use crate::overlay::wireguard::state::TunnelPeer;
use crate::overlay::wireguard::tunnel_device::TunnelDevice;

/// Returns the peer's underlay addresses that pods may reach through the tunnel. Leaves out any
/// address that, from this node, could also lead to a different host.
pub(super) fn of(peer: &Node, tunnel: &TunnelPeer, underlay: &Underlay) -> BTreeSet<IpAddr> {
    let tunnels = underlay.tunnels.as_deref();
    let is_hidden = tunnels
        .and_then(|state| state.transit.as_deref()?.peers.get(&peer.name))
        .is_some_and(|node| node.is_hidden);
    let findings = &underlay.findings;
    // Kubernetes names a Node by its InternalIP, so that address stands for the Node in any LAN.
    if findings.behind_nat.hidden.contains(&peer.name) {
        return peer.endpoints.iter().copied().collect();
    }
    let is_own = |ip: &IpAddr| {
        if findings.translated.contains(ip) {
            // This is a NAT router's address, whose other ports may lead to other hosts.
            false
        } else if is_hidden {
            // A host on our own LAN may have the same address as a hidden peer, so only use the
            // address that the tunnel dials directly.
            tunnel.device == TunnelDevice::Direct && tunnel.dialed() == Some(*ip)
        } else {
            // If the peer's site is reachable only over the other address family, its private
            // address may belong to an unrelated host on our LAN.
            !(is_private(*ip) && findings.unreachable.contains(ip))
        }
    };
    let dialed = peer.endpoints.iter().copied().filter(is_own);
    let inner = findings.behind_nat.inner_addresses.get(&peer.name);
    dialed.chain(inner.into_iter().flatten().copied()).collect()
}

impl Desired {
    /// Adds a route for each of the peer's `addresses`, with the same nexthop as the peer's pod
    /// CIDR of that family. Does nothing unless we reach the peer through the tunnel.
    pub(super) fn add_node_routes(&mut self, addresses: &BTreeSet<IpAddr>, paths: &PeerPaths) {
        if paths.tunnel.is_none() {
            return;
        }
        for &ip in addresses {
            let subnet = paths.cidrs().find(|cidr| cidr.is_ipv4() == ip.is_ipv4());
            if let Some(&route) = subnet.and_then(|subnet| self.routes.get(subnet)) {
                let table = Some(NODE_TABLE);
                self.routes.insert(ip.into(), PeerRoute { table, ..route });
                self.firewall.encrypted_nodes.insert(ip);
                if paths.is_hidden
                    && paths.lan_endpoint.is_none()
                    && self.firewall.may_have_hidden_nodes()
                {
                    self.firewall.hidden_nodes.insert(ip);
                }
            }
        }
    }

    /// Reverts [`Self::add_node_routes`].
    pub(super) fn remove_node_routes(&mut self, peer: &Node) {
        for ip in &peer.endpoints {
            self.firewall.hidden_nodes.remove(ip);
            if self.firewall.encrypted_nodes.remove(ip) {
                self.routes.remove(&IpNetwork::from(*ip));
            }
        }
    }
}
