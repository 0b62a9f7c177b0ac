//! Messages between nodes: one per datagram, encoded with postcard.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::record::{BUCKETS, Identity, Record};

/// A message. The order of the variants is part of the protocol, because postcard encodes their index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// A SWIM message in foca's encoding.
    Swim(Vec<u8>),
    /// Informs a process that it is suspected, so that it refutes the suspicion with a higher incarnation.
    Suspected {
        /// The suspected process.
        identity: Identity,
        /// Its incarnation as known to the sender.
        incarnation: u16,
    },
    /// Records that changed recently. Each receiver to which a record is new forwards it.
    Updates(Vec<Record>),
    /// Hashes of all records that the sender has, for comparison.
    Digest {
        /// The sender's own record.
        own: Box<Record>,
        /// One hash per bucket.
        buckets: Buckets,
    },
    /// All records of some buckets, as the answer to a digest or to such an answer.
    Records {
        /// Records, each with whether the sender considers the node to be down.
        records: Vec<(Record, bool)>,
        /// Buckets whose records the sender requests; bit n stands for bucket n.
        wanted: u64,
        /// Whether more buckets differ than were sent: send another digest.
        more: bool,
    },
    /// Requests or confirms a slot. Idempotent.
    Claim(ClaimRequest),
    /// An elector's answer to a claim.
    Answer {
        /// The claim.
        of: ClaimRequest,
        /// Whether the slot is granted to the sender of the claim; otherwise another node owns it.
        granted: bool,
    },
    /// Returns a slot that was granted by a minority only, or is no longer needed.
    Release {
        /// Instance of the owner.
        instance: u64,
        /// The slot.
        slot: u32,
        /// Attempt under which the slot was granted.
        attempt: u64,
    },
    /// Informs a process that a node with its name and key answers at another address.
    Cloned {
        /// Gossip address of that node.
        original: SocketAddr,
    },
}

/// A claim, as sent to an elector and returned in its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimRequest {
    /// Node name of the owner.
    pub owner: String,
    /// Instance of the owner, see [`crate::PersistentState::instance`].
    pub instance: u64,
    /// Session of the owner.
    pub session: u64,
    /// The slot.
    pub slot: u32,
    /// Attempt number of the owner.
    pub attempt: u64,
    /// When the claim was sent, in µs by the owner's monotonic clock.
    pub sent: u64,
    /// Configured address of the elector.
    pub elector: SocketAddr,
}

/// One hash per bucket of records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Buckets(#[serde(with = "fixed_width")] pub [u32; BUCKETS]);

/// Encodes hashes with a fixed width, because a varint would lengthen random numbers.
mod fixed_width {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::record::BUCKETS;

    pub(super) fn serialize<S: Serializer>(
        buckets: &[u32; BUCKETS],
        to: S,
    ) -> Result<S::Ok, S::Error> {
        let bytes: Vec<u8> = buckets.iter().flat_map(|hash| hash.to_be_bytes()).collect();
        to.serialize_bytes(&bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<[u32; BUCKETS], D::Error> {
        let bytes = <&[u8]>::deserialize(from)?;
        let (chunks, rest) = bytes.as_chunks::<4>();
        if chunks.len() != BUCKETS || !rest.is_empty() {
            return Err(D::Error::invalid_length(
                bytes.len(),
                &"64 hashes of 4 bytes",
            ));
        }
        let mut buckets = [0; BUCKETS];
        for (bucket, chunk) in buckets.iter_mut().zip(chunks) {
            *bucket = u32::from_be_bytes(*chunk);
        }
        Ok(buckets)
    }
}

impl Message {
    /// Encodes the message.
    ///
    /// # Errors
    /// Errors of postcard; none is known to be possible for these types.
    pub fn encode(&self) -> postcard::Result<Vec<u8>> {
        postcard::to_allocvec(self)
    }

    /// Decodes the message at the start of `bytes`. Ignores the rest, so that later versions can append fields.
    ///
    /// # Errors
    /// If `bytes` does not start with a message.
    pub fn decode(bytes: &[u8]) -> postcard::Result<Self> {
        postcard::take_from_bytes(bytes).map(|(message, _)| message)
    }
}
