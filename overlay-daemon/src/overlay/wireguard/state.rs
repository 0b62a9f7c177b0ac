//! What the paths through WireGuard devices depend on.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use model::TunnelKeys;
use netlink::wireguard::PublicKey;

/// A peer of the devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TunnelPeer {
    /// Its public keys.
    pub keys: TunnelKeys,
    /// Its underlay address.
    pub endpoint: IpAddr,
    /// Its pod CIDRs.
    pub allowed_ips: BTreeSet<IpNetwork>,
}

/// What the paths to peers depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TunnelState {
    /// The public keys of this node.
    pub own: TunnelKeys,
    /// Whether the devices can have IPv6 addresses.
    pub has_ipv6: bool,
    /// The keys of the peers with which each device has completed a handshake.
    pub established: [BTreeSet<PublicKey>; 2],
}

impl TunnelState {
    /// The device that should carry the traffic to a peer with these keys.
    pub fn preferred(&self, peer: &TunnelKeys) -> usize {
        usize::from(self.own.uses_second || peer.uses_second)
    }

    /// Whether a device must have a peer with these keys. The second one gets it only for a key rotation, because each peer costs the
    /// kernel a handshake and memory.
    pub fn needs(&self, device: usize, peer: &TunnelKeys) -> bool {
        device == 0 || self.own.is_rotating() || peer.is_rotating()
    }

    /// Whether a handshake with one of these peers is missing, for each device.
    pub fn lacks_handshakes(&self, peers: &BTreeMap<String, TunnelPeer>) -> [bool; 2] {
        [0, 1].map(|device| {
            let mut peers = peers.values();
            peers.any(|peer| {
                self.needs(device, &peer.keys) && !self.is_established(device, &peer.keys)
            })
        })
    }

    /// Whether a device has completed a handshake with this peer.
    pub fn is_established(&self, device: usize, peer: &TunnelKeys) -> bool {
        self.established[device].contains(&peer.keys[device])
    }
}
