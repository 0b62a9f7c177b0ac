//! The output of `heddle facts`. The doc comments are the descriptions in its schema.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use node_api::config::MembershipKind;
use node_api::status::{EncryptionMode, PendingEncryption};
use serde::{Deserialize, Serialize};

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
    /// The version of the installed `heddle-cni`; null if it is missing or cannot be run.
    pub plugins_version: Option<String>,
    /// The running daemon; null if none responds.
    pub daemon: Option<Daemon>,
    /// Whether heddle.service runs, or systemd keeps trying to start it.
    #[serde(default, rename = "unit_started")]
    pub is_unit_started: bool,
    /// How often systemd has restarted the daemon after an exit; 0 once it has run for 30 seconds.
    #[serde(default)]
    pub recent_restarts: u32,
    /// The installed container runtimes: docker, podman, nomad, containerd or cri-o.
    pub runtimes: Option<Vec<String>>,
    /// Whether running containers are connected through Heddle.
    #[serde(default)]
    pub containers: bool,
    /// Whether `heddle upgrade` was interrupted, or failed its check of the peers.
    pub upgrade_unfinished: bool,
    /// Whether systemd manages the host.
    pub systemd: bool,
    /// Whether the kernel has WireGuard, which encryption requires.
    pub wireguard: bool,
    /// The uplink's addresses, IPv4 first; empty if there is no uplink.
    pub addresses: Vec<IpAddr>,
    /// The address ranges of the uplink's VPN; empty if the uplink is not a VPN.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub vpn_ranges: Vec<IpNetwork>,
    /// The `trusted_networks` setting; null if it is not set.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<Vec<String>>"))]
    pub trusted_networks: Option<Vec<IpNetwork>>,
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
    /// The host's membership state; null unless `membership` is gossip.
    pub standing: Option<MembershipState>,
    /// Fingerprints of the configured and the active gossip keys. Hosts in the same cluster have a
    /// fingerprint in common.
    pub key_fingerprints: Vec<String>,
    /// The `cluster_cidrs` setting.
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub cidrs: Vec<IpNetwork>,
    /// Which traffic WireGuard carries.
    pub encryption: EncryptionMode,
    /// What would keep the node from starting WireGuard even if its kernel has it, such as a port
    /// that is in use; null if nothing does.
    #[serde(default)]
    pub tunnel_obstacle: Option<String>,
    /// The `multicast` setting.
    #[serde(default)]
    pub multicast: bool,
    /// Whether the `routing` setting is native.
    #[serde(default)]
    pub native_routing: bool,
    /// The `public_address` setting.
    pub public_address: Option<String>,
    /// Whether the host accepts no incoming connections, in which case no host can join with its
    /// tokens.
    pub hidden: bool,
}

/// A host's membership state in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schemas",
    derive(schemars::JsonSchema),
    schemars(rename = "Standing")
)]
#[serde(rename_all = "lowercase")]
pub enum MembershipState {
    /// The host is configured, but has not been in contact with its cluster yet.
    New,
    /// The host was admitted, but has no subnet yet.
    Joining,
    /// The host is a node of the cluster.
    #[serde(rename = "member")]
    Joined,
    /// The host has lost its state, and has not obtained a subnet again.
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
    /// Whether `heddle` was installed from the .deb or .rpm package.
    pub packaged: bool,
    /// The version of `heddle`; null if the binary cannot be run.
    pub version: Option<String>,
    /// The SHA-256 of `heddle`; null if the file cannot be read.
    pub sha256: Option<String>,
    /// The SHA-256 of `heddle-cni`; null if the file is missing.
    pub plugins_sha256: Option<String>,
}

/// The running daemon.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Daemon {
    /// The daemon's version.
    pub version: String,
    /// The SHA-256 of the daemon's binary; null if the binary cannot be read.
    pub sha256: Option<String>,
    /// Whether the node is ready.
    pub ready: bool,
    /// The other nodes of the cluster.
    #[serde(default)]
    pub peers: Vec<String>,
    /// Whether WireGuard carries the traffic to all peers, and to any future one.
    #[serde(default)]
    pub encrypts_everything: bool,
    /// The peers that reply to the daemon's probes.
    pub reached_peers: Vec<String>,
    /// The underlay addresses of all peers.
    #[serde(default)]
    pub peer_addresses: Vec<IpAddr>,
    /// The peers whose traffic must be encrypted but is not yet, and what each pair is waiting for.
    #[serde(default)]
    pub pending_encryption: BTreeMap<String, PendingEncryption>,
    /// Always empty. The field remains for the tools that read it.
    #[serde(default)]
    pub unlisted_clients: Vec<IpAddr>,
}

impl Facts {
    pub fn standing(&self) -> Option<MembershipState> {
        self.cluster.as_ref()?.standing
    }

    /// Whether the host could start WireGuard, should it need to.
    pub fn can_encrypt(&self) -> bool {
        let has_obstacle = |cluster: &Cluster| cluster.tunnel_obstacle.is_some();
        self.wireguard && !self.cluster.iter().any(has_obstacle)
    }

    /// Whether WireGuard is in use for all pairs that need encryption. A daemon that is not ready,
    /// such as during a reload, reports an incomplete status, so the result is then false.
    pub fn has_switched(&self) -> bool {
        let daemon = self.daemon.as_ref();
        daemon.is_some_and(|daemon| daemon.ready && daemon.pending_encryption.is_empty())
    }

    /// The installed binaries, if they come from a .deb or .rpm package.
    pub fn package(&self) -> Option<&Installed> {
        self.installed.as_ref().filter(|files| files.packaged)
    }
}

impl Cluster {
    pub fn shares_key_with(&self, other: &Cluster) -> bool {
        let mut keys = self.key_fingerprints.iter();
        keys.any(|key| other.key_fingerprints.contains(key))
    }
}
