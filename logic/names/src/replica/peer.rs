//! The exchange with one peer, in both directions.

use std::sync::Arc;
use std::time::Duration;

use crate::message::{Body, MAX_PAYLOAD, Message, Token};
use crate::table::{Hash, MAX_TABLE_SIZE, Table};

/// The table of a peer that is up but answers no request for this time is hidden: it may run without the feature now.
const MAX_SILENCE: Duration = Duration::from_secs(60);

/// The copy of a peer's table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerTable {
    /// The records.
    pub table: Arc<Table>,
    /// Set when the peer is down or silent, until it has confirmed or replaced the table.
    pub is_hidden: bool,
}

/// The table of this node.
#[derive(Debug)]
pub(super) struct Own {
    pub table: Arc<Table>,
    pub version: u64,
    /// The last difference to an earlier table. Most peers need the same one.
    delta: Option<(Hash, [Vec<u8>; 2])>,
}

impl Own {
    pub fn new(table: Arc<Table>, version: u64) -> Self {
        Self {
            table,
            version,
            delta: None,
        }
    }

    /// `None` if it does not fit into a datagram.
    fn delta(&mut self, from: &Table) -> Option<[Vec<u8>; 2]> {
        self.delta.take_if(|(base, _)| *base != from.hash());
        let difference = || (from.hash(), from.difference(&self.table));
        let (_, delta) = self.delta.get_or_insert_with(difference);
        (delta[0].len() + delta[1].len() <= MAX_PAYLOAD).then(|| delta.clone())
    }
}

#[derive(Debug, Default)]
pub(super) struct Peer {
    pub is_up: bool,
    pub token: Token,
    /// The peer's token and version in its latest message.
    echo: Token,
    seen: u64,
    /// When the first request since its latest message was sent.
    asked_since: Option<Duration>,
    pub copy: Option<PeerTable>,
    /// The hash and the first bytes of the table that is being fetched.
    transfer: Option<(Hash, Vec<u8>)>,
    /// Whether the peer has acknowledged the current version and hash of this node.
    is_current: bool,
    /// The table of this node that the peer holds, if known.
    pub acknowledged: Option<Arc<Table>>,
    /// The table of this node that the last delta or chunk was for. A transfer can thus finish while the table keeps changing.
    offered: Option<Arc<Table>>,
}

/// The consequences of a message.
#[derive(Debug, Default)]
pub(super) struct Effects {
    pub reply: Option<Vec<u8>>,
    pub has_changed: bool,
    pub has_fetched: bool,
    /// Whether the next request differs from the last one, so that it need not wait.
    pub continues_push: bool,
    pub continues_transfer: bool,
}

impl Peer {
    pub fn new(token: Token) -> Self {
        Self {
            token,
            ..Self::default()
        }
    }

    pub fn set_up(&mut self, is_up: bool) {
        (self.is_up, self.is_current) = (is_up, false);
        (self.asked_since, self.transfer) = (None, None);
        if !is_up {
            self.set_hidden(true);
        }
    }

    /// Requires a new acknowledgement. Returns whether a request has to be started for it.
    pub fn invalidate(&mut self) -> bool {
        std::mem::take(&mut self.is_current) && self.is_up
    }

    pub fn needs_push(&self) -> bool {
        self.is_up && !self.is_current
    }

    pub fn needs_fetch(&self) -> bool {
        self.is_up && self.transfer.is_some()
    }

    /// Records a request. Returns whether the copy has become hidden.
    pub fn hide_if_silent(&mut self, now: Duration) -> bool {
        now > *self.asked_since.get_or_insert(now) + MAX_SILENCE && self.set_hidden(true)
    }

    /// A delta if there is one, otherwise a query.
    pub fn push(&mut self, own: &mut Own) -> Vec<u8> {
        if let Some(from) = &self.acknowledged
            && from.hash() != own.table.hash()
            && let Some([removed, added]) = &own.delta(from)
        {
            let base = from.hash();
            self.offered = Some(Arc::clone(&own.table));
            return self
                .message(
                    own,
                    Body::Delta {
                        base,
                        removed,
                        added,
                    },
                )
                .encode();
        }
        self.message(own, Body::Query).encode()
    }

    pub fn fetch(&self, own: &Own) -> Option<Vec<u8>> {
        let (table, bytes) = self.transfer.as_ref()?;
        let (table, offset) = (*table, bytes.len() as u32);
        Some(self.message(own, Body::Fetch { table, offset }).encode())
    }

    pub fn message<'a>(&self, own: &Own, body: Body<'a>) -> Message<'a> {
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

    /// Processes a message with the right echo.
    pub fn receive(&mut self, own: &Own, message: &Message) -> Effects {
        let mut effects = Effects::default();
        // The versions of a restarted peer begin again.
        let is_restarted = message.token != self.echo;
        if !is_restarted && message.version < self.seen {
            return effects;
        }
        (self.echo, self.seen, self.asked_since) = (message.token, message.version, None);
        effects.continues_push = self.acknowledge(own, message) || is_restarted;
        let held = self.held();
        match message.body {
            Body::Query if held != Some(message.hash) && self.transfer.is_none() => {
                self.transfer = Some((message.hash, Vec::new()));
                effects.continues_transfer = true;
            }
            Body::Delta {
                base,
                removed,
                added,
            } if held == Some(base) => {
                let table = self
                    .copy
                    .as_ref()
                    .and_then(|copy| copy.table.apply(removed, added));
                self.replace(table, message.hash);
            }
            Body::Fetch { table, offset } => effects.reply = Some(self.chunk(own, table, offset)),
            Body::Chunk {
                table,
                offset,
                bytes,
            } => self.append(table, offset, bytes, &mut effects),
            Body::Query | Body::Status | Body::Delta { .. } => {}
        }
        effects.has_changed = self.held() != held;
        if self.held() == Some(message.hash) {
            self.transfer = None;
            effects.has_changed |= self.is_up && self.set_hidden(false);
        }
        if effects.reply.is_none()
            && (message.body.is_request() || is_restarted || effects.has_fetched)
        {
            effects.reply = Some(self.message(own, Body::Status).encode());
        }
        effects
    }

    /// Returns whether there is news about the peer's copy.
    fn acknowledge(&mut self, own: &Own, message: &Message) -> bool {
        let tables = [
            Some(&own.table),
            self.offered.as_ref(),
            self.acknowledged.as_ref(),
        ];
        let held = tables
            .into_iter()
            .flatten()
            .find(|table| Some(table.hash()) == message.held);
        let held = held.cloned();
        let was_current = self.is_current;
        // The hash is not enough: after a change and its reversal, a delta may still be on its way.
        self.is_current = message.seen == own.version && message.held == Some(own.table.hash());
        if self.is_current {
            self.offered = None;
        }
        let hash = |table: &Option<Arc<Table>>| table.as_ref().map(|table| table.hash());
        let is_news = was_current || hash(&held) != hash(&self.acknowledged);
        self.acknowledged = held;
        is_news
    }

    fn chunk(&mut self, own: &Own, wanted: Hash, offset: u32) -> Vec<u8> {
        let offered = self.offered.take().filter(|table| table.hash() == wanted);
        let source = offered.unwrap_or_else(|| Arc::clone(&own.table));
        let table = source.hash();
        let offset = if table == wanted { offset } else { 0 };
        let rest = source.bytes().get(offset as usize..).unwrap_or_default();
        let bytes = &rest[..rest.len().min(MAX_PAYLOAD)];
        let reply = self
            .message(
                own,
                Body::Chunk {
                    table,
                    offset,
                    bytes,
                },
            )
            .encode();
        self.offered = Some(source);
        reply
    }

    fn append(&mut self, table: Hash, offset: u32, chunk: &[u8], effects: &mut Effects) {
        let Some((hash, bytes)) = &mut self.transfer else {
            return;
        };
        if *hash != table && offset == 0 {
            *hash = table;
            bytes.clear();
        }
        if *hash != table || offset as usize != bytes.len() {
            return;
        }
        bytes.extend_from_slice(chunk);
        if chunk.len() == MAX_PAYLOAD && bytes.len() <= MAX_TABLE_SIZE {
            effects.continues_transfer = true;
        } else if let Some((hash, bytes)) = self.transfer.take() {
            effects.has_fetched = self.replace(Table::decode(&bytes), hash);
            effects.continues_transfer = effects.has_fetched;
        }
    }

    /// Returns whether the table is valid.
    fn replace(&mut self, table: Option<Table>, hash: Hash) -> bool {
        let Some(table) = table.filter(|table| table.hash() == hash) else {
            return false;
        };
        self.copy = Some(PeerTable {
            table: Arc::new(table),
            is_hidden: !self.is_up,
        });
        true
    }

    fn held(&self) -> Option<Hash> {
        self.copy.as_ref().map(|copy| copy.table.hash())
    }

    /// Returns whether this is a change.
    fn set_hidden(&mut self, is_hidden: bool) -> bool {
        let copy = self.copy.as_mut();
        copy.is_some_and(|copy| std::mem::replace(&mut copy.is_hidden, is_hidden) != is_hidden)
    }
}
