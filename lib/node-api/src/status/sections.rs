//! The sections of the status document for optional features.

use std::net::IpAddr;

use feature_types::bgp::{BfdState, SessionState};
use ipnetwork::IpNetwork;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::config::{BgpPeer, PeerAddress};
use crate::tunnels::EncryptionMode;

/// The encryption of packets between pods.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct EncryptionState {
    /// Which traffic WireGuard carries.
    pub mode: EncryptionMode,
    /// This node's public key.
    pub public_key: String,
    /// Received bytes.
    pub received_bytes: u64,
    /// Sent bytes.
    pub sent_bytes: u64,
    /// Unencrypted packets from this node that were dropped, because encryption is required.
    pub dropped_sent: u64,
    /// Unencrypted packets from other hosts that were dropped, because encryption is required.
    pub dropped_received: u64,
    /// Changes with the key of any node, and with relays. Events are derived from it.
    #[serde(skip)]
    pub keys_hash: u64,
}

/// Where this node may send unencrypted packets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TrustState {
    /// The value of `trusted_networks`, or its default on this node.
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub networks: Vec<IpNetwork>,
    /// Why the traffic to all peers must be encrypted; null if it is decided per peer.
    pub exposure: Option<String>,
    /// Why this node cannot start WireGuard although it must; null otherwise.
    pub obstacle: Option<String>,
    /// Whether this is a Kubernetes Node that is taken to be behind NAT; omitted otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_hidden: bool,
    /// Whether a hidden peer may need this node as its relay; omitted otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_relay: bool,
}

/// The state of the fast path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct FastPathState {
    /// The number of pods that can use the fast path.
    pub links: usize,
    /// The number of connections that use the fast path.
    pub connections: usize,
    /// The number of packets that the fast path has forwarded since the daemon started.
    pub packets: u64,
    /// Whether the fast path forwards all TCP and UDP packets between containers that may reach each
    /// other on every port.
    #[serde(default)]
    pub open_pairs: bool,
    /// The number of these packets since the daemon started. They are not part of `packets`.
    #[serde(default)]
    pub open_packets: u64,
    /// The number of frames that have skipped only the bridge since the daemon started.
    #[serde(default)]
    pub packets_past_the_bridge: u64,
    /// Why `open_pairs` is false on a host with containers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_pairs_obstacle: Option<String>,
    /// Why frames could not bypass the bridge when the node was last busy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bridge_obstacle: Option<String>,
    /// What has kept busy connections on the slow path in the last minute, most recent first.
    pub obstacles: Vec<String>,
    /// Why packets could not bypass the VXLAN device when the node was last busy.
    pub shortcut_obstacle: Option<String>,
    /// Why some overlay devices, or with encryption some pods, cannot use the fast path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub link_obstacles: Vec<String>,
    /// Why the fast path is not available.
    pub problem: Option<String>,
}

/// Whether the policies are applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PolicyState {
    /// The number of pods on this node that a policy isolates.
    pub isolated_pods: usize,
    /// The number of sets in the nftables table.
    pub sets: usize,
    /// The number of pods that bypass the policies within this node, because they were created
    /// before `network_policy` was enabled.
    pub unprotected_pods: usize,
    /// The static pods (as `namespace/name`) whose labels are unknown because they have no mirror
    /// pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pods_without_labels: Vec<String>,
    /// Parts of policies that cannot be enforced.
    pub invalid: Vec<String>,
    /// The ClusterNetworkPolicies with `domainNames`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub domain_policies: Vec<String>,
    /// Why `domainNames` rules cannot allow new addresses on this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain_problem: Option<String>,
    /// Why updates to policies, namespaces or pods are not arriving. The last known state stays
    /// applied.
    pub outdated: Option<String>,
    /// Whether a policy is still waiting for the list of pods on other nodes. Until the list
    /// arrives, new connections that depend on those pods are dropped.
    pub provisional: bool,
    /// Why the policies are not applied, or cannot be applied to a new pod.
    pub problem: Option<String>,
}

/// The session with a BGP peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct BgpSession {
    /// The peer's address.
    pub address: IpAddr,
    /// The interface of a link-local peer, if the configuration names one.
    pub interface: Option<String>,
    /// The peer's AS number.
    pub asn: u32,
    /// The state as RFC 4271 defines it, in lower case.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub state: SessionState,
    /// Whether BFD packets arrive in both directions; null without BFD.
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub bfd: Option<BfdState>,
    /// When the session entered its current state (established or not), in UTC (RFC 3339).
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub since: Timestamp,
    /// The prefixes that the peer has received.
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub prefixes: Vec<IpNetwork>,
    /// The number of routes that the peer has announced in this session. Heddle does not use these
    /// routes.
    pub received_routes: u64,
    /// Which routes the peer does not get although the session is established, and why.
    pub missing_routes: Option<String>,
    /// Why the last session ended, or why it could not start.
    pub last_error: Option<String>,
    /// How to fix `missing_routes` or, if that is null, `last_error`.
    pub remedy: Option<String>,
}

impl BgpSession {
    /// A session that has not started.
    pub fn new(peer: &BgpPeer) -> Self {
        Self {
            address: peer.address.ip,
            interface: peer.address.interface.clone(),
            asn: peer.asn,
            state: SessionState::Idle,
            bfd: None,
            since: Timestamp::now(),
            prefixes: Vec::new(),
            received_routes: 0,
            missing_routes: None,
            last_error: None,
            remedy: None,
        }
    }

    /// The address as in the configuration.
    pub fn peer(&self) -> PeerAddress {
        PeerAddress {
            ip: self.address,
            interface: self.interface.clone(),
        }
    }

    /// Whether the session is up, so that the peer can receive routes.
    pub fn is_established(&self) -> bool {
        self.state == SessionState::Established
    }
}
