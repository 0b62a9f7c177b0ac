//! When requests are sent and repeated. Each has one reply, so this also paces what a node receives.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

/// At most this many requests are sent in a [`SLOT`]. Their replies fit into the default receive buffer of a socket.
const BURST: u32 = 32;
const SLOT: Duration = Duration::from_millis(10);
/// The time until the first repetition. It doubles with each further one.
const FIRST_DELAY: Duration = Duration::from_millis(80);
const MAX_DELAY: Duration = Duration::from_secs(2);
/// With more than 100 peers the maximum is higher, so that silent ones cost at most 50 requests per second.
const MAX_DELAY_PER_PEER: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    /// Brings the peer's copy of this node's table up to date.
    Push,
    /// Gets the next chunk of the peer's table.
    Fetch,
}

type Request = (IpAddr, Task);

#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// When each request is due, and the delay after that.
    requests: BTreeMap<Request, (Duration, Duration)>,
    queue: BTreeSet<(Duration, Request)>,
    slot_end: Duration,
    sent_in_slot: u32,
}

impl Schedule {
    /// Makes a request due, and repeats it until it is stopped. One that is due already keeps its place in the queue.
    pub fn start(&mut self, peer: IpAddr, task: Task, now: Duration) {
        let due = self
            .requests
            .get(&(peer, task))
            .map_or(now, |(due, _)| now.min(*due));
        self.set((peer, task), due, FIRST_DELAY);
    }

    pub fn stop(&mut self, peer: IpAddr, task: Task) {
        if let Some((due, _)) = self.requests.remove(&(peer, task)) {
            self.queue.remove(&(due, (peer, task)));
        }
    }

    pub fn forget(&mut self, peer: IpAddr) {
        self.stop(peer, Task::Push);
        self.stop(peer, Task::Fetch);
    }

    /// The request to send now, if any. `peers` is their total number.
    pub fn next(&mut self, now: Duration, peers: usize, rng: &mut StdRng) -> Option<Request> {
        if self.next_timer()? > now {
            return None;
        }
        if now >= self.slot_end {
            (self.slot_end, self.sent_in_slot) = (now + SLOT, 0);
        }
        self.sent_in_slot += 1;
        let (_, request) = *self.queue.first()?;
        let (_, delay) = *self.requests.get(&request)?;
        let max_delay = MAX_DELAY.max(MAX_DELAY_PER_PEER * peers as u32);
        // The jitter separates the repetitions of the peers of a new node.
        let due = now + delay * rng.random_range(100..125) / 100;
        self.set(request, due, max_delay.min(delay * 2));
        Some(request)
    }

    pub fn next_timer(&self) -> Option<Duration> {
        let (due, _) = *self.queue.first()?;
        Some(if self.sent_in_slot < BURST {
            due
        } else {
            due.max(self.slot_end)
        })
    }

    fn set(&mut self, request: Request, due: Duration, delay: Duration) {
        if let Some((former, _)) = self.requests.insert(request, (due, delay)) {
            self.queue.remove(&(former, request));
        }
        self.queue.insert((due, request));
    }
}
