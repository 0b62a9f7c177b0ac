//! Maps the addresses in a list of electors to nodes. An address is merely the name of a *seat*:
//! the holder keeps the seat when it moves to another address, and a host that takes over the
//! address doesn't inherit the seat.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::transit::NodeId;

/// The holders of a list's seats. In a datagram, they are appended after the message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holders {
    /// A seat has no entry until its holder is known. The configured list starts out that way.
    pub by_seat: BTreeMap<SocketAddr, NodeId>,
    /// Whether the list was chosen by the nodes rather than by the operator.
    pub is_automatic: bool,
}

impl Holders {
    /// Placeholder holder for a seat at this node's address that belongs to an earlier
    /// installation, whose grants this node doesn't have.
    pub const PREDECESSOR: NodeId = NodeId(u64::MAX);

    pub fn of(&self, seat: SocketAddr) -> Option<NodeId> {
        self.by_seat.get(&seat).copied()
    }

    /// Whether the node has a seat in the list, or had one in the previous list.
    pub fn includes(&self, node: NodeId) -> bool {
        self.by_seat.values().any(|holder| *holder == node)
    }

    /// Whether `node` may hold the seat: either it is the holder, or the holder isn't known yet.
    pub fn admits(&self, seat: SocketAddr, node: NodeId) -> bool {
        self.of(seat).is_none_or(|holder| holder == node)
    }
}
