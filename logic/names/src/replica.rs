//! The replication of tables between one node and all its peers.
//!
//! ```text
//! owner          peer
//!   ├── Delta ────▶│  from the table that the peer has acknowledged to the current one
//!   │◀── Status ───┤
//!   │              │
//!   ├── Query ────▶│  if the peer's copy is unknown, the delta is too large, or both are idle
//!   │◀── Status ───┤
//!   │◀── Fetch ────┤  if the hashes differ; one chunk at a time
//!   ├── Chunk ────▶│
//! ```
//!
//! The owner retries its request until the peer has acknowledged both version and hash. It has one
//! request in flight per peer, so changes are only batched while it is waiting. A message has no
//! effect unless it echoes the recipient's token.

mod peer;
mod schedule;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque, btree_map};
use std::net::IpAddr;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub use self::peer::PeerTable;
use self::peer::{OwnTable, ReplicationPeer};
use self::schedule::{RequestKind, Schedule};
use crate::message::{Body, Message};
use crate::table::Table;

/// One peer is queried per interval, to detect peers that have stopped replicating.
const IDLE_INTERVAL: Duration = Duration::from_secs(20);
/// Missing tables are overdue once no chunk of any of them has arrived for this long. Their nodes
/// may not have the feature.
const PATIENCE: Duration = Duration::from_secs(3);

/// What the caller has to do.
#[derive(Debug, PartialEq, Eq)]
pub enum Output {
    Send(IpAddr, Vec<u8>),
    /// Read the [copy](Replica::copy) of this peer's table again.
    Changed(IpAddr),
}

/// Totals since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub sent: u64,
    /// Datagrams received from peers.
    pub received: u64,
    /// Datagrams that were malformed or not from a peer.
    pub rejected: u64,
    /// Whole tables that were received.
    pub fetched: u64,
}

/// One node's state machine. Peers are identified by address, and all times are monotonic.
#[derive(Debug)]
pub struct Replica {
    own: OwnTable,
    peers: BTreeMap<IpAddr, ReplicationPeer>,
    schedule: Schedule,
    next_idle_query: Duration,
    last_queried: Option<IpAddr>,
    /// The last time that a peer was added or a chunk of a missing table arrived.
    last_progress: Duration,
    rng: StdRng,
    outputs: VecDeque<Output>,
    counters: Counters,
}

impl Replica {
    /// A node without peers. The seed must be unpredictable, and new at each start.
    pub fn new(table: Arc<Table>, seed: [u8; 32], now: Duration) -> Self {
        Self {
            own: OwnTable::new(table, 1),
            peers: BTreeMap::new(),
            schedule: Schedule::default(),
            next_idle_query: now + IDLE_INTERVAL,
            last_queried: None,
            last_progress: now,
            rng: StdRng::from_seed(seed),
            outputs: VecDeque::new(),
            counters: Counters::default(),
        }
    }

    /// Replaces this node's table, and starts a push to every peer that is up and doesn't have one
    /// in progress.
    pub fn publish(&mut self, table: Arc<Table>, now: Duration) {
        if table.hash() == self.own.table.hash() {
            return;
        }
        self.own = OwnTable::new(table, self.own.version + 1);
        for (address, peer) in &mut self.peers {
            let needs_new_push = peer.invalidate();
            if needs_new_push {
                self.schedule.start(*address, RequestKind::Push, now);
            }
        }
    }

    /// Adds a peer, or changes whether membership reports it as up. Requests are sent only to peers
    /// that are up.
    pub fn set_peer(&mut self, address: IpAddr, is_up: bool, now: Duration) {
        let peer = match self.peers.entry(address) {
            btree_map::Entry::Occupied(known) => known.into_mut(),
            btree_map::Entry::Vacant(vacant) => {
                self.last_progress = now;
                let token = self.rng.random();
                vacant.insert(ReplicationPeer::new(token))
            }
        };
        if peer.is_up == is_up {
            return;
        }
        peer.set_up(is_up);
        if is_up {
            self.schedule.start(address, RequestKind::Push, now);
        } else {
            self.schedule.forget(address);
            // `set_up` has hidden the copy of the peer's table.
            self.outputs.push_back(Output::Changed(address));
        }
    }

    /// Gives a known peer a stored copy, which is used until the peer replaces it.
    pub fn restore(&mut self, address: IpAddr, mut copy: PeerTable) {
        if let Some(peer) = self.peers.get_mut(&address) {
            copy.is_hidden |= !peer.is_up;
            peer.copy = Some(copy);
        }
    }

    /// Forgets a peer and its table.
    pub fn remove_peer(&mut self, address: IpAddr) {
        self.peers.remove(&address);
        self.schedule.forget(address);
    }

    pub fn receive(&mut self, from: IpAddr, datagram: &[u8], now: Duration) {
        let Some(peer) = self.peers.get_mut(&from) else {
            self.counters.rejected += 1;
            return;
        };
        let Some(message) = Message::decode(datagram) else {
            self.counters.rejected += 1;
            return;
        };
        self.counters.received += 1;
        if message.echo != peer.token {
            // Either the sender hasn't learned our token yet, or its address is forged. The reply
            // carries the token, but acknowledges nothing.
            if message.body.is_request() {
                let reply = Message {
                    echo: message.token,
                    seen: 0,
                    ..peer.message(&self.own, Body::Status)
                };
                if let Some(reply) = reply.encode() {
                    self.send(from, reply);
                }
            }
            return;
        }
        let was_missing = peer.copy.is_none();
        let effects = peer.receive(&self.own, &message);
        if was_missing && effects.continues_transfer {
            self.last_progress = now;
        }
        // If a request is still needed, send it immediately if it differs from the last one.
        // Otherwise keep its current delay.
        if !peer.needs_push() {
            self.schedule.stop(from, RequestKind::Push);
        } else if effects.continues_push {
            self.schedule.start(from, RequestKind::Push, now);
        }
        if !peer.needs_fetch() {
            self.schedule.stop(from, RequestKind::Fetch);
        } else if effects.continues_transfer {
            self.schedule.start(from, RequestKind::Fetch, now);
        }
        if effects.has_fetched {
            self.counters.fetched += 1;
        }
        if effects.has_changed {
            self.outputs.push_back(Output::Changed(from));
        }
        if let Some(reply) = effects.reply {
            self.send(from, reply);
        }
    }

    /// Sends the requests that are due. Call this after every other method that changes the state.
    pub fn advance(&mut self, now: Duration) {
        if now >= self.next_idle_query {
            self.next_idle_query = now + IDLE_INTERVAL;
            self.query_next_peer(now);
        }
        while let Some((address, kind)) =
            self.schedule.take_due(now, self.peers.len(), &mut self.rng)
        {
            let Some(peer) = self.peers.get_mut(&address) else {
                continue;
            };
            let has_become_hidden = peer.note_request(now);
            if has_become_hidden {
                self.outputs.push_back(Output::Changed(address));
            }
            let request = match kind {
                RequestKind::Push => peer.prepare_push(&mut self.own),
                RequestKind::Fetch => peer.fetch_request(&self.own),
            };
            if let Some(request) = request {
                self.send(address, request);
            }
        }
    }

    /// When [`Self::advance`] is due.
    pub fn next_timer(&self) -> Duration {
        let request = self.schedule.next_timer().unwrap_or(Duration::MAX);
        request.min(self.next_idle_query)
    }

    /// Takes the oldest output.
    pub fn take_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The copy of a peer's table; `None` until one has arrived.
    pub fn copy(&self, address: IpAddr) -> Option<&PeerTable> {
        self.peers.get(&address)?.copy.as_ref()
    }

    /// The version of this node's table that a peer holds, if known.
    pub fn acknowledged(&self, address: IpAddr) -> Option<&Arc<Table>> {
        self.peers.get(&address)?.acknowledged.as_ref()
    }

    /// Whether the tables of all peers that are up have arrived or are overdue.
    pub fn is_complete(&self, now: Duration) -> bool {
        let mut peers = self.peers.values();
        now >= self.last_progress + PATIENCE || peers.all(|peer| !peer.is_up || peer.copy.is_some())
    }

    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Requests a fresh acknowledgement from the next peer, round-robin in address order.
    fn query_next_peer(&mut self, now: Duration) {
        let after_last = self.last_queried.map_or(Unbounded, Excluded);
        let following = self.peers.range((after_last, Unbounded)).next();
        let next = following.or(self.peers.first_key_value());
        self.last_queried = next.map(|(address, _)| *address);
        if let Some(address) = self.last_queried
            && let Some(peer) = self.peers.get_mut(&address)
        {
            let needs_new_push = peer.invalidate();
            if needs_new_push {
                self.schedule.start(address, RequestKind::Push, now);
            }
        }
    }

    fn send(&mut self, to: IpAddr, datagram: Vec<u8>) {
        self.counters.sent += 1;
        self.outputs.push_back(Output::Send(to, datagram));
    }
}
