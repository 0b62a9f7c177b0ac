//! Unencrypted traffic that probably crosses the internet.

use netlink::Handle;
use node_api::Problem;
use node_api::config::{Config, Encryption, MembershipKind};
use node_api::status::Status;
use overlay_daemon::commands::is_private;
use overlay_daemon::inspect;

/// The warning for a cluster of hosts in which this node or a peer uses a public address.
pub fn plain_public_traffic(config: &Config, status: Option<&Status>) -> Option<Problem> {
    if config.encryption != Encryption::Off || config.membership != MembershipKind::Gossip {
        return None;
    }
    // Without an uplink, there is no traffic. Hosts in a LAN often have a global IPv6 address too,
    // so only the first address counts.
    let own = inspect::uplink(&mut Handle::new().ok()?, config)
        .ok()?
        .endpoints;
    let peers = status.iter().flat_map(|status| status.peers.values());
    let mut addresses = own
        .into_iter()
        .take(1)
        .chain(peers.filter_map(|peer| peer.endpoint));
    let is_public = config.public_address.is_some() || addresses.any(|ip| !is_private(ip));
    is_public.then(|| {
        Problem::new("encryption", "the nodes use public addresses without it, so others can read and forge the containers' traffic")
            .with_remedy("create the cluster with `heddle init --encrypt`, or run `heddle config set encryption preferred` on all nodes, and then the same with `required`")
    })
}
