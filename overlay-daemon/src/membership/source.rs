//! What a membership source receives and publishes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use gossip::{Lane, NodeId, PrivateKey, PublicKey};
use ipnetwork::IpNetwork;
use node_api::config::{Config, Labels, PublicAddress};
use node_api::status::Warning;
use node_api::view::InvalidNode;
use node_api::{KnownAddresses, Node, Problem, TunnelKeys};
use policy::LabeledNodes;
use tokio::sync::{mpsc, watch};

use super::request_counts::RequestCounts;
use super::sites::{NodesBehindNat, Transit};
use crate::core::State;
use crate::kube::progress::Origin;

const MAX_QUEUED_COMMANDS: usize = 8;

/// The data about Kubernetes Nodes that Services and their announcers need.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeFacts {
    pub origin: Origin,
    /// The addresses of all Nodes.
    pub addresses: BTreeSet<IpAddr>,
    /// The last known state of this node's Node. It is kept after deletion, because the pods keep
    /// running.
    pub own: OwnFacts,
    /// Whether this node is one of the few that create cluster-wide Events.
    pub is_reporter: bool,
}

/// The part of [`NodeFacts`] about this node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OwnFacts {
    pub labels: Labels,
    /// The first address of each type and family.
    pub primary_addresses: Vec<IpAddr>,
    pub pod_cidrs: Vec<IpNetwork>,
    /// Whether the Node is being deleted, or has been.
    pub is_leaving: bool,
}

impl NodeFacts {
    /// Whether this node may announce `address`. Always true for an address outside any pool.
    pub fn may_announce(&self, config: &Config, address: IpAddr) -> bool {
        config
            .pool_of(address)
            .is_none_or(|pool| pool.selects_node(&self.own.labels))
    }
}

/// Everything that a source knows at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Membership {
    /// Whether the source has reported at all. Until then the kernel state must not be changed.
    pub is_known: bool,
    /// Whether the set of nodes is complete. Until then nothing may be removed from the kernel.
    pub is_settled: bool,
    /// This node's CIDRs; empty until it owns one.
    pub own_cidrs: Vec<IpNetwork>,
    /// This node's WireGuard keys, as the membership source currently publishes them to the peers.
    pub own_tunnel_keys: Option<TunnelKeys>,
    /// The addresses under which the source knows this node.
    pub known_addresses: KnownAddresses,
    /// The other nodes, including unreachable ones within the grace period.
    pub nodes: Vec<Arc<Node>>,
    /// The underlay addresses in `nodes` that belong to a router with NAT.
    pub translated: BTreeSet<IpAddr>,
    /// `None` if the cluster has no relays.
    pub transit: Option<Arc<Transit>>,
    pub behind_nat: Arc<NodesBehindNat>,
    /// Nodes whose published data are rejected. They are not in `nodes`.
    pub rejected: BTreeMap<String, InvalidNode>,
    /// The keys with which the other nodes authenticate themselves, by node name.
    pub keys: Arc<BTreeMap<String, PublicKey>>,
    /// With `network_policy`: all Nodes, including this one, as soon as the API server has listed
    /// them.
    pub labeled_nodes: Option<LabeledNodes>,
    /// Liveness by node name, if the source knows it.
    pub states: BTreeMap<String, PeerLiveness>,
    /// With gossip: the members that are down, including any no longer in `nodes`.
    pub outages: BTreeMap<String, Outage>,
    pub absent_nodes: AbsentNodes,
    /// With gossip: the part of [`OwnNode::address_test`] at which peers have answered.
    pub answered: AddressTest,
    /// Whether new pods may get addresses of this node's CIDRs.
    pub may_assign_addresses: bool,
    /// Whether no new pods are scheduled to this node (`kubectl cordon`).
    pub is_cordoned: bool,
    /// Whether the Node has the label `node.kubernetes.io/exclude-from-external-load-balancers`.
    pub is_excluded_from_load_balancers: bool,
    /// Whether kubelet is stopping the pods for a shutdown of the host.
    pub is_shutting_down: bool,
    /// Problems that make this node not ready.
    pub problems: Vec<Problem>,
    /// Further information for the operator.
    pub notes: Vec<String>,
    /// Problems that do not affect this node's readiness.
    pub warnings: Vec<Warning>,
}

/// With gossip or etcd: the subnets of the members that are not in [`Membership::nodes`], by name.
/// Until gossip reports, these are all members that it has stored.
pub type AbsentNodes = BTreeMap<String, Vec<IpNetwork>>;

/// Underlay addresses at which peers are to answer a signed ping.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressTest {
    /// Tells the results of this test from those of earlier ones.
    pub serial: u64,
    pub addresses: BTreeSet<IpAddr>,
}

/// A member that is down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    /// When this node noticed it.
    pub since: jiff::Timestamp,
    /// The member's last underlay address, unless another node has it.
    pub endpoint: Option<IpAddr>,
    /// The CIDRs that are reserved for it.
    pub pod_cidrs: Vec<IpNetwork>,
}

/// Liveness of a peer according to the source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PeerLiveness {
    #[default]
    Up,
    /// Missed a recent probe.
    Suspect,
    /// Unreachable; its kernel state is kept for the grace period.
    Down,
}

/// The `electors` and `keys` currently in effect, which commands can change without editing the
/// configuration file. Empty until the gossip source has read its state, and with other sources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedGossip {
    /// The value of `electors` for a new node.
    pub electors: Vec<String>,
    /// The value of `electors` for a new node in this node's site, whose router may not support
    /// hairpin NAT.
    pub site_electors: Vec<String>,
    /// Maps each address of a dual-stack elector to its address in the other family.
    pub other_addresses: BTreeMap<IpAddr, IpAddr>,
    /// Where a new node of another site finds this one.
    pub public_address: Option<PublicAddress>,
    /// The gossip keys. The first one encrypts, all decrypt.
    pub keys: Vec<gossip::Key>,
}

/// What the cluster knows about the key of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStatus {
    /// The key belongs to the member with the host's name.
    Member,
    /// The key's node has left or was removed.
    Removed,
    Unknown,
}

/// An operator command for the membership source.
#[derive(Debug)]
pub enum Command {
    /// Remove a node that will never return, and release its node CIDR.
    Forget(String),
}

/// What other features know about this node. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct OwnNode {
    /// This node's underlay addresses.
    pub endpoints: watch::Sender<Vec<IpAddr>>,
    /// See [`Node::is_trusting`]. Set it before `endpoints`, so that new addresses are never
    /// published with an outdated value.
    pub is_trusting: watch::Sender<bool>,
    /// Whether this node is set up for relayed packets. Set it before `endpoints`, too.
    pub uses_relays: watch::Sender<bool>,
    /// The public key of this node's WireGuard devices; `None` if the node has no tunnels.
    pub tunnel_keys: watch::Sender<Option<TunnelKeys>>,
    /// The key with which it authenticates itself to other nodes. It is set once; with gossip, only
    /// when the source has started.
    pub key: watch::Sender<Option<PrivateKey>>,
    /// Names of the peers that answer its probes through the overlay.
    pub reachable: watch::Sender<BTreeSet<String>>,
    /// Names of the peers that answered the last probe in time and also consider the path healthy.
    pub confirmed: watch::Sender<BTreeSet<String>>,
    /// The lanes to the peers that answer through a relay.
    pub lanes: watch::Sender<BTreeMap<NodeId, Lane>>,
    /// The peers' addresses at which an answer would open a plain path.
    pub address_test: watch::Sender<AddressTest>,
}

#[derive(Debug)]
pub struct SourceInputs {
    pub config: Config,
    pub state: State,
    /// The key that the source publishes for this node.
    pub key: Option<PublicKey>,
    /// The key of this node's WireGuard devices; `None` if it has no tunnels.
    pub tunnel_keys: watch::Receiver<Option<TunnelKeys>>,
    pub endpoints: watch::Receiver<Vec<IpAddr>>,
    /// Read this after `endpoints`, so that the value is never older than the addresses.
    pub is_trusting: watch::Receiver<bool>,
    /// Names of the peers that answer probes through the overlay.
    pub reachable: watch::Receiver<BTreeSet<String>>,
    pub commands: mpsc::Receiver<Command>,
    pub gossip_counters: watch::Sender<gossip::Counters>,
    pub etcd_requests: RequestCounts,
    pub out: watch::Sender<Membership>,
}

impl SourceInputs {
    /// Connects a source to the other features.
    pub fn new(config: Config, state: State) -> Self {
        let own = state.shared::<OwnNode>();
        let key = own.key.borrow().as_ref().map(PrivateKey::public);
        Self {
            config,
            key,
            tunnel_keys: own.tunnel_keys.subscribe(),
            endpoints: own.endpoints.subscribe(),
            is_trusting: own.is_trusting.subscribe(),
            reachable: own.reachable.subscribe(),
            commands: state.open_queue(MAX_QUEUED_COMMANDS),
            gossip_counters: state.output(),
            etcd_requests: state.shared(),
            out: state.output(),
            state,
        }
    }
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

/// Waits until this node has an underlay address, and returns all of them.
pub(super) async fn wait_for_endpoint(endpoints: &mut watch::Receiver<Vec<IpAddr>>) -> Vec<IpAddr> {
    if let Ok(endpoints) = endpoints.wait_for(|endpoints| !endpoints.is_empty()).await {
        return endpoints.clone();
    }
    // The reconciler has terminated, so the process is about to exit.
    std::future::pending().await
}
