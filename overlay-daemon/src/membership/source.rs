//! What a membership source receives and publishes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use gossip::PublicKey;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

use super::request_counts::RequestCounts;
use crate::config::Config;
use crate::model::view::InvalidNode;
use crate::model::{Health, Node, Problem, Severity, TunnelKeys};

/// Everything that a source knows at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Membership {
    /// Whether the source has reported at all. Until then the kernel state must not be changed.
    pub is_known: bool,
    /// Whether the set of nodes is complete. Until then nothing may be removed from the kernel.
    pub is_settled: bool,
    /// This node's CIDRs; empty until it owns one.
    pub own_cidrs: Vec<IpNetwork>,
    /// The other nodes, including unreachable ones within the grace period.
    pub nodes: Vec<Arc<Node>>,
    /// Nodes whose published data are rejected. They are not in `nodes`.
    pub rejected: BTreeMap<String, InvalidNode>,
    /// The keys with which the other nodes sign the addresses of their new pods, by node name.
    pub keys: Arc<BTreeMap<String, PublicKey>>,
    /// Liveness by node name, if the source knows it.
    pub states: BTreeMap<String, PeerState>,
    /// Whether new pods may get addresses of this node's CIDRs.
    pub may_assign_addresses: bool,
    /// Whether no new pods are scheduled to this node (`kubectl cordon`).
    pub is_cordoned: bool,
    /// Problems that make this node not ready.
    pub problems: Vec<Problem>,
    /// Further information for the operator.
    pub notes: Vec<String>,
    /// Problems that do not affect this node's readiness.
    pub warnings: Vec<Warning>,
    /// How often the objects of the API server were restored from a backup. Other watches have to list their objects again.
    pub restored_backups: u64,
}

/// A problem that does not affect this node's readiness.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Warning {
    /// Subject of the warning.
    pub about: About,
    /// Severity.
    pub verdict: Severity,
    /// A sentence that names the affected object.
    pub text: String,
    /// How to correct it.
    pub remedy: String,
}

/// Subject of a [`Warning`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum About {
    /// The encryption keys of gossip.
    Keys,
    /// The exchange of gossip datagrams.
    Gossip,
    /// The clocks of the nodes.
    Clock,
    /// The etcd cluster.
    Etcd,
    /// The Kubernetes API server.
    Api,
    /// The ports of the daemon.
    Ports,
    /// NetworkPolicies.
    Policy,
    /// Sessions with BGP peers.
    Bgp,
}

/// Liveness of a peer according to the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum PeerState {
    /// Reachable.
    #[default]
    Up,
    /// Missed a recent probe.
    Suspect,
    /// Unreachable; its kernel state is kept for the grace period.
    Down,
}

/// A command of the operator.
#[derive(Debug)]
pub enum Command {
    /// Remove a node that never returns, and release its node CIDR.
    Forget(String),
}

/// Inputs of a source.
#[derive(Debug)]
pub struct Inputs {
    /// The configuration.
    pub config: Config,
    /// The key with which this node signs the addresses of its new pods.
    pub key: Option<PublicKey>,
    /// The keys of this node's WireGuard devices; `None` if encryption is off.
    pub tunnel_keys: watch::Receiver<Option<TunnelKeys>>,
    /// This node's underlay addresses.
    pub endpoints: watch::Receiver<Vec<IpAddr>>,
    /// Whether this node carries pod traffic.
    pub health: watch::Receiver<Health>,
    /// Names of the peers that answer probes through the overlay.
    pub reachable: watch::Receiver<BTreeSet<String>>,
    /// Commands of the operator.
    pub commands: mpsc::Receiver<Command>,
    /// Where the gossip source publishes its counters.
    pub gossip_counters: watch::Sender<gossip::Counters>,
    /// Counts the requests to etcd.
    pub etcd_requests: RequestCounts,
    /// Where the source publishes the membership.
    pub out: watch::Sender<Membership>,
}

/// Publishes a problem without changing what is known about the nodes.
pub(super) fn publish_problem(out: &watch::Sender<Membership>, problem: Problem) {
    out.send_if_modified(|membership| {
        let problems = vec![problem];
        let is_new = membership.problems != problems;
        membership.problems = problems;
        is_new
    });
}

/// This node's underlay addresses, as soon as there is one.
pub(super) async fn wait_for_endpoint(endpoints: &mut watch::Receiver<Vec<IpAddr>>) -> Vec<IpAddr> {
    if let Ok(endpoints) = endpoints.wait_for(|endpoints| !endpoints.is_empty()).await {
        return endpoints.clone();
    }
    // The reconciler has terminated, so the process is about to exit.
    std::future::pending().await
}
