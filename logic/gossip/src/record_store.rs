//! The records of all nodes. Changes spread as updates that are forwarded a limited number of times; periodic digests find
//! and repair the remaining differences (anti-entropy).

use std::collections::BTreeMap;

use rand::{Rng, RngExt};

use crate::limits::MAX_PAYLOAD;
use crate::record::{BUCKETS, Record};
use crate::signature::PrivateKey;
use crate::wire::{Buckets, Message};

/// Maximum number of datagrams that answer one digest.
const MAX_ANSWER_DATAGRAMS: usize = 12;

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

    /// This node's record.
    pub fn own(&self) -> &Record {
        &self.own
    }

    /// The record of the named node.
    pub fn get(&self, name: &str) -> Option<&Record> {
        if name == self.own.node.name {
            Some(&self.own)
        } else {
            self.others.get(name)
        }
    }

    /// The records of all other nodes.
    pub fn others(&self) -> impl Iterator<Item = &Record> {
        self.others.values()
    }

    /// Changes this node's record. If it differs afterwards, increments its version, schedules an update and returns true.
    pub fn change_own(&mut self, change: impl FnOnce(&mut Record)) -> bool {
        let mut new = self.own.clone();
        change(&mut new);
        if new == self.own {
            return false;
        }
        if new.session == self.own.session {
            new.version = new.version.saturating_add(1);
        }
        new.sign(&self.private_key);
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

    /// Stores another node's record.
    pub fn insert(&mut self, record: Record) {
        let old = self.others.get(&record.node.name);
        self.buckets[record.bucket()] ^= record.hash() ^ old.map_or(0, Record::hash);
        self.others.insert(record.node.name.clone(), record);
    }

    /// Forwards the record of the named node with the next updates.
    pub fn schedule_update(&mut self, name: String) {
        // O(log n) transmissions reach all n nodes with high probability (Demers et al. 1987).
        let remaining = usize::BITS - self.others.len().leading_zeros() + 3;
        self.pending.retain(|pending| pending.name != name);
        self.pending.push(PendingUpdate { name, remaining });
    }

    /// Whether updates are pending.
    pub fn has_updates(&self) -> bool {
        !self.pending.is_empty()
    }

    /// One datagram of updates for `receivers` members, starting with the records that were sent least often.
    pub fn next_updates(&mut self, receivers: u32) -> Option<Message> {
        self.pending
            .sort_by_key(|pending| std::cmp::Reverse(pending.remaining));
        let (mut records, mut room) = (Vec::new(), MAX_PAYLOAD - 8);
        for pending in &mut self.pending {
            let own = &self.own;
            let record = if pending.name == own.node.name {
                Some(own)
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

    /// The hashes of all buckets with this node's record.
    pub fn digest(&self) -> Message {
        Message::Digest {
            own: Box::new(self.own.clone()),
            buckets: Buckets(self.buckets),
        }
    }

    /// Buckets that differ from another node's; bit n stands for bucket n.
    pub fn differing(&self, theirs: &Buckets) -> u64 {
        self.buckets
            .iter()
            .zip(theirs.0)
            .enumerate()
            .filter(|(_, (ours, theirs))| **ours != *theirs)
            .fold(0, |mask, (bucket, _)| mask | (1 << bucket))
    }

    /// The records of the buckets in `mask`, in a bounded number of datagrams. With `request`, also asks for the receiver's
    /// records. Starts at a random bucket, so that repeated answers eventually cover all buckets.
    pub fn answer(
        &self,
        mask: u64,
        request: bool,
        is_down: impl Fn(&str) -> bool,
        rng: &mut impl Rng,
    ) -> Vec<Message> {
        if mask == 0 {
            return Vec::new();
        }
        let mut by_bucket: Vec<Vec<&Record>> = vec![Vec::new(); BUCKETS];
        for record in std::iter::once(&self.own).chain(self.others.values()) {
            by_bucket[record.bucket()].push(record);
        }
        let first = rng.random_range(0..BUCKETS);
        let buckets = (first..first + BUCKETS)
            .map(|n| n % BUCKETS)
            .filter(|bucket| mask & (1 << bucket) != 0);
        let (mut datagrams, mut room, mut wanted, mut more) =
            (vec![Vec::new()], MAX_PAYLOAD - 16, 0, false);
        'all: for bucket in buckets {
            for record in &by_bucket[bucket] {
                let size = encoded_size(record) + 1;
                if size > room {
                    if datagrams.len() == MAX_ANSWER_DATAGRAMS {
                        more = true;
                        break 'all;
                    }
                    datagrams.push(Vec::new());
                    room = MAX_PAYLOAD - 16;
                }
                room = room.saturating_sub(size);
                if let Some(datagram) = datagrams.last_mut() {
                    datagram.push(((*record).clone(), is_down(&record.node.name)));
                }
            }
            wanted |= 1 << bucket;
        }
        let last = datagrams.len() - 1;
        let wanted = if request { wanted } else { 0 };
        let message = |(n, records)| Message::Records {
            records,
            wanted: if n == last { wanted } else { 0 },
            more: more && n == last,
        };
        datagrams.into_iter().enumerate().map(message).collect()
    }
}

fn encoded_size(record: &Record) -> usize {
    postcard::to_allocvec(record).map_or(MAX_PAYLOAD, |bytes| bytes.len())
}
