//! What the driver and the state machine exchange: settings, inputs, outputs and persistent state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

pub use feature_types::members::RotationProgress;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::claim::{Claim, Grant};
use crate::election::{Election, ElectorList};
use crate::keyring::Rotation;
use crate::limits::MAX_ELECTORS;
use crate::node::{Liveness, Node, Reach, TunnelKeys};
use crate::record::Record;
use crate::removals::Removal;
use crate::seal::Key;
use crate::signature::{PrivateKey, PublicKey};

/// Settings that are fixed for the life of the process.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This node's name, unique in the cluster, 1 to 253 bytes.
    pub name: String,
    /// Local UDP port.
    pub listen_port: u16,
    /// Underlay addresses of this node; the first one receives gossip.
    pub endpoints: Vec<IpAddr>,
    /// See [`Node::is_trusting`].
    pub is_trusting: bool,
    /// How other sites reach this node.
    pub reach: Reach,
    /// Whether the address at which peers see this node becomes its public address.
    pub discovers_address: bool,
    pub vtep_mac: [u8; 6],
    /// The stored claim's node CIDRs, if any, so that a restarted node's first record includes
    /// them.
    pub pod_cidrs: Vec<IpNetwork>,
    /// The public keys of this node's WireGuard devices, if it encrypts.
    pub tunnel_keys: Option<TunnelKeys>,
    /// The electors: 1, 3 or 5 addresses (2, 4 or 6 during a change), identical on all nodes. A
    /// node without peers contacts them first. A list that a command has set takes precedence, see
    /// [`Election::configure`].
    pub electors: Vec<SocketAddr>,
    /// The electors as written in the configuration. Used to distinguish an edit from a hostname
    /// that resolves to a new address.
    pub written_electors: Vec<String>,
    /// Whether this node, as the only configured elector, adds two more as soon as it can.
    pub has_automatic_electors: bool,
    /// How long an elector in an automatic list may be down before its seat goes to another node.
    pub grace: Duration,
    /// Identifies the cluster. Nodes with different values reject each other's datagrams, even if
    /// they share keys.
    pub cluster: String,
    /// Configured encryption keys of the cluster: the first encrypts, all decrypt. See
    /// [`crate::Keyring::new`].
    pub keys: Vec<Key>,
    /// Number of node CIDRs in the cluster CIDR.
    pub slots: u32,
    /// How long an elector reserves a slot after the owner's last claim, unless it has promised to
    /// keep it.
    pub quarantine: Duration,
    /// Whether this node asks the electors to keep its slot without expiry, and makes the same
    /// promise to others when it is an elector.
    pub keeps_slots: bool,
    /// Seed for random choices (peers, delays). Must be unpredictable and new at each start.
    pub seed: [u8; 32],
}

impl Settings {
    pub const QUARANTINE: Duration = Duration::from_secs(24 * 3600);
}

/// State that must survive a restart. The driver stores it in one file, and replaces that file
/// atomically and with fsync. After reading the file, the driver calls
/// [`PersistentState::migrate`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersistentState {
    /// The node's name. `None` before the first session.
    pub name: Option<String>,
    /// The node's local gossip address. `None` before the first session.
    pub address: Option<SocketAddr>,
    /// Random number chosen at the first start. Distinguishes this installation from an earlier one
    /// with the same name.
    pub instance: u64,
    /// The private key. If there is none, the next session generates it.
    pub private_key: Option<PrivateKey>,
    /// The last session's number: its start time in µs since the epoch, but always higher than the
    /// previous session's.
    pub session: u64,
    /// Slot that this node owns.
    pub claim: Option<Claim>,
    /// Number of the last claim attempt; strictly increasing.
    pub last_attempt: u64,
    /// When a majority of `electors` last confirmed the claim, in ms since the epoch by this node's
    /// clock.
    pub last_majority_wall: Option<u64>,
    /// Electors to which `last_majority_wall` refers.
    pub electors: Vec<SocketAddr>,
    /// Slots that this node has granted as an elector.
    pub grants: Vec<Grant>,
    /// Other nodes' records, so that this node can contact them after a restart.
    pub known: Vec<Record>,
    /// The current list of electors, and this node's progress in changing it.
    #[serde(default)]
    pub election: Election,
    /// The last rotation of the encryption key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Rotation>,
    /// The last known public address, either resolved from a hostname or reported by peers (see
    /// [`Settings::discovers_address`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discovered_address: Option<IpAddr>,
    /// Maps the public addresses of peers in this node's site to their local addresses.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub site: BTreeMap<SocketAddr, SocketAddr>,
    /// Whether a majority of the electors has promised to keep the claim.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_claim_kept: bool,
    #[serde(default, skip_serializing_if = "Arrival::is_configured")]
    pub arrival: Arrival,
    /// The slot that this host's surviving pods used before the host lost its state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_slot: Option<u32>,
    /// The nodes that have left or were removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removals: Vec<Removal>,
    /// Keyed by node name. See [`Member::down_since`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub down_since: BTreeMap<String, u64>,
}

/// How an installation entered its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Arrival {
    /// Through its configuration. If the configuration lists it as an elector, it is one.
    #[default]
    Configured,
    /// With a token. Any configured seat at its address belongs to an earlier installation.
    Joined,
    /// By replacing an installation on the same host that lost its state. Any configured seat at
    /// its address belongs to that lost installation.
    Lost,
}

impl Arrival {
    pub fn is_configured(&self) -> bool {
        *self == Self::Configured
    }
}

/// A host without state that is joining with a token. It may be a reinstalled member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Newcomer {
    pub name: String,
    /// The host's address, unless a router translates it.
    pub address: Option<IpAddr>,
    /// Determines whether the name identifies the member that the host replaces.
    pub naming: Naming,
}

/// Where the name of a [`Newcomer`] comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Naming {
    /// The operator chose the name.
    Chosen,
    /// The name is the hostname. Machines built from one image share it, so the addresses have to
    /// identify the host.
    HostName {
        /// The address from which the host's packets arrive.
        source: IpAddr,
        /// The host's address before any NAT.
        local: IpAddr,
    },
}

/// The status of the existing member that has a [`Newcomer`]'s name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Predecessor {
    None,
    /// The member answers.
    Running,
    /// The member does not answer.
    Gone,
    /// The member is a different machine with the same hostname.
    Namesake,
}

/// Both clocks at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Time {
    /// Since the start of this process, including time in suspend (`CLOCK_BOOTTIME`).
    pub monotonic: Duration,
    /// Since the epoch.
    pub wall: Duration,
}

/// An event for the state machine.
#[derive(Clone, Debug)]
pub enum Input {
    Datagram {
        from: SocketAddr,
        bytes: Vec<u8>,
    },
    /// The process is about to exit: withdraw a pending request for a slot, and store the records
    /// that are not on disk yet.
    Flush,
    /// The time returned by [`crate::Machine::next_tick`] has been reached.
    Tick,
    /// The addresses of the electors changed, because their names resolve to other addresses. No
    /// effect on a list that a command has set.
    SetElectors(Vec<SocketAddr>),
    /// Propose the nodes at these addresses as the next list for the whole cluster. See
    /// [`crate::Machine::check_electors`].
    ChangeElectors(Vec<SocketAddr>),
    /// Make the nodes at these addresses the electors without the consent of the current electors.
    /// See [`crate::Machine::check_forced_electors`].
    ForceElectors(Vec<SocketAddr>),
    /// This node is about to leave: propose an automatic list without it.
    Resign,
    /// The hostname configured as this node's public address resolves to a new address.
    SetPublicAddress(IpAddr),
    /// Replace the encryption keys of all nodes by this one, or finish an interrupted rotation. See
    /// [`crate::Machine::check_rotation`].
    RotateKey(Key, AbsentNodes),
    /// The names of the peers that the overlay's probes confirm to be up. Gossip slows down while
    /// this set matches the running peers.
    SetConfirmed(BTreeSet<String>),
    /// This node's underlay addresses have changed, or its [`Node::is_trusting`] flag has. The flag
    /// depends on the addresses.
    SetEndpoints {
        endpoints: Vec<IpAddr>,
        is_trusting: bool,
    },
    /// Ping the peers at these underlay addresses until they answer. This replaces the previous
    /// request and its results. See [`crate::Machine::answered_addresses`].
    TestAddresses(BTreeSet<IpAddr>),
    /// The node CIDRs that correspond to the owned slot.
    SetPodCidrs(Vec<IpNetwork>),
    /// The public keys of this node's WireGuard devices changed.
    SetTunnelKeys(Option<TunnelKeys>),
    /// Permanently remove the named node, even if it is running. Its slot is only granted again
    /// when no other slot is left.
    Forget(String),
    /// Check whether the members that a newcomer would replace are still responding. See
    /// [`crate::Machine::predecessor`].
    Examine(Newcomer),
    /// Let an examined newcomer replace the members that do not answer.
    Admit(Newcomer),
    /// The process is about to exit: notify peers. The claim is kept.
    Leave,
    /// Leave the cluster permanently: give up the claim, let all peers forget this node, and fall
    /// silent.
    Retire,
}

/// How a key rotation treats nodes that are down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbsentNodes {
    /// The rotation does not proceed without them.
    Wait,
    /// The rotation excludes them from the cluster.
    Exclude,
    /// The absent nodes get the key when they return, unless they were removed.
    Defer,
}

/// Why the electors or the key cannot be changed now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// These members would not get the new key.
    #[error(
        "no gossip from {}: start the daemon there, run `heddle forget` for a node that will never return, or exclude it with --force",
        listed(.0)
    )]
    AbsentNodes(Vec<String>),
    /// The new list is empty, too long, or contains a duplicate.
    #[error("a list has 1 to {MAX_ELECTORS} different electors: name 1, 3 or 5 nodes")]
    Count,
    /// The previous change is not complete.
    #[error(
        "another change is in progress: wait until `heddle electors` shows that it is complete"
    )]
    InProgress,
    /// Too many of the current electors are missing.
    #[error(
        "a majority of the current electors must agree, but there is no gossip from {}: start the daemon there, or use `heddle electors set --force` if they are lost for good",
        listed(.0)
    )]
    NoMajority(Vec<SocketAddr>),
    /// An added elector, or a majority of the new list, is missing.
    #[error("no gossip from {}: start the daemon there, or name nodes that run", listed(.0))]
    AbsentElectors(Vec<SocketAddr>),
    /// The named node is hidden, so it can't be an elector.
    #[error(
        "{0} is behind NAT, where the other nodes cannot dial it: name nodes with a public address"
    )]
    Hidden(String),
    /// This node is an elector, so it can't leave.
    #[error(
        "this node is an elector, which the others need: run `heddle electors set` with other nodes first"
    )]
    Elector,
}

fn listed(items: &[impl ToString]) -> String {
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    items.join(", ")
}

/// An action for the driver. Actions must be carried out in order, before
/// [`crate::Machine::may_assign_addresses`] is evaluated again.
#[derive(Clone, Debug)]
pub enum Output {
    Send {
        /// The destination. For a [transit address](crate::transit), the driver must choose the
        /// lane.
        to: SocketAddr,
        /// The address that the datagram is sealed for. It can differ from `to`, because a receiver
        /// behind NAT doesn't know which address the datagram was sent to.
        receiver: IpAddr,
        bytes: Vec<u8>,
        /// Whether the message depends on an earlier [`Output::Store`] and must not be sent before
        /// that is on disk.
        requires_store: bool,
    },
    /// Write this state to disk, with fsync, before later outputs. If several inputs are handled
    /// together, only the last state needs to be written, before everything that follows the first
    /// one. [`crate::StateWriter`] implements this.
    Store(Box<PersistentState>),
    /// The result of [`crate::Machine::nodes`] or [`crate::Machine::claim`] may have changed.
    Changed,
}

/// A conflict with another node that uses this node's name. Holds that node's gossip address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameConflict {
    /// This node is the member, and is not affected.
    KeptAgainst(SocketAddr),
    /// This node can't join while the other node is running.
    LostTo(SocketAddr),
    /// This node has a copy of the other node's state and has stopped participating.
    CloneOf(SocketAddr),
}

/// The current electors and their availability.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Electors {
    /// The newest list that this node knows.
    pub list: ElectorList,
    /// The electors' current gossip addresses and, if they are members, their names, in the order
    /// of the list.
    pub nodes: Vec<(SocketAddr, Option<String>)>,
    /// Whether the nodes choose the electors by themselves.
    pub are_automatic: bool,
    /// The current addresses of electors that are down or aren't members.
    pub missing: Vec<SocketAddr>,
    /// Whether this node's last few claims went unanswered by a majority.
    pub is_confirmation_overdue: bool,
    /// Whether the electors have promised to keep this node's slot, so that it needs no further
    /// confirmation.
    pub keep_own_slot: bool,
    pub includes_this_node: bool,
    /// Whether this node is asking the electors to accept another list.
    pub is_proposing: bool,
    /// True until a majority of the electors is known to have the previous list's grants.
    pub is_handing_over: bool,
    /// Whether a configuration edit made after a command is being ignored because it changes more
    /// than one elector.
    pub is_edit_ignored: bool,
}

impl Electors {
    pub fn includes(&self, name: &str) -> bool {
        self.nodes
            .iter()
            .any(|(_, node)| node.as_deref() == Some(name))
    }

    /// Whether more than half of the electors are running.
    pub fn have_majority(&self) -> bool {
        2 * self.missing.len() < self.list.addresses.len()
    }
}

/// A node of the cluster, including this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: Node,
    pub state: Liveness,
    /// When the node entered `state`, on the monotonic clock.
    pub since: Duration,
    /// When this node detected that the member was down, in seconds since the epoch. Survives
    /// restarts.
    pub down_since: Option<u64>,
    /// Slot that the node publishes as owned.
    pub slot: Option<u32>,
    /// Address and port for gossip.
    pub address: SocketAddr,
    pub reach: Reach,
    /// Whether the node has a public address, but answers at its local one.
    pub is_in_site: bool,
    /// The session number: no less than the member's process start time, in µs since the epoch by
    /// its own clock.
    pub session: u64,
    /// The node's key; `None` if its record has [`PublicKey::UNKNOWN`].
    pub key: Option<PublicKey>,
}
