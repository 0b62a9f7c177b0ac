//! The output of `heddle facts`. The doc comments are the descriptions in its schema.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use node_api::config::{Encryption, MembershipKind};
use serde::{Deserialize, Serialize};

pub use self::MembershipState as Standing;

/// What a provisioning tool needs to know about a host. It contains no secrets.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Facts {
    /// The version of the binary that printed these facts.
    pub version: String,
    /// The host's node name.
    pub node: String,
    /// The cluster in the configuration; null on a new host, and after `heddle leave`.
    pub cluster: Option<Cluster>,
    /// The installed binaries; null if there are none.
    pub installed: Option<Installed>,
    /// The running daemon; null if none responds.
    pub daemon: Option<Daemon>,
    /// Whether `heddle upgrade` was interrupted, or failed its check of the peers.
    pub upgrade_unfinished: bool,
    /// Whether systemd manages the host.
    pub systemd: bool,
    /// Whether the kernel has WireGuard, which encryption requires.
    pub wireguard: bool,
    /// The uplink's addresses, IPv4 first; empty if there is no uplink.
    pub addresses: Vec<IpAddr>,
    /// The destinations of the host's routes, except Heddle's own.
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub routes: Vec<IpNetwork>,
    /// The ranges that `heddle init` would use without `--cidr`; empty if none is free.
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub default_cidrs: Vec<IpNetwork>,
}

/// A host's view of its cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Cluster {
    /// The `membership` setting: gossip, static, etcd or kubernetes.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub membership: MembershipKind,
    /// The host's standing; null unless the membership is gossip.
    pub standing: Option<MembershipState>,
    /// Fingerprints of the configured and the active gossip keys. Hosts of one cluster share one.
    pub key_fingerprints: Vec<String>,
    /// The `cluster_cidrs` setting.
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub cidrs: Vec<IpNetwork>,
    /// The `encryption` setting.
    pub encryption: Encryption,
    /// The `public_address` setting.
    pub public_address: Option<String>,
    /// Whether the host accepts no incoming connections, so that its tokens are of no use.
    pub hidden: bool,
}

/// A host's standing in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schemas",
    derive(schemars::JsonSchema),
    schemars(rename = "Standing")
)]
#[serde(rename_all = "lowercase")]
pub enum MembershipState {
    /// The host is configured, but has not met its cluster yet.
    New,
    /// The host was admitted, but has no subnet yet.
    Joining,
    /// The host is a node of the cluster.
    Member,
    /// The host has lost its state, and has no subnet since.
    Lost,
    /// The host was removed from the cluster, or its state is damaged.
    Ended,
}

/// The installed binaries.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Installed {
    /// The path of `heddle`.
    pub path: String,
    /// Whether it belongs to the .deb or .rpm package.
    pub packaged: bool,
    /// Its version; null if it does not run.
    pub version: Option<String>,
    /// Its SHA-256; null if it cannot be read.
    pub sha256: Option<String>,
    /// The SHA-256 of `heddle-cni`; null if that is missing.
    pub plugins_sha256: Option<String>,
}

/// The running daemon.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Daemon {
    /// Its version.
    pub version: String,
    /// The SHA-256 of the binary that it runs; null if that cannot be read.
    pub sha256: Option<String>,
    /// Whether the node is ready.
    pub ready: bool,
    /// The peers that reply to its probes.
    pub reached_peers: Vec<String>,
}

impl Facts {
    pub(crate) fn standing(&self) -> Option<MembershipState> {
        self.cluster.as_ref()?.standing
    }

    /// The installation, if it is a package.
    pub(crate) fn package(&self) -> Option<&Installed> {
        self.installed.as_ref().filter(|files| files.packaged)
    }
}

impl Cluster {
    pub(crate) fn shares_key_with(&self, other: &Cluster) -> bool {
        let mut keys = self.key_fingerprints.iter();
        keys.any(|key| other.key_fingerprints.contains(key))
    }
}
