//! Traces through a WireGuard device, showing which peer it selects for a packet.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use ipnetwork::IpNetwork;
use netlink::wireguard;
use node_api::tunnel_keys::encode_key;

use super::result::Hop;
use super::tracer::{REPAIRED_BY_DAEMON, Step, Tracer};
use super::underlay::Egress;

/// After this time without a handshake, WireGuard discards the keys of a connection
/// (`REJECT_AFTER_TIME` in drivers/net/wireguard/messages.h). It requires a new handshake for the
/// next packet.
const SESSION_TIME: Duration = Duration::from_secs(180);

impl Tracer<'_> {
    /// Appends the hops for the WireGuard peer and the device of `egress`. Returns the outer
    /// destination address.
    pub(super) fn encrypt(&mut self, egress: &Egress) -> Step<IpAddr> {
        let name = &egress.dev.name;
        let device =
            wireguard::Handle::new().and_then(|mut handle| handle.device(egress.dev.index));
        // A device that has just been deleted is treated as one without peers.
        let device = self
            .require("node", "WireGuard device", device)?
            .unwrap_or_default();
        // WireGuard selects the peer with the longest prefix that contains the destination.
        let selected = device
            .peers
            .iter()
            .filter_map(|(key, peer)| Some((longest_prefix(peer, egress.dst)?, key, peer)))
            .max_by_key(|(prefix, ..)| *prefix);
        let hop = Hop::new("node", format!("peer of {name}"), "").of_heddle();
        let Some((_prefix, key, peer)) = selected else {
            let reason = format!("{name} has no peer for {}", egress.dst);
            return self.end_at(hop.lost(reason, REPAIRED_BY_DAEMON));
        };
        let Some(endpoint) = peer.endpoint else {
            if let Some((node, _)) = self.owner(egress.dst).filter(|(_, peer)| peer.is_hidden) {
                let reason = format!("{node} is behind NAT, and has not connected to this node");
                return self.end_at(hop.lost(reason, format!("heddle doctor on {node}")));
            }
            let reason = format!("{name} does not know the underlay address of the peer");
            return self.end_at(hop.lost(reason, REPAIRED_BY_DAEMON));
        };
        let handshake = describe_handshake(peer);
        self.pass(Hop {
            effect: format!("key {}, {handshake}", encode_key(key)),
            ..hop
        })?;
        self.pass_interface("node", &egress.dev, &format!("encrypted, to {endpoint}"))?;
        Step::Continue(endpoint.ip())
    }
}

/// The length of the longest prefix among the peer's allowed addresses that contains `dst`.
fn longest_prefix(peer: &wireguard::Peer, dst: IpAddr) -> Option<u8> {
    peer.allowed_ips
        .iter()
        .filter(|network| network.contains(dst))
        .map(IpNetwork::prefix)
        .max()
}

fn describe_handshake(peer: &wireguard::Peer) -> String {
    let Some(last_handshake) = peer.last_handshake else {
        return "no handshake yet".to_owned();
    };
    // If the clock is before 1970, the handshake is shown as new. This text doesn't affect the
    // trace's result.
    let now = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let age = now.saturating_sub(last_handshake);
    if age > SESSION_TIME {
        "a new handshake is necessary".to_owned()
    } else {
        format!("last handshake {} s ago", age.as_secs())
    }
}
