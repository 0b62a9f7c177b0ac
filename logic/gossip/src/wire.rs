//! Messages between nodes: one per datagram, encoded with postcard.
//!
//! ```text
//! | message | summary or holders, for some messages | flags, for some messages |
//! ```
//! Postcard encodes neither names nor types, so the order of all fields and variants is part of the
//! protocol. A new field has to be appended after the message, because older receivers ignore
//! trailing bytes.

use std::net::SocketAddr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::election::{ElectorList, Holders, Reply, Request};
use crate::keyring::Step;
use crate::record::{BUCKETS, Identity, Record};
use crate::removals::Removal;
use crate::transit::NodeId;

/// A message. The order of the variants is part of the protocol, because postcard encodes their
/// index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// A SWIM message in foca's encoding.
    Swim(Vec<u8>),
    /// Informs a process that it is suspected, so that it refutes the suspicion with a higher
    /// incarnation.
    Suspected {
        identity: Identity,
        /// The incarnation of that process, as known to the sender.
        incarnation: u16,
    },
    /// Records that changed recently. Each receiver to which a record is new forwards it.
    Updates(Vec<Record>),
    /// Hashes of all records that the sender has, for comparison. Followed by its [`Summary`].
    Digest {
        /// The sender's own record.
        own: Box<Record>,
        /// One hash per bucket.
        buckets: Buckets,
    },
    /// All records in some buckets, sent in answer to a digest or to another `Records` message.
    Records {
        /// Records, each with whether the sender considers the node to be down.
        records: Vec<(Record, bool)>,
        /// Buckets whose records the sender requests; bit n stands for bucket n.
        wanted: u64,
        /// Whether more buckets differ than were sent: send another digest.
        more: bool,
    },
    /// Requests or confirms a slot under list 0. Idempotent.
    Claim(ClaimRequest),
    /// An elector's answer to a claim.
    Answer {
        of: ClaimRequest,
        /// Whether the slot is granted to the sender of the claim; otherwise another node owns it.
        granted: bool,
    },
    /// Returns a slot that was granted by a minority only, or is no longer needed.
    Release {
        /// Instance of the owner.
        instance: u64,
        slot: u32,
        /// Attempt under which the slot was granted.
        attempt: u64,
    },
    /// Informs a process that a node with its name and key answers at another address.
    Cloned {
        /// Gossip address of that node.
        original: SocketAddr,
    },
    /// A message about a list of electors set by a command. Followed by the [`Holders`] of each
    /// list and proposal that it contains.
    List(ListMessage),
    /// The sender's step in a key rotation. Followed by its [`Summary`].
    Key(KeyMessage),
    /// Tests whether a node receives at an address. It is smaller than the digest that causes it.
    Ping(Challenge),
    /// Echoes a ping's content back to its source.
    Pong(Challenge),
    /// Nodes that are no longer members.
    Removals {
        /// Some or all of the sender's removals.
        removals: Vec<Removal>,
        /// Whether the receiver must reply with all of its own removals.
        wants_reply: bool,
    },
}

/// Appended to some messages, so that the receiver can detect whether it or the sender has missed a
/// new list of electors or a removal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of the sender's list of electors.
    pub number: u64,
    /// [`crate::removals::Removals::hash`].
    pub removals: u64,
}

/// The content of a [`Message::Ping`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// The node that has to answer.
    pub node: NodeId,
    /// The ping's destination, or a transit address if it only tests whether the node is running.
    pub address: SocketAddr,
    /// When it was sent, in seconds by the sender's monotonic clock.
    pub sent: u64,
    /// A hash of the other fields and a secret known only to the sender, so that the sender needs
    /// no state.
    pub cookie: [u8; 16],
}

/// A message about a numbered list of electors. The order of the variants is part of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListMessage {
    /// The newest list that the sender knows, for a node with an older one.
    Current(ElectorList),
    /// Like [`Message::Claim`], but for a list after list 0.
    Claim {
        /// Number of the list.
        number: u64,
        claim: ClaimRequest,
    },
    /// Like [`Message::Answer`], but for a list after list 0.
    Answer {
        /// Number of the list.
        number: u64,
        of: ClaimRequest,
        granted: bool,
    },
    /// A request during a change.
    Request {
        /// The newest list that the sender knows.
        list: ElectorList,
        /// Address of the receiver in that list or the previous one.
        elector: SocketAddr,
        request: Request,
    },
    /// The reply of an elector that has the same list.
    Reply {
        /// Number of the list.
        number: u64,
        /// Copied from the request.
        elector: SocketAddr,
        reply: Reply,
    },
}

impl ListMessage {
    /// The holders in this message. They are appended after it in the datagram, in the order of
    /// this vector.
    fn holders(&mut self) -> Vec<&mut Holders> {
        match self {
            Self::Request {
                list,
                request: Request::Accept(proposal),
                ..
            } => vec![&mut list.holders, &mut proposal.holders],
            Self::Current(list) | Self::Request { list, .. } => vec![&mut list.holders],
            Self::Reply {
                reply: Reply::Promised(_, Some(proposal)),
                ..
            } => vec![&mut proposal.holders],
            _ => Vec::new(),
        }
    }
}

/// Advances the receiver to a rotation step, or confirms that step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyMessage {
    /// The highest step that the sender has stored.
    pub step: Step,
    /// The new key, masked with [`crate::PrivateKey::mask`] to hide it from others who have the old
    /// key.
    pub masked_key: Vec<u8>,
    /// The number of members that the sender knows.
    pub members: usize,
    /// Whether the receiver has to reply with its step.
    pub wants_reply: bool,
    /// See [`crate::AbsentNodes::Defer`]. Appended after the message.
    #[serde(skip)]
    pub is_deferred: bool,
}

/// A claim, as sent to an elector and returned in its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimRequest {
    /// Node name of the owner.
    pub owner: String,
    /// Instance of the owner, see [`crate::PersistentState::instance`].
    pub instance: u64,
    pub session: u64,
    pub slot: u32,
    pub attempt: u64,
    /// When the claim was sent, in µs by the owner's monotonic clock.
    pub sent: u64,
    /// Configured address of the elector.
    pub elector: SocketAddr,
    /// serde skips this field, because it is encoded as flags after the message.
    #[serde(skip)]
    pub terms: Terms,
}

/// What an owner requests besides the slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// Asks that the grant never expire. In an answer, this is the elector's promise.
    pub keep: bool,
    /// The owner's host has pods in the slot, from an earlier installation.
    pub resume: bool,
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
    /// Whether the message must wait until the sender's state is on disk. The receiver will rely on
    /// an attempt, grant, vote or key in it, so the sender must not forget that in a crash.
    pub fn requires_store(&self) -> bool {
        matches!(
            self,
            Self::Claim(_)
                | Self::Answer { .. }
                | Self::Release { .. }
                | Self::List(_)
                | Self::Key(_)
        )
    }

    /// The records that the message carries.
    pub fn records(&self) -> Vec<&Record> {
        match self {
            Self::Updates(records) => records.iter().collect(),
            Self::Digest { own, .. } => vec![own],
            Self::Records { records, .. } => records.iter().map(|(record, _)| record).collect(),
            _ => Vec::new(),
        }
    }

    /// Tags a claim or an answer with a list number. Other messages, and all messages under list 0,
    /// are returned unchanged.
    #[must_use]
    pub fn under_list(self, number: u64) -> Self {
        match self {
            Self::Claim(claim) if number > 0 => Self::List(ListMessage::Claim { number, claim }),
            Self::Answer { of, granted } if number > 0 => Self::List(ListMessage::Answer {
                number,
                of,
                granted,
            }),
            other => other,
        }
    }

    /// Encodes the message, followed by its appended fields. Depending on the kind of message,
    /// these are the sender's summary or the seats' holders, and then any flags.
    pub fn encode_with(&self, summary: Summary) -> postcard::Result<Vec<u8>> {
        let mut bytes = self.encode()?;
        // `holders` and `flags` are also used for decoding, so they need a mutable message.
        let mut message = self.clone();
        match &mut message {
            Self::Digest { .. } | Self::Key(_) => {
                bytes = postcard::to_extend(&(summary.number, summary.removals), bytes)?;
            }
            Self::List(list) => bytes = postcard::to_extend(&list.holders(), bytes)?,
            _ => {}
        }
        let flags = message.flags();
        if flags.is_empty() {
            return Ok(bytes);
        }
        postcard::to_extend(&flags, bytes)
    }

    /// Decodes the output of [`Message::encode_with`]. Fields missing from the datagram get their
    /// default values.
    pub fn decode_with_summary(bytes: &[u8]) -> postcard::Result<(Self, Summary)> {
        let (mut message, mut rest) = postcard::take_from_bytes::<Self>(bytes)?;
        let mut summary = Summary::default();
        match &mut message {
            Self::Digest { .. } | Self::Key(_) => {
                summary.number = take_appended(&mut rest);
                summary.removals = take_appended(&mut rest);
            }
            Self::List(list) => {
                let appended: Vec<Holders> = take_appended(&mut rest);
                for (holders, appended) in list.holders().into_iter().zip(appended) {
                    *holders = appended;
                }
            }
            _ => {}
        }
        let appended: Vec<bool> = take_appended(&mut rest);
        for (flag, appended) in message.flags().into_iter().zip(appended) {
            *flag = appended;
        }
        Ok((message, summary))
    }

    /// The message's boolean fields that are encoded at the end of the datagram, in wire order.
    fn flags(&mut self) -> Vec<&mut bool> {
        match self {
            Self::Claim(claim)
            | Self::Answer { of: claim, .. }
            | Self::List(
                ListMessage::Claim { claim, .. } | ListMessage::Answer { of: claim, .. },
            ) => vec![&mut claim.terms.keep, &mut claim.terms.resume],
            Self::List(ListMessage::Reply {
                reply: Reply::Grants(page),
                ..
            }) => page
                .grants
                .iter_mut()
                .map(|grant| &mut grant.is_kept)
                .collect(),
            Self::Key(message) => vec![&mut message.is_deferred],
            _ => Vec::new(),
        }
    }

    /// Encodes just the message. There is no known way for this to fail with these types.
    pub fn encode(&self) -> postcard::Result<Vec<u8>> {
        postcard::to_allocvec(self)
    }

    /// Decodes the message at the start of `bytes`. Ignores the rest, so that later versions can
    /// append fields.
    pub fn decode(bytes: &[u8]) -> postcard::Result<Self> {
        postcard::take_from_bytes(bytes).map(|(message, _)| message)
    }
}

/// Decodes the next appended value and advances `rest`. The sender may have omitted the value, so a
/// decoding failure isn't an error: this value and all later ones get their defaults.
fn take_appended<T: DeserializeOwned + Default>(rest: &mut &[u8]) -> T {
    let (value, remaining) = postcard::take_from_bytes(rest).unwrap_or_default();
    *rest = remaining;
    value
}
