//! The state that WireGuard paths are planned from, and the choice of device for each peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use gossip::{Lane, NodeId};
use ipnetwork::IpNetwork;
use netlink::wireguard::PublicKey;

use super::tunnel_device::TunnelDevice;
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
    pub key: PublicKey,
    /// Whether the traffic to this peer must be encrypted. A peer that doesn't need encryption is
    /// still added to the device, so that it can act as a relay, and can switch to the tunnel
    /// before this node does.
    pub needs_encryption: bool,
    /// Whether pod traffic stays plain until the first handshake.
    pub awaits_handshake: bool,
    /// Whether a NAT router may be in front of the peer's private address.
    pub may_be_behind_nat: bool,
    /// Set if the direct tunnel works between both nodes' own addresses, without a NAT router in
    /// between. Only known in a cluster with relays.
    pub lan_endpoint: Option<SocketAddr>,
    /// The endpoint for the direct device, or `None` if the peer is only reachable through a
    /// relay.
    direct: Option<Endpoint>,
    /// The relay, and the peer's address on its lane.
    pub relay: Option<(NodeId, IpAddr)>,
    /// The device that carries pod traffic.
    pub device: TunnelDevice,
    pub pod_cidrs: BTreeSet<IpNetwork>,
    /// The underlay addresses at which pods reach the peer itself through the tunnel.
    pub addresses: BTreeSet<IpAddr>,
    /// The transit addresses behind the direct tunnel.
    pub transit_ips: BTreeSet<IpNetwork>,
}

impl TunnelPeer {
    /// The peer's endpoint on `device`, or `None` if that device doesn't serve this peer.
    pub fn endpoint(&self, device: TunnelDevice) -> Option<Endpoint> {
        match device {
            TunnelDevice::Direct => self.direct,
            TunnelDevice::Relayed => self.relay.map(|(_, address)| Endpoint::Host(address)),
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
        allowed.extend(self.addresses.iter().copied().map(IpNetwork::from));
        if device == TunnelDevice::Direct {
            allowed.extend(&self.transit_ips);
        }
        allowed
    }

    /// The relay that carries pod traffic. `None` if there is no relay, or it is only a standby.
    pub fn relay_in_use(&self) -> Option<NodeId> {
        let (relay, _) = self.relay?;
        (self.device == TunnelDevice::Relayed).then_some(relay)
    }
}

/// The WireGuard state that the paths to peers depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TunnelState {
    /// The public key of this node.
    pub own: PublicKey,
    /// Whether the devices can have IPv6 addresses.
    pub has_ipv6: bool,
    /// The keys of the peers with which each device has completed a handshake.
    pub established: [BTreeSet<PublicKey>; 2],
    /// With `transit`: the current endpoints of the established peers of the direct device.
    pub endpoints: BTreeMap<PublicKey, SocketAddr>,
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
    /// Builds the WireGuard peer for a node. The caller fills in `pod_cidrs`, `addresses` and the
    /// flags. Returns `None` if no device can reach the node.
    pub fn peer(&self, name: &str, key: PublicKey, address: Option<IpAddr>) -> Option<TunnelPeer> {
        let mut peer = TunnelPeer {
            key,
            needs_encryption: false,
            awaits_handshake: false,
            may_be_behind_nat: false,
            lan_endpoint: self
                .endpoints
                .get(&key)
                .copied()
                .filter(|it| Some(it.ip()) == address),
            direct: address.map(Endpoint::Host),
            relay: None,
            device: TunnelDevice::Direct,
            pod_cidrs: BTreeSet::new(),
            addresses: BTreeSet::new(),
            transit_ips: BTreeSet::new(),
        };
        // Transit addresses are IPv6.
        if self.has_ipv6
            && let Some(transit) = self.transit.as_deref()
            && let Some(node) = transit.peers.get(name)
        {
            self.add_transit(&mut peer, transit, *node);
        }
        peer.lan_endpoint
            .take_if(|_| peer.device == TunnelDevice::Relayed);
        let is_reachable = peer.endpoint(peer.device).is_some();
        is_reachable.then_some(peer)
    }

    /// Fills in the fields of `peer` that depend on NAT and relays: the relay, the device to use,
    /// the transit addresses and, for a hidden peer, the direct endpoint.
    fn add_transit(&self, peer: &mut TunnelPeer, transit: &Transit, node: TransitNode) {
        peer.transit_ips = transit_ips(transit, node.id);
        let detour = self.detours.get(&node.id).copied();
        let are_both_hidden = transit.are_both_hidden(node);
        // Hidden Kubernetes Nodes know each other's addresses. They keep to those while there is no
        // relay, and keep a tunnel that works there until the probes have taken it over.
        let lacks_relay = || transit.relays_to(node.id).is_empty();
        let keeps_address = match detour {
            Some(detour) => detour.endpoint.is_none() && lacks_relay(),
            None => peer.lan_endpoint.is_some() || lacks_relay(),
        };
        if are_both_hidden && peer.direct.is_some() && keeps_address {
            return;
        }
        let detour = detour.unwrap_or_default();
        // Between two hidden nodes, the detour's endpoint is still being tried as long as they use
        // a relay. Otherwise it is known to work.
        if are_both_hidden && detour.is_relayed {
            peer.direct = detour.endpoint.map(Endpoint::Attempt);
        } else if are_both_hidden {
            peer.direct = detour.endpoint.map(Endpoint::Punched);
        } else if node.is_hidden {
            peer.direct = Some(Endpoint::Learned);
        }
        let is_punch_unusable = are_both_hidden && !self.is_established(TunnelDevice::Direct, peer);
        let needs_relay = detour.is_relayed || is_punch_unusable || peer.direct.is_none();
        let mut relay = detour
            .relay
            .filter(|relay| transit.relays.contains_key(relay));
        if relay.is_none() && needs_relay {
            relay = transit.relays_to(node.id).first().copied();
        }
        peer.relay = relay.map(|relay| (relay, node.id.address(Lane::through(relay))));
        if needs_relay && relay.is_some() {
            peer.device = TunnelDevice::Relayed;
        }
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

    /// Whether any peer that needs encryption has not completed a handshake on its path yet.
    pub fn lacks_handshakes(&self, peers: &BTreeMap<String, TunnelPeer>) -> bool {
        let mut encrypted = peers.values().filter(|peer| peer.needs_encryption);
        encrypted.any(|peer| {
            // After hole punching, the peer keeps using a relay until the direct handshake
            // completes. So check the direct device rather than the device in use.
            let device = match peer.direct {
                Some(Endpoint::Punched(_)) => TunnelDevice::Direct,
                _ => peer.device,
            };
            !self.is_established(device, peer)
        })
    }

    /// Whether a device has completed a handshake with this peer.
    pub fn is_established(&self, device: TunnelDevice, peer: &TunnelPeer) -> bool {
        self.established[device.position()].contains(&peer.key)
    }
}
