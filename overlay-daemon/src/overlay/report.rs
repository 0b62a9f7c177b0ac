//! The input and the output of the reconciler.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use node_api::view::View;
use node_api::{KnownAddresses, Node, Problem};
use prometheus_client::metrics::histogram::Histogram;

use super::detours::Detours;
use super::plan::Peers;
use super::stale::StaleObjects;
use super::underlay::{ProbeFindings, Underlay};
use super::wireguard::devices::OwnKey;
use super::wireguard::encryption::TunnelSummary;
use crate::membership::sites::Transit;
use crate::membership::source::{AbsentNodes, AddressTest};

/// Upper bounds in seconds: a pass over one peer takes less than a millisecond, one over 5,000
/// peers about 0.1 s.
const PASS_BUCKETS: [f64; 9] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.1, 0.5, 2.5];

/// What the desired state is computed from.
#[derive(Clone, Debug)]
pub struct ReconcilerInput {
    /// The number of the membership change that caused this input, for the log.
    pub revision: u64,
    /// This node. Its endpoints are not used: the reconciler reads them from the kernel.
    pub own: Node,
    /// This node's addresses according to the membership source. They select the uplink.
    pub known_addresses: KnownAddresses,
    /// All nodes. `None` while they are unknown; until then the reconciler does not write.
    pub view: Option<Arc<View>>,
    /// Whether the view contains every node. A membership source needs time after startup to learn
    /// about all nodes, and the reconciler deletes no kernel objects until it has.
    pub is_complete: bool,
    pub absent_nodes: AbsentNodes,
    /// The part of an [`OverlayReport::address_test`] at which peers have answered.
    pub answered: AddressTest,
    /// See [`Underlay::findings`].
    pub findings: Arc<ProbeFindings>,
    /// `None` if the cluster has no relays.
    pub transit: Option<Arc<Transit>>,
    pub detours: Arc<Detours>,
    /// The key of this node's WireGuard devices; `None` if it has no tunnels.
    pub tunnel_key: Option<OwnKey>,
}

impl ReconcilerInput {
    /// What to do with our objects that this input doesn't call for.
    pub(super) fn stale_objects(&self) -> StaleObjects {
        if self.is_complete {
            StaleObjects::Delete
        } else {
            StaleObjects::Keep
        }
    }
}

/// The result of the passes so far.
#[derive(Clone, Debug, Default)]
pub struct OverlayReport {
    /// The uplink and its addresses; `None` while there is no usable uplink.
    pub underlay: Option<Underlay>,
    /// The known addresses that `underlay` was selected with.
    pub known_addresses: KnownAddresses,
    /// How each peer is reached, by name.
    pub peers: Arc<Peers>,
    /// The WireGuard devices in the last pass; `None` if the node has no tunnels.
    pub tunnels: Option<TunnelSummary>,
    /// Whether any peer needs encryption.
    pub has_untrusted_peers: bool,
    /// Whether a pass has pinned a peer to a VPN.
    pub may_have_pins: bool,
    /// The peers' addresses at which an answer would open a plain path.
    pub address_test: AddressTest,
    /// See [`node_api::status::Status::own_changes`].
    pub own_changes: u64,
    /// What prevented the last pass from reaching the desired state.
    pub problems: Vec<Problem>,
    /// See [`Underlay::small_mtu`].
    pub small_mtu: Option<Problem>,
    /// Why the VXLAN devices use a port other than the configured one, if they do.
    pub replaced_port: Option<String>,
    /// This node's pod CIDRs in the last pass that reached the desired state. `None` before the
    /// first such pass.
    pub programmed_cidrs: Option<Vec<IpNetwork>>,
    pub passes: u64,
    /// The number of changed kernel objects.
    pub writes: u64,
    /// The number of changed kernel objects, by kind of object.
    pub changes: BTreeMap<&'static str, u64>,
    pub pass_durations: PassDurations,
}

/// A histogram of durations in seconds. Clones share their content.
#[derive(Clone, Debug)]
pub struct PassDurations(pub Histogram);

impl Default for PassDurations {
    fn default() -> Self {
        Self(Histogram::new(PASS_BUCKETS))
    }
}
