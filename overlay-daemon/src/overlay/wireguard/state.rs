//! The state that WireGuard paths are planned from, and the choice of device for each peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use gossip::{Lane, NodeId};
use ipnetwork::IpNetwork;
use netlink::wireguard::PublicKey;
use node_api::TunnelKeys;

use super::pairs::{KeySlot, Pair, TunnelDevice};
use crate::membership::sites::{Transit, TransitNode};
use crate::overlay::detours::Detours;

/// Where a device sends the packets for a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// To the device's port at this address.
    Host(IpAddr),
    /// To the source of the peer's last packet.
    Learned,
    /// To this port on a NAT router, in an attempt at hole punching.
    Attempt(SocketAddr),
    /// Like [`Self::Learned`], but starting from an address where hole punching succeeded.
    Punched(SocketAddr),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TunnelPeer {
    pub keys: TunnelKeys,
    /// The endpoint for the direct devices, or `None` if the peer is only reachable through a
    /// relay.
    direct: Option<Endpoint>,
    /// The relay, and the peer's address on its lane.
    pub relay: Option<(NodeId, IpAddr)>,
    /// The device pair that carries pod traffic.
    pub pair: Pair,
    pub pod_cidrs: BTreeSet<IpNetwork>,
    /// The transit addresses behind the direct tunnel.
    pub transit_ips: BTreeSet<IpNetwork>,
}

impl TunnelPeer {
    /// The peer's endpoint on `device`, or `None` if that device doesn't serve this peer.
    pub fn endpoint(&self, device: TunnelDevice) -> Option<Endpoint> {
        match (device.pair, device.key) {
            (Pair::Direct, KeySlot::First) => self.direct,
            (Pair::Direct, KeySlot::Second) => match self.direct? {
                Endpoint::Host(_) | Endpoint::Learned => self.direct,
                // Hole punching only covers the first device's port.
                Endpoint::Attempt(_) | Endpoint::Punched(_) => None,
            },
            (Pair::Relayed, _) => self.relay.map(|(_, address)| Endpoint::Host(address)),
        }
    }

    /// The underlay address to which direct packets are sent, if it is known.
    pub fn dialed(&self) -> Option<IpAddr> {
        match self.direct? {
            Endpoint::Host(ip) => Some(ip),
            Endpoint::Punched(address) => Some(address.ip()),
            Endpoint::Learned | Endpoint::Attempt(_) => None,
        }
    }

    /// The destinations that a device sends to the peer, and the sources that it accepts from it.
    pub fn allowed_ips(&self, device: TunnelDevice) -> BTreeSet<IpNetwork> {
        let mut allowed = self.pod_cidrs.clone();
        if device.pair == Pair::Direct {
            allowed.extend(&self.transit_ips);
        }
        allowed
    }

    /// The relay that carries pod traffic. `None` if there is no relay, or it is only a standby.
    pub fn relay_in_use(&self) -> Option<NodeId> {
        let (relay, _) = self.relay?;
        (self.pair == Pair::Relayed).then_some(relay)
    }
}

/// The WireGuard state that the paths to peers depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TunnelState {
    /// The public keys of this node.
    pub own: TunnelKeys,
    /// Whether the devices can have IPv6 addresses.
    pub has_ipv6: bool,
    /// The keys of the peers with which each device has completed a handshake.
    pub established: [BTreeSet<PublicKey>; 4],
    /// `None` if the cluster has no relays.
    pub transit: Option<Arc<Transit>>,
    pub detours: Arc<Detours>,
}

/// The transit addresses reached through a peer's direct tunnel: the peer's address on the direct
/// lane, its address on our lane if we are a relay, and its whole lane if it is a relay.
fn transit_ips(transit: &Transit, peer: NodeId) -> BTreeSet<IpNetwork> {
    let mut ranges = BTreeSet::from([IpNetwork::from(peer.address(Lane::DIRECT))]);
    if transit.relays.contains_key(&transit.own.id) {
        ranges.insert(peer.address(Lane::through(transit.own.id)).into());
    }
    if transit.relays.contains_key(&peer) {
        ranges.insert(Lane::through(peer).range());
    }
    ranges
}

impl TunnelState {
    /// Builds the WireGuard peer for a node, without its pod CIDRs. Returns `None` if no device can
    /// reach it.
    pub fn peer(
        &self,
        name: &str,
        keys: TunnelKeys,
        address: Option<IpAddr>,
    ) -> Option<TunnelPeer> {
        let mut peer = TunnelPeer {
            keys,
            direct: address.map(Endpoint::Host),
            relay: None,
            pair: Pair::Direct,
            pod_cidrs: BTreeSet::new(),
            transit_ips: BTreeSet::new(),
        };
        // Transit addresses are IPv6.
        if self.has_ipv6
            && let Some(transit) = self.transit.as_deref()
            && let Some(node) = transit.peers.get(name)
        {
            self.add_transit(&mut peer, transit, *node);
        }
        let is_reachable = peer.endpoint(peer.pair.device(KeySlot::First)).is_some();
        is_reachable.then_some(peer)
    }

    /// Fills in a peer's relay-related fields: its direct endpoint if it is hidden, its relay, the
    /// device pair to use, and its transit addresses.
    fn add_transit(&self, peer: &mut TunnelPeer, transit: &Transit, node: TransitNode) {
        let detour = self.detours.get(&node.id).copied().unwrap_or_default();
        let are_both_hidden = transit.are_both_hidden(node);
        // Between two hidden nodes, the detour's endpoint is still being tried as long as they use
        // a relay. Otherwise it is known to work.
        if are_both_hidden && detour.is_relayed {
            peer.direct = detour.endpoint.map(Endpoint::Attempt);
        } else if are_both_hidden {
            peer.direct = detour.endpoint.map(Endpoint::Punched);
        } else if node.is_hidden {
            peer.direct = Some(Endpoint::Learned);
        }
        // Only the first device has a punched port, so the path is unusable during a key rotation
        // and before a handshake.
        let is_punch_unusable = are_both_hidden
            && (self.is_rotating(&peer.keys)
                || !self.is_established(TunnelDevice::FIRST_DIRECT, &peer.keys));
        let needs_relay = detour.is_relayed || is_punch_unusable || peer.direct.is_none();
        let mut relay = detour
            .relay
            .filter(|relay| transit.relays.contains_key(relay));
        if relay.is_none() && needs_relay {
            relay = transit.relays_to(node.id).first().copied();
        }
        peer.relay = relay.map(|relay| (relay, node.id.address(Lane::through(relay))));
        if needs_relay && relay.is_some() {
            peer.pair = Pair::Relayed;
        }
        peer.transit_ips = transit_ips(transit, node.id);
    }

    /// This node's address on each lane.
    pub fn transit_addresses(&self) -> impl Iterator<Item = IpNetwork> {
        self.transit.iter().flat_map(|transit| {
            let lanes = transit
                .relays
                .keys()
                .map(|relay| Lane::through(*relay))
                .chain([Lane::DIRECT]);
            lanes.map(|lane| transit.own.id.address(lane).into())
        })
    }

    /// Picks the device in `pair` that carries packets to a peer. The two nodes' keys determine the
    /// preferred device, which is used unless only the other one has completed a handshake. Returns
    /// `None` if neither device serves the peer.
    pub fn device(&self, pair: Pair, peer: &TunnelPeer) -> Option<TunnelDevice> {
        let [first, second] = pair.devices();
        let by_preference = if self.own.uses_second || peer.keys.uses_second {
            [second, first]
        } else {
            [first, second]
        };
        let candidates = || {
            by_preference
                .into_iter()
                .filter(|device| peer.endpoint(*device).is_some())
        };
        let established = candidates().find(|device| self.is_established(*device, &peer.keys));
        established.or_else(|| candidates().next())
    }

    /// Whether `device` must be configured with this peer. A pair's second device only needs it
    /// during a key rotation, because each peer costs the kernel a handshake and memory.
    pub fn needs(&self, device: TunnelDevice, peer: &TunnelKeys) -> bool {
        device.key == KeySlot::First || self.is_rotating(peer)
    }

    /// Whether this node or the peer with these keys is replacing its key.
    fn is_rotating(&self, peer: &TunnelKeys) -> bool {
        self.own.is_rotating() || peer.is_rotating()
    }

    /// For each key slot, whether any of `peers` still lacks a handshake on its path.
    pub fn lacks_handshakes(&self, peers: &BTreeMap<String, TunnelPeer>) -> [bool; 2] {
        KeySlot::BOTH.map(|key| peers.values().any(|peer| self.lacks_handshake(peer, key)))
    }

    /// Whether `peer` still lacks a handshake that it needs for this key slot.
    fn lacks_handshake(&self, peer: &TunnelPeer, key: KeySlot) -> bool {
        // A punched path carries packets again as soon as it has a handshake.
        let is_punched = matches!(
            peer.endpoint(Pair::Direct.device(key)),
            Some(Endpoint::Punched(_))
        ) && !self.is_rotating(&peer.keys);
        let device = if is_punched {
            TunnelDevice::FIRST_DIRECT
        } else {
            peer.pair.device(key)
        };
        self.needs(device, &peer.keys) && !self.is_established(device, &peer.keys)
    }

    /// Whether a device has completed a handshake with this peer.
    pub fn is_established(&self, device: TunnelDevice, peer: &TunnelKeys) -> bool {
        self.established[device.position()].contains(&device.public_key(peer))
    }
}
