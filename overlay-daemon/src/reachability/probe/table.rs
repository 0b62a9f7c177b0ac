//! The probe table: which peer is probed next, which replies are pending, and the results. It uses neither sockets nor the
//! system clock.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use node_api::channel::Kind;
use node_api::status::Received;
use prometheus_client::metrics::histogram::Histogram;

use super::direct_paths::DirectPaths;
use super::endpoints::{Addresses, EndpointTests, Reason};
use super::one_way::OneWayProbes;
use super::{MAX_PROBES_PER_SECOND, SMALL_PAYLOAD, headers, payload, random_id};
use crate::overlay::plan::{Path, PeerChange, PeerPaths, Peers, changed_peers};

/// The minimum time between two probes of one peer. Slightly less than two send intervals, whose length varies.
const PROBE_INTERVAL: Duration = Duration::from_millis(1900);
/// A probe without a reply is lost after this time, slightly less than a send interval.
const REPLY_TIMEOUT: Duration = Duration::from_millis(900);
/// The number of probes from which the loss of a peer is computed.
const LOSS_WINDOW: u32 = 10;
/// In a small cluster, every peer sends a probe within this time.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// If this number of probes is lost on a direct path, but probes with underlay addresses arrive in both directions, the underlay drops
/// packets with pod addresses. The first number applies if the path has never worked.
const FILTERED_THRESHOLD: [u32; 2] = [2, 4];
/// After this number of lost large probes, while small ones arrive, the path MTU is assumed to be too small.
const MTU_FAIL_THRESHOLD: u32 = 3;
/// Upper bounds in seconds: from two nodes on one host to opposite sides of the earth.
const RTT_BUCKETS: [f64; 10] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.25, 1.0,
];
const LOSS_BUCKETS: [f64; 7] = [0.0, 0.1, 0.2, 0.3, 0.5, 0.9, 1.0];

/// The probes of all peers.
#[derive(Debug, Default)]
pub struct ProbeTable {
    /// Boxed, because half of the slots of a map are unused if it is filled in order.
    peers: BTreeMap<String, Box<PeerProbe>>,
    /// The last argument of [`ProbeTable::set_peers`].
    paths: Arc<Peers>,
    /// All peers; the first is probed next.
    queue: VecDeque<String>,
    /// The peers with a pending reply, by the id of the probe.
    pending: BTreeMap<u64, String>,
    /// The peers whose last probe on a direct path was lost, by the id of the probe. The reply can still arrive.
    late: BTreeMap<u64, String>,
    /// The number of probes sent.
    pub sent: u64,
    /// The number of probes without a reply.
    pub lost: u64,
    /// How often the state or the path MTU of a peer has changed.
    pub state_changes: u64,
    /// Round trip times in seconds.
    pub round_trip_times: RoundTripTimes,
    /// Ratios of lost probes, one for each [`LOSS_WINDOW`] probes of a peer.
    pub loss_ratios: LossRatios,
    /// The UDP port of VXLAN, for messages.
    pub vxlan_port: u16,
    /// The same for WireGuard.
    pub wireguard_port: u16,
    endpoint_tests: EndpointTests,
    pub(super) direct_paths: DirectPaths,
    pub(super) one_way: OneWayProbes,
}

/// A histogram of round trip times. Clones share their content.
#[derive(Clone, Debug)]
pub struct RoundTripTimes(pub Histogram);

impl Default for RoundTripTimes {
    fn default() -> Self {
        Self(Histogram::new(RTT_BUCKETS))
    }
}

/// A histogram of loss ratios. Clones share their content.
#[derive(Clone, Debug)]
pub struct LossRatios(pub Histogram);

impl Default for LossRatios {
    fn default() -> Self {
        Self(Histogram::new(LOSS_BUCKETS))
    }
}

/// The probes of one peer.
#[derive(Clone, Debug)]
pub struct PeerProbe {
    address: IpAddr,
    /// Its underlay address, if the path does not use VXLAN.
    direct: Option<IpAddr>,
    /// Its underlay addresses, if known.
    addresses: Option<Addresses>,
    /// Whether the last probe was sent to `direct`.
    is_underlay_probe: bool,
    /// Whether there was a reply to the last such probe.
    has_underlay_reply: bool,
    /// Whether the peer has sent such a probe, so that it knows this node.
    has_underlay_request: bool,
    /// The number of other probes lost since `has_underlay_reply` is true.
    direct_lost: u32,
    /// The last of these probes.
    lost_id: Option<u64>,
    /// The size in bytes of the largest packet that the path should carry.
    pub target_mtu: u32,
    /// The last round trip time.
    pub rtt: Option<Duration>,
    /// The size in bytes of the largest packet that the path carries, as measured.
    pub mtu: Option<u32>,
    /// The number of large probes lost since the last reply to one.
    large_lost: u32,
    /// One bit for each of the last probes, the newest lowest: whether there was a reply.
    replies: u16,
    /// The number of valid bits in `replies`.
    window: u32,
    /// The number of probes since the last entry in the histogram of loss ratios.
    uncounted: u32,
    /// The time and size in bytes of the last probe.
    last_sent: Option<(Instant, u32)>,
    /// When the peer last sent a probe to this node.
    last_request: Option<Instant>,
}

impl ProbeTable {
    /// The probes of one peer.
    pub fn get(&self, name: &str) -> Option<&PeerProbe> {
        self.peers.get(name).map(Box::as_ref)
    }

    /// The names of the peers that reply.
    pub fn reachable(&self) -> impl Iterator<Item = &String> {
        let peers = self.peers.iter();
        peers.filter_map(|(name, probe)| probe.is_reachable().then_some(name))
    }

    /// The names of the encrypted peers that do not reply, or only to small probes.
    pub fn troubled(&self) -> impl Iterator<Item = &String> {
        let lost = self.peers.iter().filter(|(_, probe)| {
            !probe.is_new() && !probe.is_reachable() || probe.is_mtu_too_small()
        });
        lost.map(|(name, _)| name).filter(|name| {
            self.paths
                .get(name.as_str())
                .is_some_and(|paths| paths.tunnel.is_some())
        })
    }

    /// Whether probes of this peer arrive at this node. The timeout assumes that it probes as many peers as this node does.
    pub fn receives_from(&self, name: &str) -> bool {
        let peers = u32::try_from(self.peers.len()).unwrap_or(u32::MAX);
        let round = Duration::from_secs(1) / MAX_PROBES_PER_SECOND * peers;
        let timeout = MIN_REQUEST_TIMEOUT.max(round * 2);
        let last = self.peers.get(name).and_then(|probe| probe.last_request);
        last.is_some_and(|last| last.elapsed() < timeout)
    }

    /// Which packets arrive from the address of a peer's VXLAN device. `None` if no peer has it, or if this node has no address of its
    /// family.
    pub fn received_from(&self, address: IpAddr) -> Option<Received> {
        self.one_way.received(address, Instant::now())
    }

    /// `announces_change` means that the underlay addresses of the sender have changed.
    pub(super) fn record_request(&mut self, from: IpAddr, announces_change: bool, now: Instant) {
        let is_sender = |(_, probe): &(&String, &mut Box<PeerProbe>)| {
            let mut underlay = probe.addresses.iter();
            probe.address == from
                || underlay.any(|all| all.endpoint == from || all.other == Some(from))
        };
        let Some((name, probe)) = self.peers.iter_mut().find(is_sender) else {
            return;
        };
        if probe.address == from {
            probe.last_request = Some(now);
        } else if probe.direct == Some(from) {
            probe.has_underlay_request = true;
        }
        if let Some(addresses) = probe.addresses.filter(|_| announces_change) {
            let reason = Reason::PeerChange;
            self.endpoint_tests.start(name, addresses, reason, now);
        }
    }

    /// The underlay addresses that do not respond, while the other address of the same peer does.
    pub fn unreachable_endpoints(&self) -> &BTreeSet<IpAddr> {
        self.endpoint_tests.unreachable()
    }

    /// When a datagram of a test is due.
    pub(super) fn next_test(&self) -> Option<Instant> {
        let tests = [
            self.endpoint_tests.next_round(),
            self.direct_paths.next_round(),
        ];
        tests.into_iter().flatten().min()
    }

    /// The datagrams of the tests of underlay addresses, with their destinations.
    pub(super) fn advance_tests(&mut self, now: Instant) -> Vec<(IpAddr, Vec<u8>)> {
        let (datagrams, has_changed) = self.endpoint_tests.advance(now);
        self.state_changes += u64::from(has_changed);
        datagrams
    }

    /// The underlay addresses of the peers whose direct paths lose packets with pod addresses.
    pub fn filtered(&self) -> BTreeSet<IpAddr> {
        self.direct_paths.filtered()
    }

    /// Records a test of the direct path from a VXLAN device. Returns the underlay address of the peer, to which the reply is sent.
    pub(super) fn record_direct_test(&mut self, from: IpAddr, now: Instant) -> Option<IpAddr> {
        let mut probes = self.peers.values();
        let addresses = probes.find(|probe| probe.address == from)?.addresses?;
        self.direct_paths.test_now(addresses.endpoint, now);
        addresses.direct()
    }

    /// Records the reply to a test of a direct path.
    pub(super) fn record_direct_reply(&mut self, id: u64, now: Instant) {
        self.state_changes += u64::from(self.direct_paths.record_reply(id, now));
    }

    /// Replaces the set of peers. Probes are sent to the first address of the first pod CIDR of a peer, which is that of its
    /// VXLAN device. The results of unchanged peers are kept.
    pub(super) fn set_peers(&mut self, peers: &Arc<Peers>, now: Instant) {
        let previous = std::mem::replace(&mut self.paths, Arc::clone(peers));
        let (mut removed, mut added) = (BTreeSet::new(), Vec::new());
        let endpoints = |paths: &PeerPaths| [paths.endpoint, paths.other_endpoint];
        let mut has_lost_endpoint = false;
        for PeerChange { name, old, new } in changed_peers(&previous, peers) {
            has_lost_endpoint |= old.is_some() && old.map(endpoints) != new.map(endpoints);
            if let Some(probe) = self.peers.get_mut(name) {
                if let Some(paths) = new {
                    let underlay = |all: Addresses| (all.endpoint, all.other);
                    let known = probe.addresses.map(underlay);
                    probe.addresses = addresses(probe.address, paths);
                    if let Some(addresses) =
                        probe.addresses.filter(|all| Some(underlay(*all)) != known)
                    {
                        self.endpoint_tests
                            .start(name, addresses, Reason::OwnChange, now);
                    }
                    if target(paths) == Some((probe.address, probe.target_mtu, probe.direct)) {
                        continue;
                    }
                }
                self.peers.remove(name);
                removed.insert(name);
            }
            added.extend(new.map(|paths| (name, paths)));
        }
        // This searches all peers for each unreachable or filtered address.
        if has_lost_endpoint {
            let is_used = |address| {
                let mut all = peers.values();
                all.any(|paths| endpoints(paths).contains(&Some(address)))
            };
            self.endpoint_tests.retain(is_used);
            self.direct_paths.retain(is_used);
        }
        if !removed.is_empty() {
            let is_kept = |name: &str| !removed.contains(name);
            self.pending.retain(|_, name| is_kept(name));
            self.late.retain(|_, name| is_kept(name));
            self.queue.retain(|name| is_kept(name));
        }
        for (name, paths) in added {
            if let Some((address, mtu, direct)) = target(paths) {
                let mut probe = PeerProbe::new(address, mtu, direct);
                probe.addresses = addresses(address, paths);
                self.peers.insert(name.to_owned(), Box::new(probe));
                self.queue.push_front(name.to_owned());
            }
        }
    }

    /// Records probes without a reply as lost. Returns the next datagram and its destination, if a probe is due.
    pub(super) fn next_probe(&mut self, now: Instant) -> Option<(IpAddr, Vec<u8>)> {
        while let Some(oldest) = self.pending.first_entry() {
            let probe = self.peers.get_mut(oldest.get());
            if probe
                .as_ref()
                .is_some_and(|probe| probe.time_since_sent(now) <= REPLY_TIMEOUT)
            {
                break;
            }
            let (id, name) = oldest.remove_entry();
            if let Some(probe) = probe {
                self.state_changes += u64::from(probe.record(false, &self.loss_ratios));
                self.lost += 1;
                if probe.is_filtered()
                    && let Some(addresses) = probe.addresses
                {
                    self.direct_paths.close(addresses, now);
                }
                if probe.direct.is_some() && !probe.is_underlay_probe {
                    let before = probe.lost_id.replace(id);
                    before.map(|id| self.late.remove(&id));
                    self.late.insert(id, name.clone());
                }
                if let Some(addresses) = probe.addresses.filter(|all| all.other.is_some()) {
                    let reason = probe.rtt.map_or(Reason::NewPeer, |_| Reason::PeerChange);
                    self.endpoint_tests.start(&name, addresses, reason, now);
                }
            }
        }
        let probe = self.peers.get_mut(self.queue.front()?)?;
        if probe.due_in(now) > Duration::ZERO {
            return None;
        }
        self.sent += 1;
        let id = random_id(self.sent);
        let datagram = probe.next(id, now);
        let unreachable = self.endpoint_tests.unreachable();
        let addresses = probe.addresses.filter(|all| {
            let other = all.other;
            other.is_some_and(|other| unreachable.contains(&other))
        });
        if let Some(name) = self.queue.pop_front() {
            if let Some(addresses) = addresses {
                let reason = Reason::PeerChange;
                self.endpoint_tests.start(&name, addresses, reason, now);
            }
            self.pending.insert(id, name.clone());
            self.queue.push_back(name);
        }
        Some(datagram)
    }

    /// The peer that was probed last, and whether its [one-way probes](super::one_way) are small, as in every second round.
    pub(super) fn last_probed(&self) -> Option<(&String, bool)> {
        let name = self.queue.back()?;
        let peers = u64::try_from(self.queue.len()).unwrap_or(u64::MAX);
        Some((name, !(self.sent / peers).is_multiple_of(2)))
    }

    /// Ignores ids without a pending reply.
    pub(super) fn record_reply(&mut self, id: u64, now: Instant) {
        if let Some(has_changed) = self.endpoint_tests.record_reply(id) {
            self.state_changes += u64::from(has_changed);
            return;
        }
        let late = self.late.remove(&id);
        if let Some(probe) = late.and_then(|name| self.peers.get_mut(&name)) {
            // The path is slow, for example because a node is overloaded, but nothing drops the packets.
            probe.direct_lost = 0;
            return;
        }
        let name = self.pending.remove(&id);
        let probe = name.and_then(|name| self.peers.get_mut(&name));
        if let Some(probe) = probe
            && let Some((sent, size)) = probe.last_sent
        {
            if probe.is_underlay_probe {
                probe.has_underlay_reply = true;
                return;
            }
            let rtt = now.saturating_duration_since(sent);
            let mtu_before = probe.mtu;
            probe.rtt = Some(rtt);
            probe.update_mtu(size);
            self.round_trip_times.0.observe(rtt.as_secs_f64());
            let has_changed = probe.record(true, &self.loss_ratios) || probe.mtu != mtu_before;
            self.state_changes += u64::from(has_changed);
        }
    }
}

fn addresses(overlay: IpAddr, paths: &PeerPaths) -> Option<Addresses> {
    let other = paths.other_endpoint;
    let is_other_used = paths.paths.iter().any(|(cidr, path)| {
        *path == Path::Direct && other.is_some_and(|other| other.is_ipv4() == cidr.is_ipv4())
    });
    paths.endpoint.map(|endpoint| Addresses {
        overlay,
        endpoint,
        other,
        is_other_used,
    })
}

/// The destination of the probes, their largest size, and the underlay address if the path is direct.
fn target(paths: &PeerPaths) -> Option<(IpAddr, u32, Option<IpAddr>)> {
    let ((cidr, path), mtu) = paths.paths.first().zip(paths.mtu)?;
    let direct = paths.endpoint.filter(|_| *path == Path::Direct);
    Some((cidr.network(), mtu, direct))
}

impl PeerProbe {
    fn new(address: IpAddr, target_mtu: u32, direct: Option<IpAddr>) -> Self {
        Self {
            address,
            direct,
            addresses: None,
            is_underlay_probe: false,
            has_underlay_reply: false,
            has_underlay_request: false,
            direct_lost: 0,
            lost_id: None,
            target_mtu,
            rtt: None,
            mtu: None,
            large_lost: 0,
            replies: 0,
            window: 0,
            uncounted: 0,
            last_sent: None,
            last_request: None,
        }
    }

    /// Whether there was a reply to one of the last two probes.
    pub fn is_reachable(&self) -> bool {
        self.replies & 0b11 != 0
    }

    /// Whether fewer than two probes have been sent, which is not enough for a result.
    pub fn is_new(&self) -> bool {
        self.window < 2
    }

    /// The percentage of lost probes in the window.
    pub fn loss_percent(&self) -> u8 {
        let lost = self.window - self.replies.count_ones();
        u8::try_from(lost * 100 / self.window.max(1)).unwrap_or(100)
    }

    /// The time until the next probe is due.
    pub fn due_in(&self, now: Instant) -> Duration {
        self.last_sent.map_or(Duration::ZERO, |_| {
            PROBE_INTERVAL.saturating_sub(self.time_since_sent(now))
        })
    }

    fn time_since_sent(&self, now: Instant) -> Duration {
        self.last_sent.map_or(Duration::ZERO, |(sent, _)| {
            now.saturating_duration_since(sent)
        })
    }

    /// Whether the underlay drops packets with pod addresses.
    fn is_filtered(&self) -> bool {
        let threshold = FILTERED_THRESHOLD[usize::from(self.mtu.is_some())];
        self.has_underlay_reply && self.has_underlay_request && self.direct_lost >= threshold
    }

    /// The next datagram and its destination. After losses, every second probe is a small one, to distinguish a small path MTU from a
    /// broken path. On a direct path it is sent to the underlay address, to distinguish filtered pod addresses from a missing node.
    fn next(&mut self, id: u64, now: Instant) -> (IpAddr, Vec<u8>) {
        let was_lost = self.window > 0 && self.replies & 1 == 0;
        let is_small = was_lost && self.window.is_multiple_of(2);
        self.is_underlay_probe = was_lost && !self.is_underlay_probe && self.direct.is_some();
        let address = match self.direct.filter(|_| self.is_underlay_probe) {
            Some(underlay) => underlay,
            None => self.address,
        };
        let small_size = headers(address) + SMALL_PAYLOAD;
        let size = if is_small || self.is_underlay_probe {
            small_size
        } else {
            self.target_mtu.max(small_size)
        };
        self.last_sent = Some((now, size));
        (address, payload(Kind::ProbeRequest, id, address, size))
    }

    /// Updates the path MTU after a reply to a packet of `size` bytes.
    fn update_mtu(&mut self, size: u32) {
        if size >= self.target_mtu {
            self.large_lost = 0;
        }
        self.mtu = if self.is_mtu_too_small() {
            Some(size)
        } else {
            self.mtu.max(Some(size))
        };
    }

    /// Whether small probes arrive, but large ones are lost.
    pub fn is_mtu_too_small(&self) -> bool {
        self.large_lost >= MTU_FAIL_THRESHOLD && self.is_reachable()
    }

    /// Records the result of the last probe. Returns whether it changes the state of the peer.
    fn record(&mut self, has_reply: bool, loss_ratios: &LossRatios) -> bool {
        if self.is_underlay_probe {
            // The node or its daemon does not run. This says nothing about the path of pods.
            (self.has_underlay_reply, self.direct_lost) = (false, 0);
            return false;
        }
        let state = |probe: &Self| {
            (
                probe.is_new(),
                probe.is_reachable(),
                probe.is_mtu_too_small(),
                probe.is_filtered(),
            )
        };
        let before = state(self);
        self.has_underlay_reply &= !has_reply;
        self.direct_lost = if self.has_underlay_reply {
            self.direct_lost + 1
        } else {
            0
        };
        let is_large = self
            .last_sent
            .is_some_and(|(_, size)| size >= self.target_mtu);
        self.large_lost += u32::from(is_large && !has_reply);
        if has_reply && self.replies == 0 {
            // The daemon of the peer may just have started, so earlier losses do not count.
            self.window = 0;
        }
        self.replies = ((self.replies << 1) | u16::from(has_reply)) & ((1 << LOSS_WINDOW) - 1);
        self.window = (self.window + 1).min(LOSS_WINDOW);
        self.uncounted += 1;
        if self.uncounted == LOSS_WINDOW {
            self.uncounted = 0;
            loss_ratios
                .0
                .observe(f64::from(self.loss_percent()) / 100.0);
        }
        before != state(self)
    }
}

#[cfg(test)]
mod tests;
