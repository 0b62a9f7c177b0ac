//! The probe of a lane. Each probe and each reply carries all that the sender has to tell, so a lost one needs no repetition.

use std::net::SocketAddr;

use gossip::NodeId;
use node_api::channel::{HEADER_LENGTH, Kind};
use serde::{Deserialize, Serialize};

use super::punch::{Candidates, Stage};

/// The length of a small datagram in bytes. Only zeros follow in a large one.
pub(super) const LENGTH: usize = 128;

/// Later versions may append fields, for which zeros are the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Message {
    /// The sender's relay to the receiver, in use or in reserve.
    pub relay: Option<NodeId>,
    pub is_relayed: bool,
    /// Whether the sender doubts the direct path, so that the receiver should test it too.
    pub has_doubts: bool,
    pub stage: Option<Stage>,
    pub candidates: Candidates,
    /// In the reply of a relay to a hidden node: the source of that node's WireGuard packets.
    pub seen: Option<SocketAddr>,
}

impl Message {
    pub fn encode(&self, kind: Kind, length: usize) -> Vec<u8> {
        let mut bytes = postcard::to_extend(self, kind.header(0)).unwrap_or_default();
        bytes.resize(length.max(LENGTH), 0);
        bytes
    }

    pub fn decode(datagram: &[u8]) -> Option<Self> {
        postcard::from_bytes(datagram.get(HEADER_LENGTH..LENGTH)?).ok()
    }
}
