//! What the paths through WireGuard devices depend on, and which device carries the packets to a peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use gossip::{Lane, NodeId};
use ipnetwork::IpNetwork;
use netlink::wireguard::PublicKey;
use node_api::TunnelKeys;

use crate::membership::sites::{Transit, TransitNode};
use crate::overlay::detours::Detours;

/// The numbers of the first devices for direct and for relayed packets. Each is followed by the device with the second key.
pub const DIRECT: usize = 0;
pub const RELAYED: usize = 2;

/// The key of a device.
pub fn key_of(device: usize, keys: &TunnelKeys) -> &PublicKey {
    &keys.keys[device % 2]
}

/// Where a device sends the packets for a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// To the device's port at this address.
    Host(IpAddr),
    /// To the source of the peer's last packet.
    Learned,
    /// To this port of a router, which may let them pass.
    Attempt(SocketAddr),
    /// As [`Self::Learned`], after that attempt has succeeded.
    Punched(SocketAddr),
}

/// A peer of the devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TunnelPeer {
    /// Its public keys.
    pub keys: TunnelKeys,
    direct: Option<Endpoint>,
    /// The relay, and the peer's address on its lane.
    pub relay: Option<(NodeId, IpAddr)>,
    /// The pair of devices that carries the packets of pods: [`DIRECT`] or [`RELAYED`].
    pub pair: usize,
    pub pod_cidrs: BTreeSet<IpNetwork>,
    /// The transit addresses behind the direct tunnel.
    pub transit_ips: BTreeSet<IpNetwork>,
}

impl TunnelPeer {
    /// `None` if the device does not have this peer. Only the port of the first device is punched.
    pub fn endpoint(&self, device: usize) -> Option<Endpoint> {
        match device {
            DIRECT => self.direct,
            RELAYED.. => self.relay.map(|(_, address)| Endpoint::Host(address)),
            _ => self
                .direct
                .filter(|it| matches!(it, Endpoint::Host(_) | Endpoint::Learned)),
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

    pub fn allowed_ips(&self, device: usize) -> BTreeSet<IpNetwork> {
        let transit = self.transit_ips.iter().filter(|_| device < RELAYED);
        self.pod_cidrs.iter().chain(transit).copied().collect()
    }
}

/// What the paths to peers depend on.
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

impl TunnelState {
    /// The peer with this underlay address, without pod CIDRs. `None` if no device can reach it.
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
            pair: DIRECT,
            pod_cidrs: BTreeSet::new(),
            transit_ips: BTreeSet::new(),
        };
        if let Some(transit) = self.transit.as_deref().filter(|_| self.has_ipv6)
            && let Some(node) = transit.peers.get(name)
        {
            self.add_transit(&mut peer, transit, *node);
        }
        peer.endpoint(peer.pair).map(|_| peer)
    }

    fn add_transit(&self, peer: &mut TunnelPeer, transit: &Transit, node: TransitNode) {
        let detour = self.detours.get(&node.id).copied().unwrap_or_default();
        let mut needs_relay = detour.is_relayed;
        if transit.are_both_hidden(node) {
            peer.direct = detour.endpoint.map(if detour.is_relayed {
                Endpoint::Attempt
            } else {
                Endpoint::Punched
            });
            needs_relay |= self.is_rotating(&peer.keys) || !self.is_established(DIRECT, &peer.keys);
        } else if node.is_hidden {
            peer.direct = Some(Endpoint::Learned);
        }
        needs_relay |= peer.direct.is_none();
        let chosen = detour
            .relay
            .filter(|relay| transit.relays.contains_key(relay));
        let relay =
            chosen.or_else(|| needs_relay.then(|| transit.relays_to(node.id).first().copied())?);
        peer.relay = relay.map(|relay| (relay, node.id.address(Lane::through(relay))));
        if needs_relay && relay.is_some() {
            peer.pair = RELAYED;
        }
        let lane_of = |id: NodeId| transit.relays.contains_key(&id).then(|| Lane::through(id));
        let lanes = [Lane::DIRECT].into_iter().chain(lane_of(transit.own.id));
        peer.transit_ips = lanes
            .map(|lane| node.id.address(lane).into())
            .chain(lane_of(node.id).map(Lane::range))
            .collect();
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

    /// The device of a pair for packets to a peer: one that has completed a handshake, and if possible the one that the keys prefer.
    pub fn device(&self, pair: usize, peer: &TunnelPeer) -> Option<usize> {
        let preferred = usize::from(self.own.uses_second || peer.keys.uses_second);
        [pair + preferred, pair + 1 - preferred]
            .into_iter()
            .filter(|device| peer.endpoint(*device).is_some())
            .min_by_key(|device| !self.is_established(*device, &peer.keys))
    }

    /// Whether a device must have a peer with these keys. The second one of a pair gets it only for a key rotation, because each peer costs
    /// the kernel a handshake and memory.
    pub fn needs(&self, device: usize, peer: &TunnelKeys) -> bool {
        device.is_multiple_of(2) || self.is_rotating(peer)
    }

    fn is_rotating(&self, peer: &TunnelKeys) -> bool {
        self.own.is_rotating() || peer.is_rotating()
    }

    /// Whether a handshake with one of these peers is missing on its path, for each key.
    pub fn lacks_handshakes(&self, peers: &BTreeMap<String, TunnelPeer>) -> [bool; 2] {
        [0, 1].map(|key| {
            peers.values().any(|peer| {
                // A punched path carries packets again as soon as it has a handshake.
                let is_punched = matches!(peer.endpoint(key), Some(Endpoint::Punched(_)))
                    && !self.is_rotating(&peer.keys);
                let device = if is_punched { DIRECT } else { peer.pair + key };
                self.needs(device, &peer.keys) && !self.is_established(device, &peer.keys)
            })
        })
    }

    /// Whether a device has completed a handshake with this peer.
    pub fn is_established(&self, device: usize, peer: &TunnelKeys) -> bool {
        self.established[device].contains(key_of(device, peer))
    }
}
