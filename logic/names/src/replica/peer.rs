//! The exchange with one peer, in both directions.

use std::sync::Arc;
use std::time::Duration;

use crate::message::{Body, MAX_PAYLOAD, Message, Token};
use crate::table::{Difference, Hash, MAX_TABLE_SIZE, Table};

/// If a peer is up but answers no requests for this long, its table is hidden. It may be running
/// without the feature.
const MAX_SILENCE: Duration = Duration::from_secs(60);

/// The copy of a peer's table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTable {
    pub table: Arc<Table>,
    /// Set when the peer is down or silent, until it has confirmed or replaced the table.
    pub is_hidden: bool,
}

#[derive(Debug)]
pub(super) struct OwnTable {
    pub table: Arc<Table>,
    pub version: u64,
    /// The most recently computed difference, with the hash of its base table. Most peers need the
    /// same delta.
    delta: Option<(Hash, Difference)>,
}

/// A peer's table that is being fetched.
#[derive(Debug)]
struct Transfer {
    hash: Hash,
    /// The bytes that have arrived.
    bytes: Vec<u8>,
}

impl OwnTable {
    pub fn new(table: Arc<Table>, version: u64) -> Self {
        Self {
            table,
            version,
            delta: None,
        }
    }

    /// Computes and caches the difference from an earlier table to this one. Returns `None` if it
    /// doesn't fit in a datagram.
    fn compute_delta(&mut self, from: &Table) -> Option<Difference> {
        if self
            .delta
            .as_ref()
            .is_none_or(|(base, _)| *base != from.hash())
        {
            self.delta = Some((from.hash(), from.difference(&self.table)));
        }
        let (_, delta) = self.delta.as_ref()?;
        let fits = delta.removed.len() + delta.added.len() <= MAX_PAYLOAD;
        fits.then(|| delta.clone())
    }
}

/// The state of the replication with one peer.
#[derive(Debug, Default)]
pub(super) struct ReplicationPeer {
    pub is_up: bool,
    /// This node's token for the peer.
    pub token: Token,
    /// The peer's token in its latest message.
    echo: Token,
    /// The peer's version in its latest message.
    seen: u64,
    /// When we sent the first request that is still unanswered.
    asked_since: Option<Duration>,
    pub copy: Option<PeerTable>,
    transfer: Option<Transfer>,
    /// Whether the peer has acknowledged this node's current version and hash.
    is_current: bool,
    /// The version of our table that the peer holds, if known.
    pub acknowledged: Option<Arc<Table>>,
    /// The version of our table that the last delta or chunk was for. Keeping it lets a transfer
    /// finish even while the table keeps changing.
    offered: Option<Arc<Table>>,
}

/// The consequences of a message.
#[derive(Debug, Default)]
pub(super) struct Effects {
    pub reply: Option<Vec<u8>>,
    /// Whether the copy of the peer's table has changed, or is no longer hidden.
    pub has_changed: bool,
    /// Whether a transfer has ended with a valid table.
    pub has_fetched: bool,
    /// Whether the next push differs from the last one, so that it need not wait.
    pub continues_push: bool,
    /// Whether a transfer has begun or advanced, so that the next fetch need not wait.
    pub continues_transfer: bool,
}

impl ReplicationPeer {
    pub fn new(token: Token) -> Self {
        Self {
            token,
            ..Self::default()
        }
    }

    /// Records that membership reports the peer as up or down. This restarts the exchange, and
    /// hides the peer's table if it is down.
    pub fn set_up(&mut self, is_up: bool) {
        self.is_up = is_up;
        self.is_current = false;
        self.asked_since = None;
        self.transfer = None;
        if !is_up {
            self.hide();
        }
    }

    /// Marks the peer as needing a new acknowledgement. Returns whether a push must be started; if
    /// the peer wasn't current, one is already in progress.
    pub fn invalidate(&mut self) -> bool {
        let was_current = self.is_current;
        self.is_current = false;
        was_current && self.is_up
    }

    pub fn needs_push(&self) -> bool {
        self.is_up && !self.is_current
    }

    pub fn needs_fetch(&self) -> bool {
        self.is_up && self.transfer.is_some()
    }

    /// Records that a request is being sent, and hides the copy if the peer has been silent for too
    /// long. Returns whether this call hid it.
    pub fn note_request(&mut self, now: Duration) -> bool {
        let asked_since = *self.asked_since.get_or_insert(now);
        if now <= asked_since + MAX_SILENCE {
            return false;
        }
        self.hide()
    }

    /// Returns the datagram that updates the peer's copy: a delta from the acknowledged table if
    /// that fits, otherwise a query.
    pub fn prepare_push(&mut self, own: &mut OwnTable) -> Option<Vec<u8>> {
        if let Some(from) = &self.acknowledged
            && from.hash() != own.table.hash()
        {
            let base = from.hash();
            let delta = own.compute_delta(from);
            if let Some(Difference { removed, added }) = &delta {
                self.offered = Some(Arc::clone(&own.table));
                let body = Body::Delta {
                    base,
                    removed,
                    added,
                };
                return self.message(own, body).encode();
            }
        }
        self.message(own, Body::Query).encode()
    }

    /// The datagram that requests the next chunk; `None` without a transfer.
    pub fn fetch_request(&self, own: &OwnTable) -> Option<Vec<u8>> {
        let transfer = self.transfer.as_ref()?;
        let body = Body::Fetch {
            table: transfer.hash,
            offset: transfer.bytes.len() as u32,
        };
        self.message(own, body).encode()
    }

    /// A message to the peer with this body, and with the current state of both directions.
    pub fn message<'a>(&self, own: &OwnTable, body: Body<'a>) -> Message<'a> {
        Message {
            token: self.token,
            echo: self.echo,
            version: own.version,
            hash: own.table.hash(),
            seen: self.seen,
            held: self.held(),
            body,
        }
    }

    /// Processes a message that echoes this node's token.
    pub fn receive(&mut self, own: &OwnTable, message: &Message) -> Effects {
        let mut effects = Effects::default();
        // An older version means a delayed message, unless the peer restarted and its versions
        // started over.
        let is_restarted = message.token != self.echo;
        if !is_restarted && message.version < self.seen {
            return effects;
        }
        self.echo = message.token;
        self.seen = message.version;
        self.asked_since = None;

        let was_push_running = !self.is_current;
        let base_before = self.acknowledged_hash();
        self.note_acknowledgement(own, message);
        let has_new_base = self.acknowledged_hash() != base_before;
        // Only a retry of an unchanged push has to wait.
        effects.continues_push = !was_push_running || has_new_base || is_restarted;

        let held_before = self.held();
        self.apply_body(own, message, &mut effects);
        effects.has_changed = self.held() != held_before;
        if self.held() == Some(message.hash) {
            // The peer has confirmed that the copy is its current table.
            self.transfer = None;
            if self.is_up {
                effects.has_changed |= self.reveal();
            }
        }
        // A restarted peer must learn this node's state, and after a transfer the owner needs the
        // acknowledgement.
        let needs_reply = message.body.is_request() || is_restarted || effects.has_fetched;
        if needs_reply && effects.reply.is_none() {
            effects.reply = self.message(own, Body::Status).encode();
        }
        effects
    }

    /// Does what the body of a message asks for.
    fn apply_body(&mut self, own: &OwnTable, message: &Message, effects: &mut Effects) {
        match message.body {
            // The peer's table differs from our copy, so start fetching it.
            Body::Query if self.held() != Some(message.hash) && self.transfer.is_none() => {
                self.transfer = Some(Transfer {
                    hash: message.hash,
                    bytes: Vec::new(),
                });
                effects.continues_transfer = true;
            }
            Body::Delta {
                base,
                removed,
                added,
            } if self.held() == Some(base) => {
                let copy = self.copy.as_ref();
                let table = copy.and_then(|copy| copy.table.apply(removed, added));
                // After an invalid delta, the copy stays as it is, and the reply tells the peer so.
                self.replace_copy(table, message.hash);
            }
            Body::Fetch { table, offset } => effects.reply = self.offer_chunk(own, table, offset),
            Body::Chunk {
                table,
                offset,
                bytes,
            } => self.append_chunk(table, offset, bytes, effects),
            Body::Query | Body::Status | Body::Delta { .. } => {}
        }
    }

    /// Records which version of our table the peer holds, and whether that completes the push.
    fn note_acknowledgement(&mut self, own: &OwnTable, message: &Message) {
        self.acknowledged = message.held.and_then(|hash| self.find_own_table(own, hash));
        // The hash isn't enough: if a change was reverted, a delta may still be in flight.
        self.is_current = message.seen == own.version && message.held == Some(own.table.hash());
        if self.is_current {
            // No delta or transfer needs the offered table any more.
            self.offered = None;
        }
    }

    /// Finds the version of our table with this hash: either the current one, or an earlier one
    /// kept for this peer.
    fn find_own_table(&self, own: &OwnTable, hash: Hash) -> Option<Arc<Table>> {
        let kept = [
            Some(&own.table),
            self.offered.as_ref(),
            self.acknowledged.as_ref(),
        ];
        kept.into_iter()
            .flatten()
            .find(|table| table.hash() == hash)
            .cloned()
    }

    /// The base of the next delta.
    fn acknowledged_hash(&self) -> Option<Hash> {
        self.acknowledged.as_ref().map(|table| table.hash())
    }

    /// Builds the datagram with the requested chunk of our table, and keeps that version for the
    /// next request. If the wanted version is gone, the chunk is the start of the current table
    /// instead.
    fn offer_chunk(&mut self, own: &OwnTable, wanted: Hash, offset: u32) -> Option<Vec<u8>> {
        let source = match &self.offered {
            Some(offered) if offered.hash() == wanted => Arc::clone(offered),
            _ => Arc::clone(&own.table),
        };
        let offset = if source.hash() == wanted { offset } else { 0 };
        // An offset beyond the end yields an empty chunk, which ends the transfer.
        let rest = source.bytes().get(offset as usize..).unwrap_or_default();
        let body = Body::Chunk {
            table: source.hash(),
            offset,
            bytes: &rest[..rest.len().min(MAX_PAYLOAD)],
        };
        let reply = self.message(own, body).encode();
        self.offered = Some(source);
        reply
    }

    /// Adds a chunk to the transfer if it is the next one. After the last chunk, the table replaces
    /// the copy if it is valid.
    fn append_chunk(&mut self, table: Hash, offset: u32, chunk: &[u8], effects: &mut Effects) {
        let Some(transfer) = &mut self.transfer else {
            return;
        };
        if transfer.hash != table && offset == 0 {
            // The peer no longer has the requested table, and is starting over with its current
            // one.
            transfer.hash = table;
            transfer.bytes.clear();
        }
        if transfer.hash != table || offset as usize != transfer.bytes.len() {
            return;
        }
        transfer.bytes.extend_from_slice(chunk);
        // Only the last chunk is shorter than the maximum. An oversized table ends the transfer,
        // and fails to decode.
        let has_more = chunk.len() == MAX_PAYLOAD && transfer.bytes.len() <= MAX_TABLE_SIZE;
        if has_more {
            effects.continues_transfer = true;
            return;
        }
        let decoded = Table::decode(&transfer.bytes);
        self.transfer = None;
        effects.has_fetched = self.replace_copy(decoded, table);
        effects.continues_transfer = effects.has_fetched;
    }

    /// Replaces the copy with `table` if it was decoded and has the expected hash. Returns whether
    /// it did.
    fn replace_copy(&mut self, table: Option<Table>, hash: Hash) -> bool {
        let Some(table) = table.filter(|table| table.hash() == hash) else {
            return false;
        };
        self.copy = Some(PeerTable {
            table: Arc::new(table),
            is_hidden: !self.is_up,
        });
        true
    }

    /// The hash of this node's copy of the peer's table.
    fn held(&self) -> Option<Hash> {
        self.copy.as_ref().map(|copy| copy.table.hash())
    }

    /// Hides the copy; returns whether it was visible.
    fn hide(&mut self) -> bool {
        let Some(copy) = &mut self.copy else {
            return false;
        };
        let was_visible = !copy.is_hidden;
        copy.is_hidden = true;
        was_visible
    }

    /// Makes the copy visible; returns whether it was hidden.
    fn reveal(&mut self) -> bool {
        let Some(copy) = &mut self.copy else {
            return false;
        };
        let was_hidden = copy.is_hidden;
        copy.is_hidden = false;
        was_hidden
    }
}
