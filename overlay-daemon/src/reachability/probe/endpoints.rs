//! Tests both underlay addresses of a dual-stack peer. One of them can stop working, for example
//! when its DHCP lease expires, and the membership source may not notice: `nodes.toml` is static.
//!
//! - A test starts when a probe is lost, or the peer reports a change.
//! - An address is marked unreachable if only the peer's other address responds.
//! - An unreachable address is tested again whenever we probe the peer, until it replies. A peer
//!   that has no path through its other address is not probed at all, so such peers take turns
//!   being tested.
//!
//! When a node's own addresses change, it tests each peer and flags the change in the test
//! datagrams. Both nodes then agree on an address family again within about a second.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use node_api::channel::Kind;

use super::opinion::{Opinion, SMALLEST};
use super::rounds::{ROUNDS, Rounds};
use super::{HEADER_LENGTH, random_id};

/// The number of rounds for a peer that has never replied. A link that has just come up can lose
/// the first two solicitations, a second apart.
const FIRST_ROUNDS: u32 = 9;
/// The maximum number of simultaneous tests, so that the failure of many peers does not cause a
/// flood.
const MAX_TESTS: usize = 8;
/// The maximum number of simultaneous tests when reporting this node's own address change. In
/// larger clusters, the remaining peers learn of it from the membership source.
const MAX_OWN_CHANGE_TESTS: usize = 64;
/// Set in the ids of endpoint tests, to distinguish them from other probes.
const ID_BIT: u64 = 1 << 63;
/// Put in the byte after a request's id if the sender's underlay addresses changed. That byte is 0
/// in all other requests.
const ADDRESSES_CHANGED: u8 = 1;

/// Whether the sender of a request reports that its underlay addresses have changed.
pub(super) fn reports_change(request: &[u8]) -> bool {
    request.get(HEADER_LENGTH) == Some(&ADDRESSES_CHANGED)
}

/// The addresses of a peer that are tested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PeerAddresses {
    /// The address of the peer's VXLAN device. If there is no path to the peer, this equals
    /// `endpoint`.
    pub(super) overlay: IpAddr,
    /// The underlay address in use.
    pub(super) endpoint: IpAddr,
    /// The underlay address of the other family, if both nodes have it.
    pub(super) other: Option<IpAddr>,
    /// Whether the direct path of one address family uses `other`.
    pub(super) is_other_used: bool,
}

impl PeerAddresses {
    /// The underlay address that packets with pod addresses use on the direct path.
    pub(super) fn direct(&self) -> Option<IpAddr> {
        let mut underlay = [Some(self.endpoint), self.other].into_iter().flatten();
        underlay.find(|address| address.is_ipv4() == self.overlay.is_ipv4())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TestReason {
    /// This node switched to different addresses, and the peer may not know yet.
    OwnChange,
    /// One of the peer's addresses may have stopped working or recovered.
    PeerChange,
    /// The peer has not replied yet.
    NewPeer,
}

/// The tests of all peers.
#[derive(Debug, Default)]
pub(super) struct EndpointTests {
    /// By the name of the peer.
    tests: BTreeMap<String, EndpointTest>,
    unreachable: BTreeSet<IpAddr>,
    last_id: u64,
}

#[derive(Debug)]
struct EndpointTest {
    addresses: PeerAddresses,
    reason: TestReason,
    rounds: Rounds,
    /// The tested addresses, by the ids of the datagrams.
    sent: BTreeMap<u64, IpAddr>,
    replied: BTreeSet<IpAddr>,
}

impl EndpointTests {
    /// The addresses that do not respond, while the other address of the same peer does.
    pub(super) fn unreachable(&self) -> &BTreeSet<IpAddr> {
        &self.unreachable
    }

    /// Treats an address as unreachable until it replies to a test.
    pub(super) fn assume_unreachable(&mut self, address: IpAddr) {
        self.unreachable.insert(address);
    }

    /// Starts a test, unless there is one for this peer or there are too many.
    pub(super) fn start(
        &mut self,
        name: &str,
        addresses: PeerAddresses,
        reason: TestReason,
        now: Instant,
    ) {
        let limit = match reason {
            TestReason::OwnChange => MAX_OWN_CHANGE_TESTS,
            TestReason::PeerChange | TestReason::NewPeer => MAX_TESTS,
        };
        if self.tests.len() < limit && !self.tests.contains_key(name) {
            let test = EndpointTest {
                addresses,
                reason,
                rounds: Rounds::starting_at(now),
                sent: BTreeMap::new(),
                replied: BTreeSet::new(),
            };
            self.tests.insert(name.to_owned(), test);
        }
    }

    /// When [`Self::advance`] should next be called.
    pub(super) fn next_round(&self) -> Option<Instant> {
        self.tests.values().map(|test| test.rounds.deadline()).min()
    }

    /// Begins the rounds that are due, and ends the tests without further rounds. Returns the
    /// datagrams to send with their destinations, and whether an address has become unreachable.
    pub(super) fn advance(&mut self, now: Instant) -> (Vec<(IpAddr, Vec<u8>)>, bool) {
        let mut datagrams = Vec::new();
        let mut ended = Vec::new();
        let unreachable_before = self.unreachable.len();
        for (name, test) in &mut self.tests {
            if !test.rounds.is_due(now) {
                continue;
            }
            if test.rounds.sent() == test.max_rounds() {
                self.unreachable.extend(test.silent_address());
                ended.push(name.clone());
                continue;
            }
            test.rounds.record_round(now);
            for address in test.pending_addresses() {
                self.last_id += 1;
                let id = ID_BIT | random_id(self.last_id);
                test.sent.insert(id, address);
                datagrams.push((address, test.request(id, address)));
            }
        }
        for name in ended {
            self.tests.remove(&name);
        }
        (datagrams, self.unreachable.len() != unreachable_before)
    }

    /// Records a reply. Returns `None` if it does not belong to a test, otherwise whether an
    /// address has become reachable. The test ends when no other reply could change its result.
    pub(super) fn record_reply(&mut self, id: u64) -> Option<bool> {
        if id & ID_BIT == 0 {
            return None;
        }
        let (name, test) = self
            .tests
            .iter_mut()
            .find(|(_, test)| test.sent.contains_key(&id))?;
        let address = test.sent.remove(&id)?;
        if test.replied.is_empty() {
            // The peer's daemon may have started just now, so earlier rounds say nothing about its
            // other address.
            test.rounds.forget_earlier_rounds();
        }
        test.replied.insert(address);
        let is_done = test.pending_addresses().next().is_none();
        if is_done {
            let name = name.clone();
            self.tests.remove(&name);
        }
        let was_unreachable = self.unreachable.remove(&address);
        Some(was_unreachable)
    }

    /// Forgets unreachable addresses that no peer has any more.
    pub(super) fn retain(&mut self, is_used: impl Fn(IpAddr) -> bool) {
        self.unreachable.retain(|address| is_used(*address));
    }
}

impl EndpointTest {
    /// The number of rounds after which the test ends. A new peer that has replied at one address
    /// gets more time for the other.
    fn max_rounds(&self) -> u32 {
        if self.reason == TestReason::NewPeer && !self.replied.is_empty() {
            FIRST_ROUNDS
        } else {
            ROUNDS
        }
    }

    /// The datagram that tests an address.
    fn request(&self, id: u64, address: IpAddr) -> Vec<u8> {
        let mut datagram = Opinion::Test.datagram(Kind::ProbeRequest, id, address, SMALLEST);
        if self.reason == TestReason::OwnChange {
            datagram[HEADER_LENGTH] = ADDRESSES_CHANGED;
        }
        datagram
    }

    /// The addresses whose reply could change the result.
    fn pending_addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        let PeerAddresses {
            overlay,
            endpoint,
            other,
            ..
        } = self.addresses;
        let current = if self.is_current_reachable() {
            [None; 2]
        } else {
            [Some(overlay), Some(endpoint)]
        };
        let other = other.filter(|other| !self.replied.contains(other));
        current.into_iter().flatten().chain(other)
    }

    /// Whether the peer has replied at the underlay address in use, or through the overlay, which
    /// uses that address.
    fn is_current_reachable(&self) -> bool {
        let PeerAddresses {
            overlay, endpoint, ..
        } = self.addresses;
        self.replied.contains(&overlay) || self.replied.contains(&endpoint)
    }

    /// The address that is unreachable according to this test: one that is in use and silent, while
    /// the other one replies.
    fn silent_address(&self) -> Option<IpAddr> {
        let other = self.addresses.other?;
        let has_current_replied = self.is_current_reachable();
        let has_other_replied = self.replied.contains(&other);
        if has_other_replied && !has_current_replied {
            Some(self.addresses.endpoint)
        } else if has_current_replied && !has_other_replied && self.addresses.is_other_used {
            Some(other)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::rounds::ROUND_INTERVAL;
    use super::*;

    const OVERLAY: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 3, 0));
    const V4: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 13));
    const V6: IpAddr = IpAddr::V6(std::net::Ipv6Addr::new(0xfd00, 2, 0, 0, 0, 0, 0, 0x13));

    /// Runs a test in which these addresses reply. Returns the addresses that are then unreachable.
    fn run(
        tests: &mut EndpointTests,
        (endpoint, other): (IpAddr, IpAddr),
        is_other_used: bool,
        up: &[IpAddr],
    ) -> Vec<IpAddr> {
        let addresses = PeerAddresses {
            overlay: OVERLAY,
            endpoint,
            other: Some(other),
            is_other_used,
        };
        tests.start("n3", addresses, TestReason::PeerChange, Instant::now());
        answer(tests, |address| up.contains(&address));
        tests.unreachable().iter().copied().collect()
    }

    fn answer(tests: &mut EndpointTests, mut replies: impl FnMut(IpAddr) -> bool) {
        while let Some(now) = tests.next_round() {
            for (address, datagram) in tests.advance(now).0 {
                assert!(!reports_change(&datagram));
                let id = datagram[4..HEADER_LENGTH]
                    .try_into()
                    .map(u64::from_be_bytes);
                if replies(address) {
                    tests.record_reply(id.unwrap_or_default());
                }
            }
        }
    }

    #[test]
    fn an_address_is_unreachable_only_if_another_one_responds() {
        for up in [&[V4][..], &[OVERLAY], &[OVERLAY, V6], &[V4, V6], &[]] {
            let mut tests = EndpointTests::default();
            assert!(run(&mut tests, (V4, V6), false, up).is_empty(), "{up:?}");
        }
        let mut tests = EndpointTests::default();
        assert_eq!(run(&mut tests, (V4, V6), false, &[V6]), [V4]);
        // Now the other one is used.
        assert_eq!(run(&mut tests, (V6, V4), false, &[OVERLAY, V6]), [V4]);
        assert!(run(&mut tests, (V6, V4), false, &[OVERLAY, V4, V6]).is_empty());
    }

    #[test]
    fn the_address_of_a_direct_path_is_tested_too() {
        let mut tests = EndpointTests::default();
        assert_eq!(run(&mut tests, (V4, V6), true, &[OVERLAY, V4]), [V6]);
        assert!(run(&mut tests, (V4, V6), false, &[OVERLAY, V4, V6]).is_empty());
    }

    #[test]
    fn a_daemon_that_starts_during_a_test_is_reachable() {
        let addresses = PeerAddresses {
            overlay: OVERLAY,
            endpoint: V4,
            other: Some(V6),
            is_other_used: true,
        };
        let (mut tests, mut waited) = (EndpointTests::default(), Duration::ZERO);
        tests.start("n3", addresses, TestReason::NewPeer, Instant::now());
        answer(&mut tests, |address| {
            waited += ROUND_INTERVAL * u32::from(address == V6);
            address != V6 || waited > Duration::from_secs(2)
        });
        assert!(
            tests.unreachable().is_empty(),
            "with a late neighbour entry"
        );
        for missed in 0..3 * ROUNDS {
            let (mut tests, mut sent) = (EndpointTests::default(), 0);
            tests.start("n3", addresses, TestReason::PeerChange, Instant::now());
            answer(&mut tests, |_| {
                sent += 1;
                sent > missed
            });
            assert!(tests.unreachable().is_empty(), "after {missed} datagrams");
        }
    }

    #[test]
    fn endpoint_tests_report_this_nodes_address_change() {
        let mut tests = EndpointTests::default();
        let now = Instant::now();
        let addresses = PeerAddresses {
            overlay: OVERLAY,
            endpoint: V6,
            other: None,
            is_other_used: false,
        };
        tests.start("n1", addresses, TestReason::OwnChange, now);
        let (datagrams, _) = tests.advance(now);
        assert!(datagrams.iter().all(|(_, bytes)| reports_change(bytes)));
        assert_eq!(datagrams.len(), 2);
    }
}
