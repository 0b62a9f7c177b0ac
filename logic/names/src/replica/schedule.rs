//! Schedules requests and their retries. Each request gets one reply, so this also paces incoming
//! traffic.
//!
//! Once started, a request is retried with backoff until it is stopped. `requests` holds each
//! request's timing, and `queue` holds the same requests ordered by due time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use base::Backoff;
use rand::RngExt;
use rand::rngs::StdRng;

/// At most this many requests are sent in a [`BURST_INTERVAL`]. Their replies fit into the default
/// receive buffer of a socket.
const BURST: u32 = 32;
const BURST_INTERVAL: Duration = Duration::from_millis(10);
/// The retry backoff. Its cap depends on the number of peers, so `take_due` applies it.
const DELAYS: Backoff = Backoff::new(Duration::from_millis(80), Duration::MAX);
const MAX_DELAY: Duration = Duration::from_secs(2);
/// With more than 100 peers, the cap grows so that silent peers cost at most 50 requests per
/// second.
const MAX_DELAY_PER_PEER: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RequestKind {
    Push,
    Fetch,
}

type Request = (IpAddr, RequestKind);

#[derive(Clone, Copy, Debug)]
struct Timing {
    due: Duration,
    delays: Backoff,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    requests: BTreeMap<Request, Timing>,
    queue: BTreeSet<(Duration, Request)>,
    burst_end: Duration,
    sent_in_burst: u32,
}

impl Schedule {
    /// Makes a request due now, and retries it until it is stopped. A request that is already due
    /// keeps its place in the queue.
    pub fn start(&mut self, peer: IpAddr, kind: RequestKind, now: Duration) {
        let request = (peer, kind);
        let due = self
            .requests
            .get(&request)
            .map_or(now, |timing| now.min(timing.due));
        self.set(
            request,
            Timing {
                due,
                delays: DELAYS,
            },
        );
    }

    pub fn stop(&mut self, peer: IpAddr, kind: RequestKind) {
        let request = (peer, kind);
        if let Some(timing) = self.requests.remove(&request) {
            self.queue.remove(&(timing.due, request));
        }
    }

    /// Stops all requests to a peer.
    pub fn forget(&mut self, peer: IpAddr) {
        self.stop(peer, RequestKind::Push);
        self.stop(peer, RequestKind::Fetch);
    }

    /// Returns the request to send now, if any, and schedules its retry. `peers` is the total
    /// number of peers.
    pub fn take_due(&mut self, now: Duration, peers: usize, rng: &mut StdRng) -> Option<Request> {
        if self.next_timer()? > now {
            return None;
        }
        if now >= self.burst_end {
            self.burst_end = now + BURST_INTERVAL;
            self.sent_in_burst = 0;
        }
        self.sent_in_burst += 1;
        let (_, request) = *self.queue.first()?;
        let mut delays = self.requests.get(&request)?.delays;
        let max_delay = MAX_DELAY.max(MAX_DELAY_PER_PEER * peers as u32);
        let delay = delays.advance().min(max_delay);
        // Jitter keeps a new node's peers from all retrying at the same time.
        let percent: u32 = rng.random_range(100..125);
        let repetition = Timing {
            due: now + delay * percent / 100,
            delays,
        };
        self.set(request, repetition);
        Some(request)
    }

    /// When the next request may be sent: at its due time or, after a full burst, no earlier than
    /// the end of the burst interval.
    pub fn next_timer(&self) -> Option<Duration> {
        let (due, _) = *self.queue.first()?;
        Some(if self.sent_in_burst < BURST {
            due
        } else {
            due.max(self.burst_end)
        })
    }

    /// Sets the timing of a request, and moves it to its place in the queue.
    fn set(&mut self, request: Request, timing: Timing) {
        let former = self.requests.insert(request, timing);
        if let Some(former) = former {
            self.queue.remove(&(former.due, request));
        }
        self.queue.insert((timing.due, request));
    }
}
