//! Detects unencrypted traffic that probably crosses the internet.

use netlink::Handle;
use node_api::config::{Config, MembershipKind};
use node_api::status::Status;
use overlay_daemon::commands::is_private;
use overlay_daemon::inspect;

/// Whether a gossip cluster runs without encryption even though this node or a peer uses a public
/// address outside a VPN.
pub fn has_plain_public_traffic(config: &Config, status: Option<&Status>) -> bool {
    if config.has_tunnels() || config.membership != MembershipKind::Gossip {
        return false;
    }
    let Ok(mut handle) = Handle::new() else {
        return false;
    };
    // Without an uplink, there is no traffic.
    let Ok(uplink) = inspect::uplink(&mut handle, config) else {
        return false;
    };
    // Hosts in a LAN often have a global IPv6 address too, so only the first address counts.
    let own = uplink.endpoints.iter().copied().take(1);
    let peers = status.iter().flat_map(|status| status.peers.values());
    let mut addresses = own.chain(peers.filter_map(|peer| peer.endpoint));
    config.public_address.is_some() || addresses.any(|ip| !is_private(ip) && !uplink.is_in_vpn(ip))
}
