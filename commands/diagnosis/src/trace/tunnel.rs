//! A WireGuard device: the peer that it selects for a packet.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use ipnetwork::IpNetwork;
use netlink::wireguard;
use node_api::tunnel_keys::encode_key;

use super::result::Hop;
use super::tracer::{REPAIRED_BY_DAEMON, Step, Tracer};
use super::underlay::Egress;

/// After this time without a handshake, WireGuard discards the keys of a connection (`REJECT_AFTER_TIME` in
/// drivers/net/wireguard/messages.h). It requires a new handshake for the next packet.
const SESSION_TIME: Duration = Duration::from_secs(180);

impl Tracer<'_> {
    /// Returns the outer destination address.
    pub(super) fn encrypt(&mut self, egress: &Egress) -> Step<IpAddr> {
        let name = &egress.dev.name;
        let device =
            wireguard::Handle::new().and_then(|mut handle| handle.device(egress.dev.index));
        let device = self.require("node", "WireGuard device", device)?;
        let device = device.unwrap_or_default();
        let prefix = |networks: &std::collections::BTreeSet<IpNetwork>| {
            let matching = networks
                .iter()
                .filter(|network| network.contains(egress.dst));
            matching.map(IpNetwork::prefix).max()
        };
        let peers = device.peers.iter();
        let peer = peers
            .filter_map(|(key, peer)| Some((prefix(&peer.allowed_ips)?, key, peer)))
            .max_by_key(|(prefix, ..)| *prefix);
        let hop = Hop::new("node", format!("peer of {name}"), "").owned(true);
        let Some((_, key, peer)) = peer else {
            let reason = format!("{name} has no peer for {}", egress.dst);
            self.pass(hop.lost(reason, REPAIRED_BY_DAEMON))?;
            return Step::Break(());
        };
        let Some(endpoint) = peer.endpoint else {
            let reason = format!("{name} does not know the underlay address of the peer");
            self.pass(hop.lost(reason, REPAIRED_BY_DAEMON))?;
            return Step::Break(());
        };
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let age = peer
            .last_handshake
            .map(|time| now.unwrap_or_default().saturating_sub(time));
        let handshake = match age {
            None => "no handshake yet".to_owned(),
            Some(age) if age > SESSION_TIME => "a new handshake is necessary".to_owned(),
            Some(age) => format!("last handshake {} s ago", age.as_secs()),
        };
        self.pass(Hop {
            effect: format!("key {}, {handshake}", encode_key(key)),
            ..hop
        })?;
        self.interface("node", &egress.dev, &format!("encrypted, to {endpoint}"))?;
        Step::Continue(endpoint.ip())
    }
}
