//! The daemon's configuration. It has three sources: a TOML file, environment variables and command
//! line flags. Each source overrides the previous ones.
//!
//! [`Config::load`] first converts the file to the current format (`migration`). The `sources`
//! module merges and deserializes the three sources, and `messages` explains any errors. `validate`
//! then rejects values that the daemon cannot run with, and `mistakes` finds values that are
//! accepted but cannot work as intended. The settings reference is generated from the fields' doc
//! comments.

mod api_servers;
mod assignment;
mod bgp;
mod chained_plugins;
mod condition;
mod derived;
mod discovered;
mod encryption;
mod environment;
mod exclusions;
mod fast_path;
mod host;
mod key;
mod load_balancer;
mod messages;
mod migration;
mod mistakes;
mod names;
mod new;
mod padded_secrets;
mod prefix_lengths;
mod public_address;
mod schema;
mod secret;
mod services;
mod source_check;
mod sources;
mod text;
mod validate;

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

pub use chained_plugins::{ChainedPlugin, MANAGED_PLUGINS};
use cni::files;
pub use condition::{Condition, ValueTest};
pub use encryption::{Encryption, EncryptionLevel, ExposingSetting, TunnelObstacle};
pub use exclusions::{EXCLUSIONS, Exclusion, Setting};
pub use fast_path::FastPath;
pub use feature_types::services::Conntrack;
use ipnetwork::IpNetwork;
use itertools::Itertools;
pub use key::SettingKey;
pub use load_balancer::{AddressRange, Announce, Labels, LoadBalancer, Pool};
pub use migration::{RENAMED_KEYS, RENAMED_ROUTINGS};
pub use new::new_configuration;
pub use public_address::{InvalidPublicAddress, PublicAddress, RELAYED_PORT_OFFSET};
pub use secret::{REDACTED, Secret};
use serde::{Deserialize, Serialize};
pub use source_check::SourceExemption;
pub use text::ConfigText;

pub use self::bgp::{Bgp, BgpPeer, PeerAddress};
pub use self::messages::{locate, shorten};
use crate::host::identity::{self, HostAddresses};
use crate::{Guard, Problem, contains};

/// The name of the status API's Unix socket in `run_dir`.
pub const SOCKET: &str = "heddle.sock";
/// The name of the read-only socket in `run_dir`, which is safe to forward to a browser.
pub const PAGE_SOCKET: &str = "page.sock";

/// All keys. Each can also be set as `HEDDLE_<KEY>` in the environment. `conf/heddle.toml` is a
/// commented example. A prefix such as "`kubernetes`:" on a key's description names the membership
/// or feature to which the key applies.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// This node's name, which must be unique in the cluster. Default: the hostname; the node keeps
    /// its name if the hostname changes later.
    pub node_name: String,
    /// The interface that leads to other nodes: its name, one of its addresses, or a range
    /// containing that address. Default: the interface with the address that peers know this node
    /// by, or else the default route's interface.
    pub underlay: Option<String>,
    /// The address at which other sites can reach this node if it is behind NAT: an IP address, a
    /// DNS name, `"auto"` or `"none"`; on Kubernetes, `"ExternalIP"`.
    pub public_address: Option<PublicAddress>,
    /// Address ranges for all pods, at most one per address family. With `kubernetes` membership,
    /// the daemon discovers missing ranges.
    pub cluster_cidrs: Vec<IpNetwork>,
    /// Prefix length of each node's IPv4 subnet, 16–30.
    pub node_prefix_v4: u8,
    /// Prefix length of each node's IPv6 subnet, 48–120.
    pub node_prefix_v6: u8,
    /// Number of addresses in each node's subnet that are reserved for static IPs, as with `docker
    /// run --ip`. They follow the gateway address.
    pub reserved_addresses: u16,
    /// Whether new containers try IPv4 first when a name has both IPv4 and IPv6 addresses.
    /// `heddle init` sets it.
    pub prefer_ipv4: bool,
    /// Name of the CNI network. It identifies the pods' leases and rules.
    pub network: String,
    /// Bridge that pods are attached to.
    pub bridge: String,
    /// VXLAN devices of the overlay that Heddle replaces. Routes through these devices take
    /// precedence until the devices are removed.
    pub previous_devices: Vec<String>,
    /// VXLAN network identifier, 1–16777215.
    pub vni: u32,
    /// UDP port for VXLAN. Must be the same on all nodes.
    pub vxlan_port: u16,
    /// Which unencrypted peers are reached without VXLAN.
    pub routing: Routing,
    /// Which traffic between nodes is encrypted.
    pub encryption: Encryption,
    /// Networks in which nodes talk without encryption. Default: the private ranges; on a VPN with
    /// non-private addresses, the VPN's ranges; with native routing, all addresses.
    pub trusted_networks: Option<Vec<IpNetwork>>,
    /// UDP port for WireGuard. Must be the same on all nodes.
    pub wireguard_port: u16,
    /// How often the WireGuard key is rotated, in days; 0 disables rotation.
    pub key_rotation_days: u16,
    /// Whether traffic from pods to destinations outside the cluster is masqueraded (source NAT to
    /// the node's address).
    pub masquerade: bool,
    /// Destinations outside the cluster that are exempt from masquerading.
    pub masquerade_exclude: Vec<IpNetwork>,
    /// Networks outside the cluster that may reach containers directly; all others reach only
    /// published ports. Default: none. On Kubernetes, all networks have access if this is unset, or
    /// is empty with `[bgp]` or native routing.
    pub direct_access: Option<Vec<IpNetwork>>,
    /// Maximum number of tracked connections per pod; new connections beyond it are dropped. 0
    /// disables the limit. Requires `masquerade`.
    pub max_connections_per_pod: u32,
    /// Guards (built-in firewall rules) to turn off.
    pub disabled_guards: Vec<Guard>,
    /// Whether to drop a pod's frames unless their source is the pod's MAC address and one of its
    /// IP addresses (anti-spoofing).
    pub source_check: bool,
    /// Additional source addresses that pods may request.
    pub source_exemptions: Vec<SourceExemption>,
    /// Whether to append rules that accept pod traffic to the iptables FORWARD chain if the chain's
    /// policy is DROP.
    pub forward_rules: bool,
    /// Whether eBPF programs forward pod connections, bypassing the bridge and netfilter.
    pub fast_path: FastPath,
    /// Whether multicast from pods reaches pods on other nodes.
    pub multicast: bool,
    /// `gossip` and `etcd`: whether a DNS server on the gateway address resolves the names of the
    /// containers on all nodes.
    pub names: bool,
    /// DNS domain of the container names. Must be the same on all nodes.
    pub names_domain: String,
    /// UDP and TCP port of the DNS server. Port 53 of the gateway address is redirected to it.
    pub names_port: u16,
    /// Where the list of nodes comes from (the membership source).
    pub membership: MembershipKind,
    /// `static`: the file that lists all nodes. Changes to it take effect immediately.
    pub nodes_file: PathBuf,
    /// `gossip`: 1, 3 or 5 electors, as `ADDRESS`, `ADDRESS:PORT`, `NAME` or `NAME:PORT`. The list
    /// must be the same on all nodes. `heddle electors set` replaces it.
    pub electors: Vec<String>,
    /// `gossip`: whether this node, if it is the only elector, adds two more once the cluster has
    /// enough nodes. `heddle init` sets it.
    pub automatic_electors: bool,
    /// `gossip`: shared secrets. The first one is used to encrypt; any of them can decrypt.
    pub keys: Vec<Secret>,
    /// `gossip`: UDP port.
    pub gossip_port: u16,
    /// `gossip` and `etcd`: how long a node must be out of contact before its subnet can be granted
    /// to another node; at least 60. With `gossip`, the default value disables expiry.
    pub quarantine_seconds: u64,
    /// How long to wait before removing a failed node's kernel state, and before replacing a failed
    /// automatic elector.
    pub grace_seconds: u64,
    /// `etcd`: client URLs of the etcd members.
    pub etcd_endpoints: Vec<String>,
    /// `etcd`: prefix of all of the cluster's keys; a slash is appended to it.
    pub etcd_prefix: String,
    /// `etcd`: CA certificate that verifies the etcd members, for `https`.
    pub etcd_ca: Option<PathBuf>,
    /// `etcd`: client certificate.
    pub etcd_certificate: Option<PathBuf>,
    /// `etcd`: private key of the client certificate.
    pub etcd_key: Option<PathBuf>,
    /// `etcd`: username.
    pub etcd_user: Option<String>,
    /// `etcd`: the user's password.
    pub etcd_password: Option<Secret>,
    /// `kubernetes`: credentials for the API server. Default: the pod's service account.
    pub kubeconfig: Option<PathBuf>,
    /// `kubernetes`: URLs of the API servers, used instead of the URL in `kubeconfig` or the
    /// ClusterIP. If one fails, the daemon tries the next.
    pub api_servers: Vec<String>,
    /// UDP port for probes through the overlay, and TCP port on which nodes exchange flows. Must be
    /// the same on all nodes.
    pub probe_port: u16,
    /// TCP address that serves the status page, `/status`, `/events`, `/healthz`, `/readyz` and
    /// `/metrics`, in addition to the socket in `run_dir`.
    pub http: Option<SocketAddr>,
    /// TCP port that serves `/metrics` on this node's underlay addresses.
    pub metrics_port: Option<u16>,
    /// Directory for persistent state.
    pub state_dir: PathBuf,
    /// Directory for the socket and the lock.
    pub run_dir: PathBuf,
    /// Directory for the conflist.
    pub cni_conf_dir: PathBuf,
    /// Adds the `firewall` plugin to the conflist, with this `ingressPolicy`.
    pub ingress_policy: Option<IngressPolicy>,
    /// Additional plugins for the conflist. Each is a table with `type` and that plugin's options.
    pub chained_plugins: Vec<ChainedPlugin>,
    /// `kubernetes`: whether NetworkPolicies are enforced. Default: `true`.
    pub network_policy: bool,
    /// `network_policy`: the resolvers whose answers are trusted for `domainNames`, listed by the
    /// addresses that pods query. Default: the cluster's DNS Service and NodeLocal DNSCache.
    pub trusted_resolvers: Option<Vec<IpAddr>>,
    /// `network_policy`: the minimum time for which a DNS answer allows new connections. Clients
    /// often cache answers beyond their TTL.
    pub domain_min_seconds: u32,
    /// `network_policy`: the netfilter queue and the nflog group for DNS answers. No other program
    /// on the node may use them.
    pub domain_queue: u16,
    /// Whether to record allowed connections as well as refused ones, and to store both in
    /// `state_dir`.
    pub flow_history: bool,
    /// The nflog group on which the kernel reports connections. No other program on the node may
    /// use it.
    pub flow_log_group: u16,
    /// `kubernetes`: whether the daemon implements Services, replacing kube-proxy.
    pub services: bool,
    /// `services`: the ranges in which `externalIPs` are served; they may include node addresses.
    pub external_ip_ranges: Vec<IpNetwork>,
    /// `services`: NodePorts are served on the node's addresses in these ranges. Default: the first
    /// InternalIP and ExternalIP of each family.
    pub node_port_addresses: Vec<IpNetwork>,
    /// `services`: the maximum number of nftables set elements for the Services of one namespace.
    pub max_service_elements_per_namespace: usize,
    /// `services`: the maximum number of nftables set elements for all namespaces together.
    pub max_service_elements: usize,
    /// Directory for writing sysctls. Change it in a container, where `/proc/sys` is read-only.
    pub sysctl_dir: PathBuf,
    /// Log format. `HEDDLE_LOG` selects what is logged.
    pub log_format: LogFormat,
    /// `services`: connection tracking settings. Default: the values in the table below.
    pub conntrack: Option<Conntrack>,
    /// Announces the node's subnets to routers over BGP.
    pub bgp: Option<Bgp>,
    /// `kubernetes`: address pools for LoadBalancer Services.
    pub load_balancer: Option<LoadBalancer>,
    /// The configuration file, if it contains secrets and users other than root can access it.
    #[serde(skip)]
    pub exposed: Option<PathBuf>,
    /// Values that work, but may not be what the operator meant.
    #[serde(skip)]
    pub warnings: Vec<Problem>,
    /// The ranges in `cluster_cidrs` that were discovered rather than configured.
    #[serde(skip)]
    pub discovered_cidrs: Vec<IpNetwork>,
}

/// Format of the daemon's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Lines of text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Which unencrypted peers are reached without VXLAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Routing {
    /// No peers: all traffic uses VXLAN.
    Vxlan,
    /// Peers on the same LAN.
    Auto,
    /// All peers. The underlay's routers need routes to the nodes' subnets.
    Native,
}

/// Where the list of nodes comes from (the membership source).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MembershipKind {
    /// A file.
    Static,
    /// The gossip protocol between the nodes.
    Gossip,
    /// An etcd cluster.
    Etcd,
    /// The Kubernetes API server.
    Kubernetes,
}

/// The `firewall` plugin's `ingressPolicy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum IngressPolicy {
    /// Accept all connections.
    Open,
    /// Accept connections from pods on the same bridge, and replies.
    SameBridge,
    /// Accept no connections from other pods.
    Isolated,
}

impl Default for Config {
    fn default() -> Self {
        let limits = feature_types::services::Limits::default();
        Self {
            node_name: host_name(),
            underlay: None,
            public_address: None,
            cluster_cidrs: Vec::new(),
            node_prefix_v4: 24,
            node_prefix_v6: 64,
            network: "heddle".into(),
            bridge: "cbr0".into(),
            previous_devices: Vec::new(),
            vni: 1,
            vxlan_port: 8472,
            routing: Routing::Auto,
            encryption: Encryption::Auto,
            trusted_networks: None,
            wireguard_port: 7950,
            key_rotation_days: 0,
            masquerade: true,
            masquerade_exclude: Vec::new(),
            direct_access: None,
            max_connections_per_pod: 65_536,
            disabled_guards: Vec::new(),
            source_check: true,
            source_exemptions: Vec::new(),
            forward_rules: true,
            fast_path: FastPath::Auto,
            multicast: false,
            names: false,
            names_domain: "heddle.internal".into(),
            names_port: 7954,
            reserved_addresses: 0,
            prefer_ipv4: false,
            membership: MembershipKind::Gossip,
            nodes_file: "/etc/heddle/nodes.toml".into(),
            electors: Vec::new(),
            automatic_electors: false,
            keys: Vec::new(),
            gossip_port: 7946,
            quarantine_seconds: 86_400,
            grace_seconds: 300,
            etcd_endpoints: Vec::new(),
            etcd_prefix: "/heddle".into(),
            etcd_ca: None,
            etcd_certificate: None,
            etcd_key: None,
            etcd_user: None,
            etcd_password: None,
            kubeconfig: None,
            api_servers: Vec::new(),
            probe_port: 7947,
            http: None,
            metrics_port: None,
            state_dir: "/var/lib/heddle".into(),
            run_dir: "/run/heddle".into(),
            cni_conf_dir: "/etc/cni/net.d".into(),
            ingress_policy: None,
            chained_plugins: Vec::new(),
            network_policy: false,
            flow_history: false,
            flow_log_group: 4839,
            trusted_resolvers: None,
            domain_min_seconds: 60,
            domain_queue: 48353,
            services: false,
            external_ip_ranges: Vec::new(),
            node_port_addresses: Vec::new(),
            max_service_elements_per_namespace: limits.namespace,
            max_service_elements: limits.total,
            conntrack: None,
            sysctl_dir: "/proc/sys".into(),
            log_format: LogFormat::Text,
            bgp: None,
            load_balancer: None,
            exposed: None,
            warnings: Vec::new(),
            discovered_cidrs: Vec::new(),
        }
    }
}

impl Config {
    /// Whether the daemon authenticates to the API server with a pod's service account.
    pub fn is_in_pod(&self) -> bool {
        self.membership == MembershipKind::Kubernetes && self.kubeconfig.is_none()
    }

    /// Whether packets to a network outside the cluster CIDRs are masqueraded.
    pub fn masquerades(&self, network: IpNetwork) -> bool {
        self.masquerade
            && !self
                .masquerade_exclude
                .iter()
                .any(|excluded| contains(*excluded, network))
    }

    /// Reads and validates the configuration: the file, overridden by the environment, overridden
    /// by `flags`.
    ///
    /// # Errors
    /// The first problem, with the key and its value.
    pub fn load(
        file: &Path,
        flags: impl Serialize,
        addresses: HostAddresses,
    ) -> Result<Self, Problem> {
        Self::load_text(&Self::read_file(file)?, file, flags, addresses)
    }

    /// Reads the text for [`Config::load_text`].
    pub fn read_file(file: &Path) -> Result<String, Problem> {
        files::read_text(file).map_err(|error| messages::unreadable(file, &error))
    }

    /// Like [`Config::load`], but uses `text` as the file's content.
    pub fn load_text(
        text: &str,
        file: &Path,
        flags: impl Serialize,
        addresses: HostAddresses,
    ) -> Result<Self, Problem> {
        let mut config = Self::parse(text, file, flags, addresses).map_err(shorten)?;
        if config.secrets().next().is_some() && !is_private(file) {
            config.exposed = Some(file.to_path_buf());
        }
        config.add_discovered_cidrs();
        Ok(config)
    }

    /// All secrets in the configuration: the gossip keys, and the etcd and BGP passwords.
    pub fn secrets(&self) -> impl Iterator<Item = &Secret> {
        let routers = self.bgp.iter().flat_map(|bgp| &bgp.peers);
        let passwords = routers.filter_map(|router| router.password.as_ref());
        self.keys.iter().chain(&self.etcd_password).chain(passwords)
    }

    /// Like [`Config::load_text`], but does not check the file's permissions, and does not add the
    /// discovered CIDRs.
    pub fn parse(
        text: &str,
        file: &Path,
        flags: impl Serialize,
        addresses: HostAddresses,
    ) -> Result<Self, Problem> {
        let text = migration::migrate(text, file)?;
        let flags = toml::Table::try_from(flags).map_err(|error| Problem::new("options", error))?;
        let (mut config, written) = sources::merge(&text, file, &environment::variables(), flags)?;
        let understood =
            serde_json::to_value(&config).map_err(|error| Problem::new(file.display(), error))?;
        // Compare both forms to find plain addresses that were parsed as ranges. The empty key
        // means the top level.
        prefix_lengths::check("", &written, &understood, &mut config.warnings)?;
        // Without `node_name`, a node keeps its stored name when its host name changes. With
        // Kubernetes, no name is stored.
        if written["node_name"].is_null() && config.membership != MembershipKind::Kubernetes {
            let is_static = config.membership == MembershipKind::Static;
            let nodes_file = is_static.then_some(config.nodes_file.as_path());
            config.node_name =
                identity::default_name(&config.state_dir, host_name(), nodes_file, addresses);
        }
        if written["network_policy"].is_null() && config.membership == MembershipKind::Kubernetes {
            config.network_policy = true;
        }
        config.validate()?;
        config.warnings.extend(padded_secrets::warnings(&config));
        Ok(config)
    }

    /// The number of node CIDRs in the cluster CIDR, at most 2²⁴. With two address families, the
    /// smaller count applies. A node CIDR's index is called its *slot*.
    pub fn slots(&self) -> u32 {
        const MAX_SLOT_BITS: u8 = 24;
        let counts = self.cluster_cidrs.iter().map(|range| {
            let bits = self.node_prefix(*range).saturating_sub(range.prefix());
            1_u32 << bits.min(MAX_SLOT_BITS)
        });
        counts.min().unwrap_or_default()
    }

    /// The node CIDRs with the given index, which must be below [`Config::slots`].
    pub fn cidrs_of_slot(&self, slot: u32) -> Vec<IpNetwork> {
        let node_cidr = |range: &IpNetwork| {
            let prefix = self.node_prefix(*range);
            match range {
                IpNetwork::V4(v4) => {
                    let first = u32::from(v4.network()) + (slot << (32 - prefix));
                    base::with_prefix(std::net::Ipv4Addr::from(first).into(), prefix)
                }
                IpNetwork::V6(v6) => {
                    let first = u128::from(v6.network()) + (u128::from(slot) << (128 - prefix));
                    base::with_prefix(std::net::Ipv6Addr::from(first).into(), prefix)
                }
            }
        };
        self.cluster_cidrs.iter().map(node_cidr).collect()
    }

    /// Whether `cidr` is a valid node CIDR within the cluster CIDR `range`.
    pub fn is_node_cidr(&self, cidr: IpNetwork, range: IpNetwork) -> bool {
        cidr.prefix() == self.node_prefix(range)
            && cidr.ip() == cidr.network()
            && range.contains(cidr.ip())
    }

    /// The cluster CIDRs and node prefix lengths as a string that nodes compare. Nodes can only
    /// cooperate if they divide the same range in the same way.
    pub fn cluster_identity(&self) -> String {
        let ranges = self.cluster_cidrs.iter().map(ToString::to_string);
        format!(
            "{} /{} /{}",
            ranges.sorted().join(" "),
            self.node_prefix_v4,
            self.node_prefix_v6
        )
    }

    fn node_prefix(&self, range: IpNetwork) -> u8 {
        match range {
            IpNetwork::V4(_) => self.node_prefix_v4,
            IpNetwork::V6(_) => self.node_prefix_v6,
        }
    }
}

/// Whether only the owner can access a file. A file whose mode cannot be read counts as exposed.
fn is_private(file: &Path) -> bool {
    const GROUP_AND_OTHERS: u32 = 0o077;
    file.metadata()
        .is_ok_and(|metadata| metadata.permissions().mode() & GROUP_AND_OTHERS == 0)
}

/// The hostname. Empty if it cannot be read, which `node_name` validation rejects.
fn host_name() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests;
