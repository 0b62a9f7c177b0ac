//! The records of all nodes. Changes spread as updates that are forwarded a limited number of
//! times; periodic digests find and repair the remaining differences (anti-entropy).
//!
//! Each record is assigned to one of [`BUCKETS`] buckets by name, and a *digest* has one hash per
//! bucket. A node that receives a digest replies with its records for the buckets that differ, and
//! requests the sender's records for the same buckets.

use std::collections::BTreeMap;

use rand::{Rng, RngExt};

use crate::encoding::encoded_size;
use crate::limits::MAX_PAYLOAD;
use crate::record::{BUCKETS, Record, VERSION_STEP};
use crate::signature::PrivateKey;
use crate::wire::{Buckets, Message};

/// Maximum number of datagrams sent in reply to one digest.
const MAX_ANSWER_DATAGRAMS: usize = 12;
/// Bytes available for records in a [`Message::Updates`]. The rest of the payload is reserved for
/// the enclosing message.
const UPDATES_ROOM: usize = MAX_PAYLOAD - 8;
/// Bytes available for records in a [`Message::Records`].
const ANSWER_ROOM: usize = MAX_PAYLOAD - 16;
/// An update is transmitted about log2(number of nodes) times, plus this many.
const EXTRA_TRANSMISSIONS: u32 = 3;

/// Whether an answer also requests the receiver's records for the buckets that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerKind {
    /// Answers a digest and requests the receiver's records.
    WithRequest,
    /// Answers that request and ends the exchange.
    Final,
}

/// An answer's records, split into datagrams.
#[derive(Debug, Default)]
struct PackedRecords<'a> {
    /// The datagrams that have no room for the next record.
    full: Vec<Vec<&'a Record>>,
    last: Vec<&'a Record>,
    /// The buckets that are included completely; bit n stands for bucket n.
    complete_buckets: u64,
    /// Whether records were left out because of [`MAX_ANSWER_DATAGRAMS`].
    is_truncated: bool,
}

/// A record that still has to be forwarded.
#[derive(Debug)]
struct PendingUpdate {
    name: String,
    /// Number of further transmissions.
    remaining: u32,
}

/// The newest known record of each node, including this one.
#[derive(Debug)]
pub struct RecordStore {
    own: Record,
    private_key: PrivateKey,
    others: BTreeMap<String, Record>,
    /// For each bucket, the XOR of its records' hashes.
    buckets: [u32; BUCKETS],
    pending: Vec<PendingUpdate>,
}

impl RecordStore {
    /// Starts with this node's record only, and signs it.
    pub fn new(mut own: Record, private_key: PrivateKey) -> Self {
        own.sign(&private_key);
        let mut buckets = [0; BUCKETS];
        buckets[own.bucket()] ^= own.hash();
        let pending = vec![PendingUpdate {
            name: own.node.name.clone(),
            remaining: 1,
        }];
        Self {
            own,
            private_key,
            others: BTreeMap::new(),
            buckets,
            pending,
        }
    }

    pub fn own(&self) -> &Record {
        &self.own
    }

    pub fn get(&self, name: &str) -> Option<&Record> {
        if name == self.own.node.name {
            Some(&self.own)
        } else {
            self.others.get(name)
        }
    }

    pub fn others(&self) -> impl Iterator<Item = &Record> {
        self.others.values()
    }

    /// Changes this node's record. If it differs afterwards, increments its version, schedules an
    /// update and returns true.
    pub fn change_own(&mut self, change: impl FnOnce(&mut Record)) -> bool {
        let mut new = self.own.clone();
        change(&mut new);
        if new == self.own {
            return false;
        }
        // For a new session, the caller has already set the initial version, and the higher session
        // makes the record newer anyway.
        if new.session == self.own.session {
            new.version = new.version.saturating_add(VERSION_STEP);
        }
        new.sign(&self.private_key);
        // XOR takes the old hash out of the bucket, and puts the new one in.
        let bucket = new.bucket();
        self.buckets[bucket] ^= self.own.hash() ^ new.hash();
        self.own = new;
        self.schedule_update(self.own.node.name.clone());
        true
    }

    /// Whether another node's record is newer than the known one.
    pub fn is_newer(&self, record: &Record) -> bool {
        let known = self.others.get(&record.node.name);
        record.node.name != self.own.node.name
            && known.is_none_or(|known| known.stamp() < record.stamp())
    }

    /// Stores another node's record, replacing the known one, and updates its bucket's hash. The
    /// caller must have verified the signature and decided that the record supersedes the known
    /// one.
    pub fn insert(&mut self, record: Record) {
        let old = self.others.get(&record.node.name);
        self.buckets[record.bucket()] ^= record.hash() ^ old.map_or(0, Record::hash);
        self.others.insert(record.node.name.clone(), record);
    }

    /// Forwards the record of the named node with the next updates.
    pub fn schedule_update(&mut self, name: String) {
        // O(log n) transmissions reach all n nodes with high probability (Demers et al. 1987).
        let log_of_peers = usize::BITS - self.others.len().leading_zeros();
        let remaining = log_of_peers + EXTRA_TRANSMISSIONS;
        self.pending.retain(|pending| pending.name != name);
        self.pending.push(PendingUpdate { name, remaining });
    }

    pub fn has_updates(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns one datagram of updates, starting with the records that were sent least often, and
    /// counts them as sent to `receivers` members.
    pub fn take_updates(&mut self, receivers: u32) -> Option<Message> {
        self.pending
            .sort_by_key(|pending| std::cmp::Reverse(pending.remaining));
        let mut records = Vec::new();
        let mut room = UPDATES_ROOM;
        for pending in &mut self.pending {
            let record = if pending.name == self.own.node.name {
                Some(&self.own)
            } else {
                self.others.get(&pending.name)
            };
            let Some(record) = record else { continue };
            let size = encoded_size(record);
            if size > room {
                break;
            }
            room -= size;
            pending.remaining = pending.remaining.saturating_sub(receivers);
            records.push(record.clone());
        }
        self.pending.retain(|pending| pending.remaining > 0);
        (!records.is_empty()).then_some(Message::Updates(records))
    }

    /// Builds a digest from all bucket hashes and this node's own record.
    pub fn digest(&self) -> Message {
        Message::Digest {
            own: Box::new(self.own.clone()),
            buckets: Buckets(self.buckets),
        }
    }

    /// Buckets that differ from another node's; bit n stands for bucket n.
    pub fn differing(&self, theirs: &Buckets) -> u64 {
        let mut mask = 0;
        for (bucket, own_hash) in self.buckets.iter().enumerate() {
            if *own_hash != theirs.0[bucket] {
                mask |= 1 << bucket;
            }
        }
        mask
    }

    /// Packs the records of the buckets in `mask` (bit n selects bucket n) into a bounded number of
    /// datagrams. Starts at a random bucket, so that repeated answers eventually cover all buckets.
    /// Each record is paired with the result of `is_down` for its node.
    pub fn answer(
        &self,
        mask: u64,
        kind: AnswerKind,
        is_down: impl Fn(&str) -> bool,
        rng: &mut impl Rng,
    ) -> Vec<Message> {
        if mask == 0 {
            return Vec::new();
        }
        let first_bucket = rng.random_range(0..BUCKETS);
        let packed = self.pack(mask, first_bucket);
        let with_liveness = |records: Vec<&Record>| -> Vec<(Record, bool)> {
            records
                .into_iter()
                .map(|record| (record.clone(), is_down(&record.node.name)))
                .collect()
        };
        let mut messages = Vec::new();
        for records in packed.full {
            messages.push(Message::Records {
                records: with_liveness(records),
                wanted: 0,
                more: false,
            });
        }
        // Only the last datagram asks for anything. A bucket that was cut off is not requested:
        // `more` makes the receiver send another digest for it.
        let wanted = match kind {
            AnswerKind::WithRequest => packed.complete_buckets,
            AnswerKind::Final => 0,
        };
        messages.push(Message::Records {
            records: with_liveness(packed.last),
            wanted,
            more: packed.is_truncated,
        });
        messages
    }

    /// Fills datagrams with the records of the buckets in `mask`, starting at `first_bucket` and
    /// wrapping around.
    fn pack(&self, mask: u64, first_bucket: usize) -> PackedRecords<'_> {
        let mut by_bucket: Vec<Vec<&Record>> = vec![Vec::new(); BUCKETS];
        for record in std::iter::once(&self.own).chain(self.others.values()) {
            by_bucket[record.bucket()].push(record);
        }
        let all_buckets = (first_bucket..BUCKETS).chain(0..first_bucket);
        let mut packed = PackedRecords::default();
        let mut room = ANSWER_ROOM;
        for bucket in all_buckets.filter(|bucket| mask & (1 << bucket) != 0) {
            for &record in &by_bucket[bucket] {
                // One more byte says whether the node is down.
                let size = encoded_size(record) + 1;
                if size > room {
                    if packed.full.len() + 1 == MAX_ANSWER_DATAGRAMS {
                        packed.is_truncated = true;
                        return packed;
                    }
                    packed.full.push(std::mem::take(&mut packed.last));
                    room = ANSWER_ROOM;
                }
                room = room.saturating_sub(size);
                packed.last.push(record);
            }
            packed.complete_buckets |= 1 << bucket;
        }
        packed
    }
}
