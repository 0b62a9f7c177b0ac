//! Tracks direct paths that drop packets with pod addresses. VXLAN replaces such a path until a
//! test succeeds.
//!
//! Test datagrams go from a VXLAN device's address to an underlay address, so they take the direct
//! path even while the routes use VXLAN. Replies are sent the same way.
//!
//! - An open path is closed when probes with pod addresses are lost while other probes arrive.
//! - A reply to a test reopens the path. Without a reply, the test interval doubles.
//! - A test from the peer triggers our own test immediately.
//!
//! Both nodes therefore return to the direct path at the same time. Until both have, a strict
//! `rp_filter` drops the other node's packets on that path.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use base::Backoff;
use node_api::channel::Kind;

use super::endpoints::PeerAddresses;
use super::rounds::{ROUNDS, Rounds};
use super::{SMALL_PAYLOAD, headers, payload, random_id};

/// Delay before the first test. Short, because the loss may only have been an overloaded node.
const FIRST_INTERVAL: Duration = Duration::from_secs(10);
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

/// The direct paths that have lost packets, by the underlay address of the peer.
#[derive(Debug, Default)]
pub(super) struct DirectPaths {
    paths: BTreeMap<IpAddr, DirectPath>,
    last_id: u64,
}

#[derive(Debug)]
struct DirectPath {
    /// The underlay address to which packets with pod addresses are sent.
    destination: IpAddr,
    is_closed: bool,
    /// The time between the last test and the next one.
    interval: Backoff,
    /// The running test or, between two tests, the next one.
    rounds: Rounds,
    /// The ids of the datagrams of the running test.
    sent: BTreeSet<u64>,
}

impl DirectPaths {
    /// The underlay addresses of the peers whose direct paths are not used.
    pub(super) fn filtered(&self) -> BTreeSet<IpAddr> {
        let closed = self.paths.iter().filter(|(_, path)| path.is_closed);
        closed.map(|(address, _)| *address).collect()
    }

    /// Closes the direct path to a peer, because packets with pod addresses are lost on it, and
    /// plans its next test. A path that was closed before keeps its longer interval.
    pub(super) fn close(&mut self, peer: PeerAddresses, now: Instant) {
        let Some(destination) = peer.direct() else {
            return;
        };
        let path = self.paths.entry(peer.endpoint).or_insert(DirectPath {
            destination,
            is_closed: false,
            interval: Backoff::new(FIRST_INTERVAL, MAX_INTERVAL),
            rounds: Rounds::starting_at(now),
            sent: BTreeSet::new(),
        });
        if !path.is_closed {
            path.is_closed = true;
            path.rounds = Rounds::starting_at(now + path.interval.peek());
        }
    }

    /// When [`Self::advance`] should next be called.
    pub(super) fn next_round(&self) -> Option<Instant> {
        let closed = self.paths.values().filter(|path| path.is_closed);
        closed.map(|path| path.rounds.deadline()).min()
    }

    /// Starts testing a closed path because the peer just started its own test. Does nothing if a
    /// test is already running.
    pub(super) fn test_now(&mut self, endpoint: IpAddr, now: Instant) {
        if let Some(path) = self.paths.get_mut(&endpoint)
            && path.rounds.sent() == 0
        {
            path.rounds = Rounds::starting_at(now);
        }
    }

    /// Begins the rounds that are due, and ends the tests without further rounds. Returns the
    /// datagrams to send, with their destinations.
    pub(super) fn advance(&mut self, now: Instant) -> Vec<(IpAddr, Vec<u8>)> {
        let mut datagrams = Vec::new();
        let closed = self.paths.values_mut().filter(|path| path.is_closed);
        for path in closed.filter(|path| path.rounds.is_due(now)) {
            if path.rounds.sent() == ROUNDS {
                path.end_test(now);
                continue;
            }
            self.last_id += 1;
            let id = random_id(self.last_id);
            let size = headers(path.destination) + SMALL_PAYLOAD;
            let datagram = payload(Kind::DirectTest, id, path.destination, size);
            datagrams.push((path.destination, datagram));
            path.sent.insert(id);
            path.rounds.record_round(now);
        }
        datagrams
    }

    /// Records a reply. Returns whether it opens a path.
    pub(super) fn record_reply(&mut self, id: u64, now: Instant) -> bool {
        let mut paths = self.paths.values_mut();
        let Some(path) = paths.find(|path| path.sent.contains(&id)) else {
            return false;
        };
        path.end_test(now);
        path.is_closed = false;
        true
    }

    /// Forgets the paths to addresses that no peer has any more.
    pub(super) fn retain(&mut self, is_used: impl Fn(IpAddr) -> bool) {
        self.paths.retain(|address, _| is_used(*address));
    }
}

impl DirectPath {
    /// Ends the running test and schedules the next. The interval doubles even after a success: the
    /// path may still drop other kinds of packets, in which case every attempt to use it interrupts
    /// connections.
    fn end_test(&mut self, now: Instant) {
        self.interval.advance();
        self.rounds = Rounds::starting_at(now + self.interval.peek());
        self.sent.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::super::id_of;
    use super::super::rounds::ROUND_INTERVAL;
    use super::*;

    const PEER: PeerAddresses = PeerAddresses {
        overlay: IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 3, 0)),
        endpoint: IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 13)),
        other: None,
        is_other_used: false,
    };

    /// Advances to the next datagram. Returns its id and the time.
    fn next_datagram(paths: &mut DirectPaths) -> (u64, Instant) {
        loop {
            let now = paths.next_round().expect("a test");
            if let Some((address, datagram)) = paths.advance(now).first() {
                assert_eq!(*address, PEER.endpoint);
                return (id_of(datagram), now);
            }
        }
    }

    #[test]
    fn a_reply_opens_the_path() {
        let mut paths = DirectPaths::default();
        let start = Instant::now();
        paths.close(PEER, start);
        assert_eq!(paths.filtered(), BTreeSet::from([PEER.endpoint]));
        let (id, now) = next_datagram(&mut paths);
        assert_eq!(now, start + FIRST_INTERVAL);
        assert!(!paths.record_reply(id ^ 1, now));
        assert!(paths.record_reply(id, now));
        assert!(paths.filtered().is_empty());
        assert_eq!(paths.next_round(), None);

        paths.close(PEER, now);
        let (_, second) = next_datagram(&mut paths);
        assert_eq!(second, now + FIRST_INTERVAL * 2);
    }

    #[test]
    fn tests_without_a_reply_become_rare() {
        let mut paths = DirectPaths::default();
        let start = Instant::now();
        paths.close(PEER, start);
        let day = start + Duration::from_secs(24 * 3600);
        let mut count = 0;
        while next_datagram(&mut paths).1 < day {
            count += 1;
        }
        assert!((24 * ROUNDS..34 * ROUNDS).contains(&count), "{count}");
    }

    #[test]
    fn a_peers_test_of_a_closed_path_triggers_an_immediate_local_test() {
        let mut paths = DirectPaths::default();
        let start = Instant::now();
        paths.test_now(PEER.endpoint, start);
        assert_eq!(paths.next_round(), None);
        paths.close(PEER, start);
        paths.test_now(PEER.endpoint, start);
        let (_, now) = next_datagram(&mut paths);
        assert_eq!(now, start);
        // The datagrams of both nodes cause no further ones.
        paths.test_now(PEER.endpoint, start);
        assert_eq!(paths.next_round(), Some(start + ROUND_INTERVAL));
    }
}
