//! The state of a peer in the status document.

use std::fmt;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::config::Config;

/// The state of a peer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Peer {
    /// Whether the peer is reachable.
    pub state: PeerState,
    /// How the peer is reached.
    pub path: PeerPath,
    /// The peer's underlay address.
    pub endpoint: Option<IpAddr>,
    /// The peer's reachable subnets.
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub pod_cidrs: Vec<IpNetwork>,
    /// The measured path MTU in bytes.
    pub mtu: Option<u32>,
    /// The round trip time through the overlay in microseconds.
    pub rtt_us: Option<u64>,
    /// The percentage of the last ten probes that were lost.
    pub loss_percent: Option<u8>,
    /// The reason for the state, if there is a problem.
    pub reason: Option<String>,
    /// With gossip: when the peer went down, in UTC (RFC 3339); null while it is running.
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub down_since: Option<jiff::Timestamp>,
    /// The number of seconds until the next probe.
    pub next_probe_s: Option<u64>,
    /// Whether VXLAN is used because packets with pod addresses are lost on the direct path.
    pub is_direct_path_filtered: bool,
    /// The peer's other underlay address, if the peer does not respond there.
    pub unreachable_endpoint: Option<IpAddr>,
    /// The encrypted connection; null if packets to this peer are not encrypted.
    pub tunnel: Option<Tunnel>,
    /// Why packets to this peer must be encrypted. Omitted if both nodes trust the path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption_reason: Option<String>,
    /// What delays the first WireGuard handshake, while traffic to the peer is still unencrypted.
    /// Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_encryption: Option<PendingEncryption>,
    /// Which node lacks a WireGuard key, if that leaves the peer without a path. Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_key: Option<PendingEncryption>,
    /// Whether the peer publishes a WireGuard key. Omitted if it does not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_wireguard_key: bool,
    /// Whether the traffic to this peer is switching to or from WireGuard. Only used to generate
    /// events.
    #[serde(skip)]
    pub is_in_handover: bool,
    /// Whether the peer is hidden: behind NAT, and unable to accept incoming connections.
    pub is_hidden: bool,
    /// The relay that carries the packets; null if they travel directly.
    pub relay: Option<Relay>,
    /// Which IPv4 packets from the peer arrive; null if one of the nodes has no IPv4 subnet.
    pub received_ipv4: Option<Received>,
    /// Which IPv6 packets from the peer arrive; null if one of the nodes has no IPv6 subnet.
    pub received_ipv6: Option<Received>,
    /// If IPv4 works but IPv6 probes are lost: the direction and the likely cause. Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6_problem: Option<String>,
    /// With `ipv6_problem`: whether IPv6 has worked since the daemon started. Omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_had_ipv6: Option<bool>,
}

/// Why two nodes cannot use WireGuard yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum PendingEncryption {
    /// WireGuard is off on this node.
    OwnKey,
    /// The peer publishes no key.
    PeerKey,
    /// Both nodes have keys, but no handshake has succeeded.
    Handshake,
}

/// The relay to a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Relay {
    /// The relay's node name.
    pub node: String,
    /// Why there is no direct path.
    pub cause: RelayCause,
    /// The cause as a sentence.
    pub reason: String,
}

/// Why there is no direct path to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum RelayCause {
    /// The direct path has not been tested yet.
    #[default]
    #[serde(alias = "key_rotation")]
    Untested,
    /// Both nodes are hidden behind NAT, and no packet has made it through their routers.
    Nat,
    /// Both nodes are hidden behind NAT, and a router chooses a different port for each
    /// destination.
    RandomNat,
    /// No packets get through.
    Blocked,
    /// Only small packets get through.
    SmallMtu,
    /// One node has only IPv4 on the underlay, and the other only IPv6.
    Families,
}

/// The encrypted connection to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Tunnel {
    /// The number of seconds since the last handshake; null if there was none.
    pub handshake_s: Option<u64>,
    /// Received bytes.
    pub received_bytes: u64,
    /// Sent bytes.
    pub sent_bytes: u64,
}

/// Whether a peer is reachable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum PeerState {
    /// The peer replies to probes.
    Established,
    /// Too few probes have been sent for a result.
    #[default]
    Probing,
    /// The peer has no subnet yet.
    Waiting,
    /// The peer does not reply to probes.
    Unreachable,
    /// The membership source has not received anything from the peer for a short time.
    Suspect,
    /// The membership source considers the peer dead. Its routes are kept for `grace_seconds`.
    Down,
    /// The path to the peer cannot be set up in the kernel.
    Failed,
}

/// How a peer is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum PeerPath {
    /// Encapsulated in VXLAN.
    Vxlan,
    /// Without VXLAN, on the same LAN.
    Direct,
    /// Without VXLAN, through the underlay's routers.
    Native,
    /// Encrypted by WireGuard.
    Wireguard,
    /// Directly for one address family, encapsulated for the other.
    #[serde(rename = "direct+vxlan")]
    DirectAndVxlan,
    /// There is no path to the peer.
    #[default]
    None,
}

/// Which packets from a peer arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Received {
    /// All packets, up to the largest size that the path should carry.
    All,
    /// Only small packets.
    Small,
    /// No packets.
    None,
    /// No packets yet, but the peer has only been known for a few seconds.
    Untested,
}

impl Peer {
    /// Whether this node sends unencrypted packets to the peer.
    pub fn is_plain(&self) -> bool {
        !matches!(self.path, PeerPath::Wireguard | PeerPath::None)
    }
}

impl PendingEncryption {
    pub const ALL: [Self; 3] = [Self::OwnKey, Self::PeerKey, Self::Handshake];
}

impl fmt::Display for PendingEncryption {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Self::OwnKey => "this node runs no WireGuard",
            Self::PeerKey => "the peer has no WireGuard key",
            Self::Handshake => "no WireGuard handshake has succeeded",
        })
    }
}

impl PeerState {
    /// The word in JSON and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Established => "established",
            Self::Probing => "probing",
            Self::Waiting => "waiting",
            Self::Unreachable => "unreachable",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Failed => "failed",
        }
    }
}

impl fmt::Display for PeerState {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl PeerPath {
    /// The UDP port of the tunnel on this path, if it has one.
    pub fn port(self, config: &Config) -> Option<u16> {
        match self {
            Self::Vxlan | Self::DirectAndVxlan => Some(config.vxlan_port),
            Self::Wireguard => Some(config.wireguard_port),
            Self::Direct | Self::Native | Self::None => None,
        }
    }

    /// The word in JSON and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Vxlan => "vxlan",
            Self::Direct => "direct",
            Self::Native => "native",
            Self::Wireguard => "wireguard",
            Self::DirectAndVxlan => "direct+vxlan",
            Self::None => "none",
        }
    }
}

impl fmt::Display for PeerPath {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.pad(self.as_str())
    }
}
