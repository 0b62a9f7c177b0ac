//! The datagram format between nodes: [`MAGIC`], followed by a `postcard`-encoded [`Message`].
//!
//! Postcard doesn't encode names, so the order of all fields and variants is part of the wire
//! format.

pub use feature_types::names::{MAGIC, MAX_DATAGRAM};
use serde::{Deserialize, Serialize};

use crate::table::Hash;

/// The maximum size of the records in a datagram, in bytes.
pub(crate) const MAX_PAYLOAD: usize = 1120;

/// A random value that a node chooses for each peer at startup. Only a host that receives the
/// datagrams sent to that peer can know it.
pub(crate) type Token = [u8; 8];

/// Each message describes both directions of the replication, so any one is also an
/// acknowledgement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Message<'a> {
    /// The sender's token for the recipient.
    pub token: Token,
    /// The recipient's token for the sender.
    pub echo: Token,
    /// At least the number of times that the sender's table has changed since it chose `token`.
    pub version: u64,
    /// The hash of the sender's table.
    pub hash: Hash,
    /// The latest `version` that the sender has received.
    pub seen: u64,
    /// The hash of the sender's copy of the recipient's table.
    pub held: Option<Hash>,
    #[serde(borrow)]
    pub body: Body<'a>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Body<'a> {
    /// Asks for a `Status`. If the recipient's copy differs, it fetches the table.
    Query,
    /// The reply to `Query` and `Delta`, and to any request with a wrong echo.
    Status,
    /// Turns the table with the hash `base` into the current one.
    Delta {
        base: Hash,
        removed: &'a [u8],
        added: &'a [u8],
    },
    /// Asks for a `Chunk` of a table. If the owner no longer has that table, it sends the start of
    /// its current table instead.
    Fetch { table: Hash, offset: u32 },
    /// A slice of a table's bytes. The last chunk is shorter than [`MAX_PAYLOAD`].
    Chunk {
        table: Hash,
        offset: u32,
        bytes: &'a [u8],
    },
}

impl Body<'_> {
    /// Whether the sender expects a reply.
    pub fn is_request(&self) -> bool {
        !matches!(self, Self::Status | Self::Chunk { .. })
    }
}

impl<'a> Message<'a> {
    /// The datagram for this message. `None` indicates a bug, and the caller sends nothing.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let datagram = postcard::to_extend(self, MAGIC.to_vec());
        debug_assert!(datagram.is_ok(), "{datagram:?}");
        datagram.ok()
    }

    /// `None` if the datagram is too long or malformed; the caller counts it. Bytes after the
    /// message are ignored, so that later versions can add fields.
    pub fn decode(datagram: &'a [u8]) -> Option<Self> {
        if datagram.len() > MAX_DATAGRAM {
            return None;
        }
        let bytes = datagram.strip_prefix(MAGIC)?;
        postcard::from_bytes(bytes).ok()
    }
}
