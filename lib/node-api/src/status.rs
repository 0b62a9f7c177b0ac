//! The status document, as `GET /status` and `heddle status --json` return it.
//!
//! The document is a released interface with one schema, so its types are in one place. Each
//! feature fills its own fields. The doc comments of the types and their fields are the
//! descriptions in that schema.

pub mod drops;
mod egress;
mod peer;
mod sections;
mod services;
mod warning;

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

pub use self::egress::{EgressAddress, EgressService};
pub use self::peer::{
    Peer, PeerPath, PeerState, PendingEncryption, Received, Relay, RelayCause, Tunnel,
};
pub use self::sections::{BgpSession, EncryptionState, FastPathState, PolicyState, TrustState};
pub use self::services::{
    EndpointState, ExternalAddress, ListedEndpoint, ListedFrontend, ListedPort, ListedProblem,
    ListedService, ServicePage, ServicesState,
};
pub use self::warning::{About, Warning};
use crate::Problem;
pub use crate::tunnels::EncryptionMode;

/// Settings that should be the same on all nodes, with values in the form that `heddle config set`
/// accepts.
pub type SharedSettings = BTreeMap<String, String>;
/// The value reported for a shared setting that is not set.
pub const UNSET: &str = "unset";

/// The state of this node and its peers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Status {
    /// This node's name.
    pub node: String,
    /// The daemon's version.
    pub version: String,
    /// Whether new pods can start and running ones are connected. A problem with a single peer does
    /// not affect readiness.
    pub ready: bool,
    /// What is wrong with this node or a peer, with the remedy; one sentence each.
    pub problems: Vec<String>,
    /// This node's own problems, excluding problems with single peers. Events are derived from
    /// them.
    #[serde(skip)]
    pub node_problems: Vec<Problem>,
    /// Other information for the operator.
    pub notes: Vec<String>,
    /// Problems that do not affect this node's readiness.
    pub warnings: Vec<Warning>,
    /// Packets that the host or a guard dropped in the last ten seconds, by reason.
    pub drops: BTreeMap<String, u64>,
    /// This node's subnets.
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub pod_cidrs: Vec<IpNetwork>,
    /// The name of the uplink.
    pub underlay: Option<String>,
    /// The name of the uplink if it is a VPN; omitted otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vpn: Option<String>,
    /// This node's underlay addresses.
    pub endpoints: Vec<IpAddr>,
    /// The overlay's MTU in bytes.
    pub mtu: Option<u32>,
    /// The path of the conflist, if it exists.
    pub conflist: Option<String>,
    /// The state of WireGuard; null if it is not in use.
    pub encryption: Option<EncryptionState>,
    /// Where this node may send unencrypted packets. Omitted while it has no uplink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trust: Option<TrustState>,
    /// The state of the fast path, if it is enabled.
    pub fast_path: Option<FastPathState>,
    /// Whether NetworkPolicies are applied, if `network_policy` is on.
    pub network_policy: Option<PolicyState>,
    /// A summary of the Services, if `services` is on.
    pub services: Option<ServicesState>,
    /// The Services with the annotation `heddle.dev/egress`; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub egress: Vec<EgressService>,
    /// The sessions with BGP peers.
    pub bgp: Vec<BgpSession>,
    /// The applied values of the settings that should be the same on all nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_settings: Option<SharedSettings>,
    /// The peers by name.
    pub peers: BTreeMap<String, Peer>,
    /// The number of reconciler passes since the daemon started.
    pub passes: u64,
    /// The number of changed kernel objects since the daemon started.
    pub writes: u64,
    /// The number of changed kernel objects, by kind.
    pub changes: BTreeMap<String, u64>,
    /// Grows when the daemon changes kernel objects for a reason that no other field shows. Events
    /// tell such changes from repairs by it.
    #[serde(skip)]
    pub own_changes: u64,
}

impl Status {
    /// The names of the peers that answer this node's probes.
    pub fn established_peers(&self) -> impl Iterator<Item = &String> {
        self.peers
            .iter()
            .filter(|(_, peer)| peer.state == PeerState::Established)
            .map(|(name, _)| name)
    }

    /// Whether this node encrypts the traffic to all its current peers, and would do so for any new
    /// peer.
    pub fn encrypts_everything(&self) -> bool {
        let trust = self.trust.as_ref();
        let is_exposed = trust.is_some_and(|trust| trust.exposure.is_some());
        is_exposed && self.encryption.is_some() && !self.peers.values().any(Peer::is_plain)
    }

    /// Why this node cannot start WireGuard although it needs encryption.
    pub fn tunnel_obstacle(&self) -> Option<&str> {
        self.trust.as_ref()?.obstacle.as_deref()
    }

    /// The underlay addresses at which this node reaches its peers.
    pub fn peer_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.peers.values().filter_map(|peer| peer.endpoint)
    }

    /// The peers whose traffic stays unencrypted until the first WireGuard handshake, each with the
    /// reason for the delay.
    pub fn pending_encryption(&self) -> impl Iterator<Item = (&String, PendingEncryption)> {
        let peers = self.peers.iter();
        peers.filter_map(|(name, peer)| Some((name, peer.pending_encryption?)))
    }

    /// The number of addresses for pods in this node's IPv4 CIDRs. The network, gateway and
    /// broadcast addresses are not used. IPv6 CIDRs have practically unlimited addresses.
    pub fn ipv4_capacity(&self) -> u64 {
        const UNUSED_ADDRESSES: u32 = 3;
        let sizes = self.pod_cidrs.iter().filter_map(|cidr| match cidr.size() {
            ipnetwork::NetworkSize::V4(size) => {
                Some(u64::from(size.saturating_sub(UNUSED_ADDRESSES)))
            }
            ipnetwork::NetworkSize::V6(_) => None,
        });
        sizes.sum()
    }
}
