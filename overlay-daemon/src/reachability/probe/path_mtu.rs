//! Measures the largest packet that a path carries, without relying on ICMP or on fragments (as RFC
//! 8899 does).
//!
//! 1. The *check* leaves the result unchanged, unless the size in use is lost or a larger one
//!    passes.
//! 2. In that case, each round of the *search* divides the range between the largest reply and the
//!    next size. The result is the largest size with a reply.
//!
//! Each round also sends the full size and the smallest size. A reply to the full size ends the
//! test; without a reply to the smallest, the round is inconclusive.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use node_api::channel::Kind;

use super::opinion::{Opinion, smallest_size};
use super::random_id;

const MIN_ROUND_TIME: Duration = Duration::from_millis(600);
/// The number of parts into which a round divides the range.
const PARTS: u32 = 8;
/// With two full-size probes per round, this many rounds keep random loss from looking like a
/// smaller MTU.
const MIN_SEARCH_ROUNDS: u32 = 3;
/// Enough for a range of 64 KiB.
const MAX_SEARCH_ROUNDS: u32 = 6;
/// A check tries this many bytes above a limit. WireGuard pads packets to multiples of 16.
const RAISE: u32 = 32;
const MAX_TESTS: usize = 16;
/// Set in the ids of MTU tests, to distinguish them from other probes.
const ID_BIT: u64 = 1 << 62;

/// What a test has to know about a path. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct MtuSubject {
    pub address: IpAddr,
    /// The size that the path should carry.
    pub full: u32,
    /// The last measured MTU, if it was less than `full`.
    pub limit: Option<u32>,
    pub rtt: Duration,
}

/// The result of a finished test.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Measurement {
    pub peer: String,
    /// `None` if the path carries the full size.
    pub limit: Option<u32>,
}

/// The running tests.
#[derive(Debug, Default)]
pub(super) struct MtuTests {
    /// By the name of the peer.
    tests: BTreeMap<String, MtuTest>,
    last_id: u64,
}

#[derive(Debug)]
struct MtuTest {
    subject: MtuSubject,
    /// The number of rounds that have begun, including the check.
    rounds: u32,
    next_round: Instant,
    /// The sizes of the current round, by the ids of the datagrams.
    sent: BTreeMap<u64, u32>,
    /// Whether a datagram of the current round has had a reply.
    has_reply: bool,
    /// The largest size with a reply.
    passed: u32,
}

/// What follows a round.
enum Step {
    /// Another round, with packets of these sizes.
    Send(Vec<u32>),
    /// The largest size with a reply is the result.
    Finish,
    /// The peer has not replied at all, so there is no result.
    GiveUp,
}

impl MtuTests {
    /// Starts a test, unless there is one for this peer or there are too many.
    pub(super) fn start(&mut self, name: &str, subject: MtuSubject, now: Instant) {
        if self.tests.len() < MAX_TESTS && !self.tests.contains_key(name) {
            let test = MtuTest {
                subject,
                rounds: 0,
                next_round: now,
                sent: BTreeMap::new(),
                has_reply: false,
                passed: 0,
            };
            self.tests.insert(name.to_owned(), test);
        }
    }

    /// Ends the test of a path that has changed.
    pub(super) fn cancel(&mut self, name: &str) {
        self.tests.remove(name);
    }

    /// When [`Self::advance`] should next be called; `None` if no test is running.
    pub(super) fn next_round(&self) -> Option<Instant> {
        self.tests.values().map(|test| test.next_round).min()
    }

    /// Begins the rounds that are due. Returns the datagrams to send with their destinations, and
    /// the results of the tests that have ended.
    pub(super) fn advance(&mut self, now: Instant) -> (Vec<(IpAddr, Vec<u8>)>, Vec<Measurement>) {
        let mut datagrams = Vec::new();
        let mut results = Vec::new();
        let mut ended = Vec::new();
        for (name, test) in &mut self.tests {
            if test.next_round > now {
                continue;
            }
            match test.next_step() {
                Step::Send(sizes) => {
                    test.begin_round(now);
                    for size in sizes {
                        self.last_id += 1;
                        let id = ID_BIT | random_id(self.last_id);
                        datagrams.push(test.add_probe(id, size));
                    }
                }
                Step::Finish => {
                    results.push(Measurement {
                        peer: name.clone(),
                        limit: Some(test.passed),
                    });
                    ended.push(name.clone());
                }
                Step::GiveUp => ended.push(name.clone()),
            }
        }
        for name in ended {
            self.tests.remove(&name);
        }
        (datagrams, results)
    }

    /// Records a reply, if it belongs to a test. Returns the result if that test ends.
    pub(super) fn record_reply(&mut self, id: u64) -> Option<Measurement> {
        let mut tests = self.tests.iter_mut();
        let (name, test) = tests.find(|(_, test)| test.sent.contains_key(&id))?;
        test.has_reply = true;
        test.passed = test.passed.max(test.sent[&id]);
        if test.passed < test.subject.full {
            return None;
        }
        let peer = name.clone();
        self.tests.remove(&peer);
        Some(Measurement { peer, limit: None })
    }
}

impl MtuTest {
    /// Decides what follows the current round, or what the first one sends.
    fn next_step(&self) -> Step {
        if self.rounds == 0 {
            return Step::Send(self.check_sizes());
        }
        if !self.has_reply {
            return Step::GiveUp;
        }
        // The MTU is at least `passed`, and below the next larger size sent in this round.
        let lost = self
            .sent
            .values()
            .copied()
            .filter(|size| *size > self.passed);
        let range = lost.min().unwrap_or(self.subject.full) - self.passed;
        let search_rounds = self.rounds - 1;
        let is_found = match search_rounds {
            // The check confirmed the last result: that size passed, and no larger one did.
            0 => self.subject.limit == Some(self.passed),
            1..MIN_SEARCH_ROUNDS => false,
            MIN_SEARCH_ROUNDS..MAX_SEARCH_ROUNDS => range == 1,
            MAX_SEARCH_ROUNDS.. => true,
        };
        if is_found {
            Step::Finish
        } else {
            Step::Send(self.search_sizes(range))
        }
    }

    /// The sizes of the first round: the last limit and a slightly larger size, the full size, and
    /// the smallest one.
    fn check_sizes(&self) -> Vec<u32> {
        let MtuSubject {
            address,
            full,
            limit,
            ..
        } = self.subject;
        let mut sizes = Vec::new();
        if let Some(limit) = limit {
            sizes.extend([limit, limit + RAISE]);
        }
        sizes.retain(|size| *size < full);
        sizes.extend([full, smallest_size(address)]);
        sizes
    }

    /// The sizes of a round of the search: [`PARTS`] steps through the `range` of bytes above the
    /// largest size that has passed, the full size twice, and the smallest one.
    fn search_sizes(&self, range: u32) -> Vec<u32> {
        let MtuSubject { address, full, .. } = self.subject;
        let mut sizes = vec![full];
        sizes.extend((1..=PARTS).map(|part| self.passed + (range * part).div_ceil(PARTS)));
        sizes.dedup();
        sizes.extend([full, smallest_size(address)]);
        sizes
    }

    fn begin_round(&mut self, now: Instant) {
        self.rounds += 1;
        self.next_round = now + MIN_ROUND_TIME.max(self.subject.rtt * 2);
        self.sent.clear();
        self.has_reply = false;
    }

    /// Records a probe of `size` bytes as part of the current round. Returns its destination and
    /// its payload.
    fn add_probe(&mut self, id: u64, size: u32) -> (IpAddr, Vec<u8>) {
        let to = self.subject.address;
        self.sent.insert(id, size);
        (to, Opinion::Test.datagram(Kind::ProbeRequest, id, to, size))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{headers, id_of};
    use super::*;

    /// Runs a test on a path that carries the sizes that `passes` accepts. Returns the limit and
    /// the number of datagrams.
    fn measure(
        full: u32,
        limit: Option<u32>,
        mut passes: impl FnMut(u32) -> bool,
    ) -> (Option<Option<u32>>, usize) {
        let subject = MtuSubject {
            address: [10, 32, 3, 0].into(),
            full,
            limit,
            rtt: Duration::ZERO,
        };
        let mut tests = MtuTests::default();
        tests.start("n3", subject, Instant::now());
        let mut results = Vec::new();
        let mut count = 0;
        while let Some(now) = tests.next_round() {
            let (datagrams, ended) = tests.advance(now);
            results.extend(ended);
            count += datagrams.len();
            for (to, bytes) in datagrams {
                if passes(headers(to) + bytes.len() as u32) {
                    results.extend(tests.record_reply(id_of(&bytes)));
                }
            }
        }
        (results.pop().map(|result| result.limit), count)
    }

    #[test]
    fn the_exact_mtu_is_found_from_any_previous_limit() {
        for full in [1440, 8950, 65_000] {
            for carried in [600, 1124, 1280, 1424, 1439] {
                for earlier in [None, Some(576), Some(1438)] {
                    let (limit, _) = measure(full, earlier, |size| size <= carried);
                    let kept = earlier.filter(|it| (*it..it + RAISE).contains(&carried));
                    assert_eq!(limit, Some(kept.or(Some(carried))), "{full}, {earlier:?}");
                }
            }
        }
    }

    #[test]
    fn an_unchanged_path_needs_one_round() {
        assert_eq!(measure(1440, None, |_| true), (Some(None), 2));
        let limited = measure(1440, Some(1300), |size| size <= 1300);
        assert_eq!(limited, (Some(Some(1300)), 4));
    }

    #[test]
    fn a_limit_ends_when_the_full_size_passes() {
        assert_eq!(measure(1440, Some(1300), |_| true).0, Some(None));
    }

    #[test]
    fn loss_and_outages_cause_no_limit() {
        let mut lost = 0;
        let lossy = |size| {
            lost += u32::from(size == 1440);
            size < 1440 || lost > 5
        };
        assert_eq!(measure(1440, None, lossy).0, Some(None));
        let mut sent = 0;
        let interrupted = |_| {
            sent += 1;
            sent == 2
        };
        assert_eq!(measure(1440, None, interrupted).0, None);
    }
}
