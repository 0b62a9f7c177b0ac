//! The status document, as `GET /status` and `heddle status --json` return it.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::{Instant, SystemTime};

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::config::Encryption;
use crate::dataplane::bgp::{BgpSession, BgpState};
use crate::dataplane::drops::Drops;
use crate::dataplane::fast_path::FastPathState;
use crate::dataplane::probe::{ProbeTable, Received};
use crate::dataplane::tunnel_counters::TunnelCounters;
use crate::membership::{self, About, Membership, Warning};
use crate::model::tunnel_keys::encode_key;
use crate::model::{Problem, Severity};
use crate::policy::PolicyState;
use crate::reconcile::Report;
use crate::reconcile::plan::{Path, PeerPaths};
use crate::reconcile::underlay::Underlay;

/// The kernel searches a set among all of its table for each change.
const MAX_POLICY_SETS: usize = 500;

/// The state of this node and its peers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Status {
    /// This node's name.
    pub node: String,
    /// The version of the daemon.
    pub version: String,
    /// Whether all known peers are programmed and the conflist exists.
    pub ready: bool,
    /// What is wrong, with the remedy; one sentence each.
    pub problems: Vec<String>,
    /// The problems of the node itself, without those of single peers. Events are derived from them.
    #[serde(skip)]
    pub node_problems: Vec<Problem>,
    /// Other information for the operator.
    pub notes: Vec<String>,
    /// Problems that do not affect this node's readiness.
    #[serde(default)]
    pub warnings: Vec<Warning>,
    /// Packets that the host or a guard dropped in the last ten seconds, by reason.
    #[serde(default)]
    pub drops: BTreeMap<String, u64>,
    /// This node's pod CIDRs.
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub pod_cidrs: Vec<IpNetwork>,
    /// The name of the uplink.
    pub underlay: Option<String>,
    /// This node's underlay addresses.
    pub endpoints: Vec<IpAddr>,
    /// The MTU of the overlay in bytes.
    pub mtu: Option<u32>,
    /// The path of the conflist, if it exists.
    pub conflist: Option<String>,
    /// Whether packets between pods of different nodes are encrypted; null if encryption is off.
    #[serde(default)]
    pub encryption: Option<EncryptionState>,
    /// The state of the fast path, if it is enabled.
    #[serde(default)]
    pub fast_path: Option<FastPathState>,
    /// Whether NetworkPolicies are in force, if `network_policy` is on.
    #[serde(default)]
    pub network_policy: Option<PolicyState>,
    /// The sessions with BGP peers.
    #[serde(default)]
    pub bgp: Vec<BgpSession>,
    /// The peers by name.
    pub peers: BTreeMap<String, Peer>,
    /// The number of reconciler passes since the daemon started.
    pub passes: u64,
    /// The number of changed kernel objects since the daemon started.
    pub writes: u64,
    /// The same by kind of object.
    #[serde(default)]
    pub changes: BTreeMap<String, u64>,
}

/// The encryption of packets between pods.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct EncryptionState {
    /// The value of `encryption`.
    pub mode: Encryption,
    /// The public key of this node.
    pub public_key: String,
    /// Received bytes.
    pub received_bytes: u64,
    /// Sent bytes.
    pub sent_bytes: u64,
    /// Unencrypted packets from this node that were dropped, because encryption is required.
    #[serde(default)]
    pub dropped_sent: u64,
    /// The same for packets from other hosts.
    #[serde(default)]
    pub dropped_received: u64,
    /// Changes with the key of any node. Events are derived from it.
    #[serde(skip)]
    pub keys_hash: u64,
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

/// The state of a peer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Peer {
    /// Whether the peer is reachable.
    pub state: PeerState,
    /// How the peer is reached.
    pub path: PeerPath,
    /// Its underlay address.
    pub endpoint: Option<IpAddr>,
    /// Its reachable pod CIDRs.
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
    /// The number of seconds until the next probe.
    pub next_probe_s: Option<u64>,
    /// Whether VXLAN is used because packets with pod addresses are lost on the direct path.
    #[serde(default)]
    pub is_direct_path_filtered: bool,
    /// Its other underlay address, if that one does not respond.
    #[serde(default)]
    pub unreachable_endpoint: Option<IpAddr>,
    /// The encrypted connection; null if packets to this peer are not encrypted.
    #[serde(default)]
    pub tunnel: Option<Tunnel>,
    /// Which IPv4 packets from it arrive; null if one of the nodes has no IPv4 pod CIDR.
    #[serde(default)]
    pub received_ipv4: Option<Received>,
    /// The same for IPv6.
    #[serde(default)]
    pub received_ipv6: Option<Received>,
}

/// Whether a peer is reachable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum PeerState {
    /// It replies to probes.
    Established,
    /// Too few probes have been sent for a result.
    #[default]
    Probing,
    /// It has no pod CIDR yet.
    Waiting,
    /// It does not reply to probes.
    Unreachable,
    /// The membership source has not received anything from it for a short time.
    Suspect,
    /// The membership source considers it dead. Its routes are kept for `grace_seconds`.
    Down,
    /// It cannot be programmed.
    Failed,
}

/// How a peer is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum PeerPath {
    /// Encapsulated in VXLAN.
    Vxlan,
    /// Without VXLAN, in the same layer 2 segment.
    Direct,
    /// Without VXLAN, through routers of the underlay.
    Native,
    /// Encrypted by WireGuard.
    Wireguard,
    /// Directly for one address family, encapsulated for the other.
    #[serde(rename = "direct+vxlan")]
    DirectAndVxlan,
    /// Not at all.
    #[default]
    None,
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

/// The states of the daemon's tasks from which a [`Status`] is composed.
#[derive(Clone, Debug)]
pub struct Sources<'a> {
    /// This node's name.
    pub node: &'a str,
    /// The set of nodes and this node's pod CIDRs.
    pub membership: &'a Membership,
    /// The results of the reconciler.
    pub report: &'a Report,
    /// The results of the probes.
    pub probes: &'a ProbeTable,
    /// The path of the conflist, or why it is missing.
    pub conflist: &'a Result<String, Problem>,
    /// The state of the fast path; `None` if it is disabled.
    pub fast_path: &'a Option<FastPathState>,
    /// Packets dropped by the host.
    pub drops: &'a Drops,
    /// The state of the WireGuard peers.
    pub tunnel_counters: &'a TunnelCounters,
    /// The value of `encryption`.
    pub encryption: Encryption,
    /// The UDP port of WireGuard.
    pub wireguard_port: u16,
    /// Warnings about ports that another process holds.
    pub port_warnings: Vec<Warning>,
    /// Whether NetworkPolicies are in force; `None` if they are not enforced.
    pub network_policy: &'a Option<PolicyState>,
    /// The announcements by BGP.
    pub bgp: &'a BgpState,
}

impl Sources<'_> {
    /// Composes the document.
    pub fn status(&self) -> Status {
        let mut node_problems = self.membership.problems.clone();
        node_problems.extend(self.report.problems.iter().cloned());
        node_problems.extend(self.conflist.as_ref().err().cloned());
        let policy_problem = self
            .network_policy
            .as_ref()
            .and_then(|state| state.problem.as_ref());
        node_problems.extend(policy_problem.map(|cause| Problem::new("NetworkPolicy", cause)));
        let mut problems: Vec<String> = node_problems.iter().map(Problem::to_string).collect();
        let paths = || self.report.peers.iter();
        problems.extend(
            paths()
                .filter_map(|(name, paths)| Some(format!("{name}: {}", paths.problem.as_ref()?))),
        );
        // `collect` needs half the memory of repeated `insert`, which leaves the B-tree half empty.
        let peers = paths()
            .map(|(name, paths)| (name.to_string(), self.peer(name, paths)))
            .collect();
        let underlay = self.report.underlay.as_ref();
        Status {
            node: self.node.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ready: problems.is_empty() && self.report.passes > 0,
            problems,
            node_problems,
            notes: self.membership.notes.clone(),
            warnings: [
                &self.membership.warnings[..],
                &self.port_warnings,
                &self.policy_warnings(),
                &self.replaced_port(),
                &self.bgp.warnings(&self.membership.own_cidrs),
            ]
            .concat(),
            drops: with_owned_names(&self.drops.recent),
            pod_cidrs: self.membership.own_cidrs.clone(),
            underlay: underlay.map(|underlay| underlay.name.clone()),
            endpoints: underlay
                .map(|underlay| underlay.endpoints.clone())
                .unwrap_or_default(),
            mtu: underlay.map(Underlay::overlay_mtu),
            conflist: self.conflist.clone().ok(),
            encryption: self.encryption_state(),
            fast_path: self.fast_path.clone(),
            network_policy: self.network_policy.clone(),
            bgp: self.bgp.sessions.clone(),
            peers,
            passes: self.report.passes,
            writes: self.report.writes,
            changes: with_owned_names(&self.report.changes),
        }
    }

    fn encryption_state(&self) -> Option<EncryptionState> {
        let keys = self.report.tunnel_keys?;
        let (received_bytes, sent_bytes) = self.tunnel_counters.totals();
        let (dropped_sent, dropped_received) = self.tunnel_counters.dropped;
        Some(EncryptionState {
            mode: self.encryption,
            public_key: encode_key(&keys.keys[usize::from(keys.uses_second)]),
            received_bytes,
            sent_bytes,
            dropped_sent,
            dropped_received,
            keys_hash: self.report.keys_hash,
        })
    }

    fn tunnel(&self, paths: &PeerPaths) -> Option<Tunnel> {
        let counters = self.tunnel_counters.get(paths.tunnel?);
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let now = now.unwrap_or_default();
        let tunnel = counters.map(|peer| Tunnel {
            handshake_s: peer
                .last_handshake
                .map(|time| now.saturating_sub(time).as_secs()),
            received_bytes: peer.received,
            sent_bytes: peer.sent,
        });
        Some(tunnel.unwrap_or_default())
    }

    fn policy_warnings(&self) -> Vec<Warning> {
        let invalid = self.network_policy.iter().flat_map(|state| &state.invalid);
        let warning = |text: &String| Warning {
            about: About::Policy,
            verdict: Severity::Warning,
            text: format!("policy {text}"),
            remedy: "correct the policy; until then, this rule allows nothing".into(),
        };
        let outdated = self.network_policy.iter().flat_map(|state| &state.outdated);
        let outdated = outdated.map(|cause| Warning {
            about: About::Policy,
            verdict: Severity::Warning,
            text: format!("changes of NetworkPolicies and pods do not arrive: {cause}"),
            remedy: "check that the API server is reachable and that the daemon may list and watch namespaces, pods, networkpolicies and clusternetworkpolicies".into(),
        });
        let unprotected = self.network_policy.iter();
        let unprotected = unprotected.map(|state| state.unprotected_pods);
        let unprotected = unprotected.filter(|number| *number > 0).map(|number| Warning {
            about: About::Policy,
            verdict: Severity::Warning,
            text: format!("pods that reach other pods of this node past the policies, because they were created before \"network_policy\" was enabled: {number}"),
            remedy: "create them again, or set net.bridge.bridge-nf-call-iptables to 1".into(),
        });
        let sets = self.network_policy.iter().map(|state| state.sets);
        let sets = sets.filter(|number| *number > MAX_POLICY_SETS);
        let sets = sets.map(|number| Warning {
            about: About::Policy,
            verdict: Severity::Warning,
            text: format!("the policies for the pods of this node require {number} sets of addresses, so that each change takes longer"),
            remedy: format!("use fewer different ipBlocks and networks, so that there are at most {MAX_POLICY_SETS} sets"),
        });
        let warnings = invalid.map(warning).chain(outdated);
        warnings.chain(unprotected).chain(sets).collect()
    }

    fn replaced_port(&self) -> Vec<Warning> {
        let replaced = self.report.replaced_port.iter();
        let replaced = replaced.chain(&self.report.replaced_tunnel_ports);
        let warning = replaced.map(|text| Warning {
            about: About::Ports,
            verdict: Severity::Warning,
            text: text.clone(),
            remedy: "stop that program and restart the daemon".into(),
        });
        warning.collect()
    }

    fn peer(&self, name: &str, paths: &PeerPaths) -> Peer {
        let uses = |path| paths.paths.iter().any(|(_, found)| *found == path);
        let path = match (uses(Path::Direct), uses(Path::Vxlan)) {
            _ if uses(Path::Native) => PeerPath::Native,
            _ if uses(Path::Wireguard) => PeerPath::Wireguard,
            (true, true) => PeerPath::DirectAndVxlan,
            (true, false) => PeerPath::Direct,
            (false, true) => PeerPath::Vxlan,
            (false, false) => PeerPath::None,
        };
        let probe = self.probes.get(name);
        let state = match (self.membership.states.get(name), &paths.problem, probe) {
            (_, Some(_), _) => PeerState::Failed,
            (Some(membership::PeerState::Down), ..) => PeerState::Down,
            (Some(membership::PeerState::Suspect), ..) => PeerState::Suspect,
            (_, None, None) if paths.paths.is_empty() => PeerState::Waiting,
            (_, None, None) => PeerState::Probing,
            (_, None, Some(probe)) if probe.is_reachable() => PeerState::Established,
            (_, None, Some(probe)) if probe.is_new() => PeerState::Probing,
            (_, None, Some(_)) => PeerState::Unreachable,
        };
        let reason = match (state, probe) {
            (PeerState::Unreachable, _) => Some(self.unreachable_reason(name, path)),
            (PeerState::Established, Some(probe)) if probe.is_mtu_too_small() => Some(format!(
                "packets of {} bytes, which pods send, are lost, but small ones arrive",
                probe.target_mtu
            )),
            _ => paths.problem.clone(),
        };
        let received = |is_ipv4| {
            let mut addresses = paths.cidrs().map(IpNetwork::network);
            let address = addresses.find(|address| address.is_ipv4() == is_ipv4);
            self.probes.received_from(address?)
        };
        Peer {
            state,
            path,
            endpoint: paths.endpoint,
            pod_cidrs: paths.cidrs().copied().collect(),
            mtu: probe.and_then(|probe| probe.mtu),
            rtt_us: probe
                .and_then(|probe| probe.rtt)
                .map(|rtt| rtt.as_micros().try_into().unwrap_or(u64::MAX)),
            loss_percent: probe.map(|probe| probe.loss_percent()),
            reason,
            next_probe_s: probe.map(|probe| probe.due_in(Instant::now()).as_secs()),
            is_direct_path_filtered: paths.is_filtered,
            unreachable_endpoint: paths
                .other_endpoint
                .filter(|ip| self.probes.unreachable_endpoints().contains(ip)),
            tunnel: self.tunnel(paths),
            received_ipv4: received(true),
            received_ipv6: received(false),
        }
    }

    fn unreachable_reason(&self, name: &str, path: PeerPath) -> String {
        let port = match path {
            PeerPath::Wireguard => self.wireguard_port,
            _ => self.probes.vxlan_port,
        };
        if path == PeerPath::Direct {
            return format!(
                "no reply to probes on the direct path: check that {name} and its daemon are running"
            );
        }
        if path == PeerPath::Native {
            return format!(
                "no reply to probes through the routers of the underlay: check that they have routes to the pod CIDRs of {name} and of this node"
            );
        }
        match self.probes.receives_from(name) {
            true => format!(
                "no reply to probes through the overlay, but probes of {name} arrive: packets from this node to UDP port {port} of {name} are lost"
            ),
            false => format!(
                "no reply to probes through the overlay: check that UDP port {port} is open on {name} and on the path to it"
            ),
        }
    }
}

fn with_owned_names(counts: &BTreeMap<&'static str, u64>) -> BTreeMap<String, u64> {
    let counts = counts.iter();
    counts
        .map(|(name, count)| ((*name).to_owned(), *count))
        .collect()
}

impl Status {
    /// The number of addresses for pods in this node's IPv4 CIDRs. The network, gateway and broadcast addresses are not used.
    /// IPv6 CIDRs have practically unlimited addresses.
    pub fn ipv4_capacity(&self) -> u64 {
        let sizes = self.pod_cidrs.iter().filter_map(|cidr| match cidr.size() {
            ipnetwork::NetworkSize::V4(size) => Some(u64::from(size.saturating_sub(3))),
            ipnetwork::NetworkSize::V6(_) => None,
        });
        sizes.sum()
    }
}
