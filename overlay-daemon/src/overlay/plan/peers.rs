//! How each peer is reached, and which peers changed between two plans.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use netlink::wireguard::PublicKey;
use node_api::status::PendingEncryption;
use node_api::trust::EncryptionCause;

use crate::overlay::wireguard::tunnel_device::TunnelDevice;

/// The peers by name. Entries are shared between copies of the map, because the reconciler
/// publishes a copy on every change.
pub type Peers = BTreeMap<Arc<str>, Arc<PeerPaths>>;

/// How packets get to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// Encapsulated, through a VXLAN device.
    Vxlan,
    /// Unencapsulated, through the uplink to a peer on the same layer 2 segment.
    Direct,
    /// Unencapsulated, through the uplink and the underlay's routers.
    Native,
    /// Encrypted, through a WireGuard device.
    Wireguard,
}

/// How a peer is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerPaths {
    /// The path to each of the peer's pod CIDRs, sorted by CIDR. Unreachable CIDRs are omitted.
    pub paths: Vec<(IpNetwork, Path)>,
    /// The peer's underlay address.
    pub endpoint: Option<IpAddr>,
    /// The peer's underlay address in the other family, used if `endpoint` doesn't respond. `None`
    /// unless both nodes are dual-stack.
    pub other_endpoint: Option<IpAddr>,
    /// The largest packet, in bytes, that fits all paths and a pod's interface. Probes may find
    /// that the real limit is lower.
    pub mtu: Option<u32>,
    /// Why some of the peer's pod CIDRs are unreachable.
    pub problem: Option<String>,
    /// Whether VXLAN is used because packets with pod addresses are lost on the direct path.
    pub is_filtered: bool,
    /// The WireGuard device that carries the packets, and the peer's key; `None` if they are not
    /// encrypted.
    pub tunnel: Option<(TunnelDevice, PublicKey)>,
    /// Why the traffic to the peer must be encrypted; `None` if both nodes trust the path.
    pub encryption_cause: Option<EncryptionCause>,
    /// What the encryption is waiting for. Set while the peer needs encryption, but keeps its plain
    /// path until the first handshake.
    pub pending_encryption: Option<PendingEncryption>,
    /// Which node lacks a WireGuard key. Set if the peer is unreachable for that reason.
    pub missing_key: Option<PendingEncryption>,
    /// Whether the peer publishes a WireGuard key.
    pub has_key: bool,
    /// Whether the traffic to the peer is moving to or from WireGuard.
    pub is_in_handover: bool,
    /// The relay that carries the packets.
    pub relay: Option<gossip::NodeId>,
    /// Whether the peer is a hidden Kubernetes Node.
    pub is_hidden: bool,
    /// See [`TunnelPeer::lan_endpoint`](crate::overlay::wireguard::state::TunnelPeer::lan_endpoint).
    pub lan_endpoint: Option<SocketAddr>,
}

impl PeerPaths {
    /// The reachable pod CIDRs.
    pub fn cidrs(&self) -> impl Iterator<Item = &IpNetwork> {
        self.paths.iter().map(|(cidr, _)| cidr)
    }

    /// Whether plain packets between this node and the peer are forbidden.
    pub fn forbids_plain(&self) -> bool {
        self.encryption_cause.is_some() && self.pending_encryption.is_none()
    }

    /// Records why a pod CIDR is not reachable. Only the first problem is kept, because others are
    /// often its consequence.
    pub(super) fn fail(&mut self, reason: String) {
        self.problem.get_or_insert(reason);
    }
}

/// A peer that was added, removed or changed.
#[derive(Clone, Copy, Debug)]
pub struct PeerChange<'a> {
    pub name: &'a str,
    /// `None` if the peer was added.
    pub old: Option<&'a PeerPaths>,
    /// `None` if the peer was removed.
    pub new: Option<&'a PeerPaths>,
}

/// Yields the peers that differ, in name order. Shared entries only cost a pointer comparison.
pub fn changed_peers<'a>(old: &'a Peers, new: &'a Peers) -> impl Iterator<Item = PeerChange<'a>> {
    let pairs = old.iter().merge_join_by(new, |(a, _), (b, _)| {
        if Arc::ptr_eq(a, b) {
            Ordering::Equal
        } else {
            a.cmp(b)
        }
    });
    pairs.filter_map(|pair| {
        let (old, new) = pair.left_and_right();
        let (name, _) = old.or(new)?;
        let old = old.map(|(_, paths)| paths);
        let new = new.map(|(_, paths)| paths);
        (old != new).then(|| PeerChange {
            name,
            old: old.map(Arc::as_ref),
            new: new.map(Arc::as_ref),
        })
    })
}
