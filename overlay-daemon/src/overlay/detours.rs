//! Whether to reach a peer directly or through a relay. The `relay` feature decides, and the
//! overlay applies the decision.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use gossip::NodeId;
use serde::{Deserialize, Serialize};

/// The paths to the peers that have needed a relay.
pub type Detours = BTreeMap<NodeId, Detour>;

/// The path that the probes chose for a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Detour {
    /// The relay in use or in reserve.
    pub relay: Option<NodeId>,
    /// Whether pod traffic goes through `relay` instead of the direct path.
    pub is_relayed: bool,
    /// Between two hidden nodes, the address at which we reach the peer directly, or try to.
    pub endpoint: Option<SocketAddr>,
    /// Whether overlay probes are being lost on this path. A change triggers a pass, in case a late
    /// packet made WireGuard roam to another relay.
    #[serde(skip)]
    pub is_troubled: bool,
}
