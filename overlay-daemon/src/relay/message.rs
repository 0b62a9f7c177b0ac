//! The lane probe message. Every probe and reply carries the sender's full state, so lost ones need
//! no retransmission.

use std::net::SocketAddr;

use gossip::NodeId;
use node_api::channel::{HEADER_LENGTH, Kind};
use serde::{Deserialize, Serialize};

use super::punch::{Candidates, Stage};

/// The length of a small datagram in bytes. A large one is padded with zeros.
pub(super) const LENGTH: usize = 128;

/// The content of a probe or a reply. The order of the fields is the wire format. Later versions
/// may append fields, for which zeros are the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LaneMessage {
    /// The sender's relay to the receiver, in use or in reserve.
    pub relay: Option<NodeId>,
    /// Whether the sender uses that relay for the packets of pods.
    pub is_relayed: bool,
    /// Whether the sender doubts the direct path, so that the receiver should test it too.
    pub has_doubts: bool,
    /// Between hidden nodes: the address that the sender tries or uses.
    pub stage: Option<Stage>,
    /// The addresses where the sender may be able to receive WireGuard packets.
    pub candidates: Candidates,
    /// In a relay's reply to a hidden node: the source address of that node's WireGuard packets.
    pub seen: Option<SocketAddr>,
}

impl LaneMessage {
    /// The datagram of this message, padded with zeros to `length` bytes, but at least to
    /// [`LENGTH`].
    pub fn encode(&self, kind: Kind, length: usize) -> postcard::Result<Vec<u8>> {
        // The id in the header is 0: lane and length identify a probe.
        let mut bytes = postcard::to_extend(self, kind.header(0))?;
        bytes.resize(length.max(LENGTH), 0);
        Ok(bytes)
    }

    /// The message in a datagram; `None` if the datagram is too short or malformed.
    pub fn decode(datagram: &[u8]) -> Option<Self> {
        let content = datagram.get(HEADER_LENGTH..LENGTH)?;
        postcard::from_bytes(content)
            .inspect_err(|error| tracing::debug!(%error, "ignoring a malformed probe of a lane"))
            .ok()
    }
}
