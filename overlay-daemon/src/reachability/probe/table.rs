//! The probe table: which peer is probed next, which replies are pending, and the results. It uses
//! neither sockets nor the system clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use node_api::status::{PendingEncryption, Received};
use prometheus_client::metrics::histogram::Histogram;

use super::direct_paths::DirectPaths;
use super::endpoints::{self, EndpointTests, PeerAddresses, TestReason};
use super::ipv6_report::{Ipv6Loss, Ipv6Report};
use super::one_way::OneWayProbes;
use super::opinion::Opinion;
use super::pace::{MIN_INTERVAL, Pace};
use super::path_mtu::{Measurement, MtuTests};
use super::peer::{PeerProbe, ProbeTarget};
use super::random_id;
use super::schedule::ProbeSchedule;
use crate::overlay::plan::{Path, PeerChange, PeerPaths, Peers, changed_peers};

/// A probe without a reply is lost after this time, slightly less than a send interval.
const REPLY_TIMEOUT: Duration = Duration::from_millis(900);
/// Upper bounds in seconds: from two nodes on one host to opposite sides of the earth.
const RTT_BUCKETS: [f64; 10] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.05, 0.25, 1.0,
];
const LOSS_BUCKETS: [f64; 7] = [0.0, 0.1, 0.2, 0.3, 0.5, 0.9, 1.0];

/// Datagrams with their destinations.
type Datagrams = Vec<(IpAddr, Vec<u8>)>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Answered,
    Lost,
}

/// The probe state of all peers.
#[derive(Debug, Default)]
pub struct ProbeTable {
    /// Boxed, because a `BTreeMap` that is filled in order leaves half of its slots unused.
    peers: BTreeMap<Arc<str>, Box<PeerProbe>>,
    /// The last argument of [`ProbeTable::set_peers`].
    paths: Arc<Peers>,
    schedule: ProbeSchedule,
    /// The peers with a pending reply, by the id of the probe.
    pending: BTreeMap<u64, Arc<str>>,
    /// The peers whose last probe on a direct path was lost, by the id of the probe. The reply can
    /// still arrive.
    late: BTreeMap<u64, Arc<str>>,
    pub sent: u64,
    /// The number of probes without a reply.
    pub lost: u64,
    /// How often the state or the path MTU of a peer has changed. Each increment makes the prober
    /// notify the readers of the table.
    pub state_changes: u64,
    /// Round trip times in seconds.
    pub round_trip_times: RoundTripTimes,
    /// Ratios of lost probes, one for each ten probes of a peer.
    pub loss_ratios: LossRatios,
    /// The UDP port of VXLAN, for messages.
    pub vxlan_port: u16,
    /// WireGuard's UDP port, which is only used in messages to the operator.
    pub wireguard_port: u16,
    /// See [`Pace::has_gossip`].
    pub(super) has_gossip: bool,
    /// Whether IPv6 is disabled on this node's VXLAN device, so that it sends no IPv6 probes.
    pub(super) lacks_ipv6: bool,
    /// When this node's pods last sent traffic.
    pub(super) last_traffic: Option<Instant>,
    /// The IPv6 fallback addresses inherited from the previous daemon. Each is removed once its
    /// peer is added to this table.
    pub inherited_fallbacks: BTreeSet<IpAddr>,
    /// The endpoints whose direct paths the previous daemon found to be filtered. Each is removed
    /// once we start probing its peer.
    pub inherited_filtered: BTreeSet<IpAddr>,
    endpoint_tests: EndpointTests,
    /// The number of tests started for peers without a path. It selects the next such peer,
    /// round-robin.
    pathless_tests: usize,
    mtu_tests: MtuTests,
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

/// The results.
impl ProbeTable {
    pub fn get(&self, name: &str) -> Option<&PeerProbe> {
        self.peers.get(name).map(Box::as_ref)
    }

    /// The names of the peers that reply.
    pub fn reachable(&self) -> BTreeSet<String> {
        self.names(|_, probe| probe.is_reachable())
    }

    /// The names of the peers about which there is no doubt.
    pub fn confirmed(&self) -> BTreeSet<String> {
        self.names(|_, probe| probe.is_confirmed())
    }

    /// The names of the encrypted peers that do not reply, or only to packets below the minimum
    /// MTU. A silent peer counts even before its first handshake, which may need a relay.
    pub fn troubled(&self) -> BTreeSet<String> {
        self.names(|name, probe| {
            let is_silent = !probe.is_new() && !probe.is_reachable();
            self.paths.get(name).is_some_and(|paths| {
                if paths.tunnel.is_some() {
                    is_silent || probe.lost_size().is_some()
                } else {
                    is_silent && paths.pending_encryption == Some(PendingEncryption::Handshake)
                }
            })
        })
    }

    /// The measured MTUs in bytes that are lower than planned, by the name of the peer.
    pub fn path_mtus(&self) -> BTreeMap<String, u32> {
        let peers = self.peers.iter();
        peers
            .filter_map(|(name, probe)| Some((probe.limit?, name)))
            .map(|(limit, name)| (name.to_string(), limit))
            .collect()
    }

    /// Whether probes of this peer arrive at this node.
    pub fn receives_from(&self, name: &str, now: Instant) -> bool {
        // One probe may be lost, and the next one a second late.
        let timeout = self.pace().gap() * 2 + Duration::from_secs(1);
        let last = self.get(name).and_then(|probe| probe.last_request);
        last.is_some_and(|last| now < last + timeout)
    }

    /// Which packets arrive from an address of a peer's VXLAN device. `None` if this node has no
    /// address of its family.
    pub fn received_from(&self, name: &str, address: IpAddr, now: Instant) -> Option<Received> {
        let is_reachable = self.get(name).is_some_and(PeerProbe::is_reachable);
        self.one_way
            .received(address, self.pace(), is_reachable, now)
    }

    /// The direction in which IPv6 is lost while IPv4 works. `None` also if either node sends no
    /// IPv6 probes.
    pub fn ipv6_loss(&self, name: &str, now: Instant) -> Option<Ipv6Loss> {
        if !self.has_working_path(name, now) {
            return None;
        }
        match (self.ipv6_report(name, now), self.get(name)?.peer_ipv6) {
            (Ipv6Report::Loss, Ipv6Report::Loss) => Some(Ipv6Loss::Both),
            (Ipv6Report::Loss, Ipv6Report::NoLoss) => Some(Ipv6Loss::Inbound),
            (Ipv6Report::NoLoss, Ipv6Report::Loss) => Some(Ipv6Loss::Outbound),
            _ => None,
        }
    }

    /// What this node tells a peer about IPv6.
    fn ipv6_report(&self, name: &str, now: Instant) -> Ipv6Report {
        let address = self.one_way.second_address(name);
        let Some(address) = address.filter(|_| !self.lacks_ipv6) else {
            return Ipv6Report::Absent;
        };
        match self.received_from(name, address, now) {
            Some(Received::All | Received::Small) => Ipv6Report::NoLoss,
            Some(Received::None) if self.has_working_path(name, now) => Ipv6Report::Loss,
            _ => Ipv6Report::Absent,
        }
    }

    /// Whether a peer answers this node's probes, and its own probes arrive.
    fn has_working_path(&self, name: &str, now: Instant) -> bool {
        self.get(name).is_some_and(PeerProbe::is_reachable) && self.receives_from(name, now)
    }

    /// The underlay addresses that do not respond, while the other address of the same peer does.
    pub fn unreachable_endpoints(&self) -> &BTreeSet<IpAddr> {
        self.endpoint_tests.unreachable()
    }

    /// The IPv6 addresses of the peers whose IPv4 address does not respond.
    pub fn fallbacks(&self) -> BTreeSet<IpAddr> {
        let mut fallbacks = self.inherited_fallbacks.clone();
        for (_, endpoint, other) in self.peers_with_unreachable_endpoint() {
            let ipv6 = if endpoint.is_ipv6() { endpoint } else { other };
            if !self.unreachable_endpoints().contains(&ipv6) {
                fallbacks.insert(ipv6);
            }
        }
        fallbacks
    }

    /// Returns the name, the endpoint in use and the other endpoint of each peer for which one of
    /// the two endpoints is unreachable.
    fn peers_with_unreachable_endpoint(&self) -> Vec<(Arc<str>, IpAddr, IpAddr)> {
        let unreachable = self.unreachable_endpoints();
        if unreachable.is_empty() {
            return Vec::new();
        }
        let peers = self.paths.iter().filter_map(|(name, paths)| {
            let (endpoint, other) = paths.endpoint.zip(paths.other_endpoint)?;
            let is_affected = unreachable.contains(&endpoint) || unreachable.contains(&other);
            is_affected.then(|| (Arc::clone(name), endpoint, other))
        });
        peers.collect()
    }

    /// The underlay addresses of the peers whose direct paths lose packets with pod addresses.
    pub fn filtered(&self) -> BTreeSet<IpAddr> {
        &self.direct_paths.filtered() | &self.inherited_filtered
    }

    fn names(&self, is_wanted: impl Fn(&str, &PeerProbe) -> bool) -> BTreeSet<String> {
        let peers = self.peers.iter();
        peers
            .filter(|(name, probe)| is_wanted(name, probe))
            .map(|(name, _)| name.to_string())
            .collect()
    }

    fn pace(&self) -> Pace {
        Pace {
            peers: self.peers.len(),
            has_gossip: self.has_gossip,
        }
    }
}

/// The inputs.
impl ProbeTable {
    /// Replaces the set of peers. The results of unchanged peers are kept.
    pub(super) fn set_peers(&mut self, peers: &Arc<Peers>, now: Instant) {
        let previous = std::mem::replace(&mut self.paths, Arc::clone(peers));
        let endpoints = |paths: &PeerPaths| [paths.endpoint, paths.other_endpoint];
        let mut has_lost_endpoint = false;
        for PeerChange { name, old, new } in changed_peers(&previous, peers) {
            has_lost_endpoint |= old.is_some() && old.map(endpoints) != new.map(endpoints);
            self.mtu_tests.cancel(name);
            let was_probed = self.peers.contains_key(name);
            match peers.get_key_value(name) {
                Some((name, paths)) => self.set_peer(name, paths, now),
                None => self.remove_peer(name),
            }
            // A removed peer changes the published sets. Don't count a peer that only got a new
            // target: it would look lost until its first reply.
            if was_probed && !self.peers.contains_key(name) {
                self.state_changes += 1;
            }
        }
        // Only when needed: this scans all peers for each unreachable or filtered address.
        if has_lost_endpoint {
            let is_used = |address| {
                let mut all = peers.values();
                all.any(|paths| endpoints(paths).contains(&Some(address)))
            };
            let findings =
                |table: &Self| table.unreachable_endpoints().len() + table.filtered().len();
            let before = findings(self);
            self.endpoint_tests.retain(is_used);
            self.direct_paths.retain(is_used);
            if findings(self) != before {
                self.state_changes += 1;
            }
        }
    }

    /// Adds a peer, or updates one whose paths have changed. Its results are kept if its probes
    /// still have the same target.
    fn set_peer(&mut self, name: &Arc<str>, paths: &PeerPaths, now: Instant) {
        if let Some(endpoint) = paths.endpoint
            && self.inherited_fallbacks.remove(&endpoint)
        {
            if let Some(other) = paths.other_endpoint {
                self.endpoint_tests.assume_unreachable(other);
            }
            self.state_changes += 1;
        }
        let target = ProbeTarget::of(paths);
        let mut former_limit = None;
        if let Some(probe) = self.peers.get_mut(name) {
            let underlay = |addresses: PeerAddresses| (addresses.endpoint, addresses.other);
            let known = probe.addresses.map(underlay);
            probe.addresses = addresses(probe.target.address, paths);
            // We now use different addresses for the peer, perhaps because ours changed. The test
            // tells the peer, which then tests our addresses.
            if let Some(addresses) = probe.addresses
                && known != Some(underlay(addresses))
            {
                self.endpoint_tests
                    .start(name, addresses, TestReason::OwnChange, now);
            }
            // The results stay valid, but the changed path is probed and measured again soon.
            if target == Some(probe.target) {
                probe.measured = None;
                self.hurry(name);
                return;
            }
            // Keep the measured MTU: the bottleneck is probably on the new path too.
            former_limit = probe.limit;
            self.remove_peer(name);
        }
        if let Some(target) = target {
            let mut probe = PeerProbe::new(target);
            probe.addresses = addresses(target.address, paths);
            probe.limit = former_limit.filter(|limit| *limit < target.mtu);
            if let Some(addresses) = probe.addresses
                && self.inherited_filtered.remove(&addresses.endpoint)
            {
                self.direct_paths.close(addresses, now);
                // Retest at once: the underlay or `routing` may have changed since the previous
                // daemon closed the path.
                self.direct_paths.test_now(addresses.endpoint, now);
                self.state_changes += 1;
            }
            self.peers.insert(Arc::clone(name), Box::new(probe));
            self.schedule.add_first(Arc::clone(name));
        }
    }

    fn remove_peer(&mut self, name: &str) {
        if let Some((name, probe)) = self.peers.remove_entry(name) {
            if probe.limit.is_some() {
                // The published path MTUs lose an entry.
                self.state_changes += 1;
            }
            self.pending.retain(|_, other| *other != name);
            self.late.retain(|_, other| *other != name);
            self.schedule.remove(&name, probe.due);
        }
    }

    /// Probes a peer as soon as the minimum interval allows. A peer that has not been probed yet is
    /// already at the front of the schedule.
    pub(super) fn hurry(&mut self, name: &str) {
        let Some((name, probe)) = self.peers.get_key_value(name) else {
            return;
        };
        if let Some(sent) = probe.last_sent {
            self.plan_probe(Arc::clone(name), sent + MIN_INTERVAL);
        }
    }

    /// Moves the next probe of a peer to the time `due`.
    fn plan_probe(&mut self, name: Arc<str>, due: Instant) {
        if let Some(probe) = self.peers.get_mut(&name) {
            self.schedule.remove(&name, probe.due);
            probe.due = Some(due);
            self.schedule.add(name, due);
        }
    }

    /// Records probes without a reply as lost. If a probe is due, records it as sent, plans the
    /// next one of that peer, and returns it with its one-way probes.
    pub(super) fn next_probe(&mut self, now: Instant) -> Option<Datagrams> {
        self.expire_probes(now);
        let name = self.schedule.due(now)?;
        let pace = self.pace();
        let report = self.ipv6_report(&name, now);
        self.change(&name, |probe| {
            probe.own_ipv6 = report;
            probe.has_had_ipv6 |= [report, probe.peer_ipv6] == [Ipv6Report::NoLoss; 2];
        });
        let probe = self.peers.get_mut(&name)?;
        self.sent += 1;
        let id = random_id(self.sent);
        let mut datagrams = vec![probe.begin_probe(id, now)];
        if let Some(round) = probe.begin_one_way_round(now) {
            datagrams.extend(self.one_way.datagrams(&name, probe.target.address, round));
        }
        let unreachable = self.endpoint_tests.unreachable();
        // An unreachable address is tested again with each probe of its peer.
        if let Some(addresses) = probe.addresses
            && addresses.other.is_some_and(|ip| unreachable.contains(&ip))
        {
            self.endpoint_tests
                .start(&name, addresses, TestReason::PeerChange, now);
        }
        let interval = if probe.is_settled() {
            // The last byte of the id is random.
            let random = f64::from(id as u8) / f64::from(u8::MAX);
            pace.interval(random)
        } else {
            MIN_INTERVAL
        };
        self.pending.insert(id, Arc::clone(&name));
        self.plan_probe(name, now + interval);
        Some(datagrams)
    }

    /// Records pending probes as lost once [`REPLY_TIMEOUT`] has passed. Ids increase, so the first
    /// entry is the oldest.
    fn expire_probes(&mut self, now: Instant) {
        while let Some(oldest) = self.pending.first_entry() {
            let sent = self
                .peers
                .get(oldest.get())
                .and_then(|probe| probe.last_sent);
            if sent.is_some_and(|sent| now <= sent + REPLY_TIMEOUT) {
                break;
            }
            let (id, name) = oldest.remove_entry();
            self.record_loss(id, &name, now);
        }
    }

    /// Records a lost probe, and brings the next one forward. Also closes the direct path if it is
    /// filtered and, if the peer has two underlay addresses, starts a test of both.
    fn record_loss(&mut self, id: u64, name: &Arc<str>, now: Instant) {
        self.lost += 1;
        self.record_result(name, Outcome::Lost);
        self.hurry(name);
        let Some(probe) = self.peers.get_mut(name) else {
            return;
        };
        if let Some(addresses) = probe.addresses
            && probe.is_filtered()
        {
            self.direct_paths.close(addresses, now);
        }
        if probe.target.direct.is_some() && !probe.is_underlay_probe {
            // Only the last lost probe of a peer can still get its reply.
            if let Some(before) = probe.lost_id {
                self.late.remove(&before);
            }
            probe.lost_id = Some(id);
            self.late.insert(id, Arc::clone(name));
        }
        if let Some(addresses) = probe.addresses
            && addresses.other.is_some()
        {
            // Only a peer that has replied has a round trip time.
            let reason = if probe.rtt.is_some() {
                TestReason::PeerChange
            } else {
                TestReason::NewPeer
            };
            self.endpoint_tests.start(name, addresses, reason, now);
        }
    }

    /// Records a reply to whichever probe or test has this id. Ignores ids without a pending reply.
    pub(super) fn record_reply(&mut self, id: u64, now: Instant) {
        let of_endpoint_test = self.endpoint_tests.record_reply(id);
        if let Some(has_changed) = of_endpoint_test {
            if has_changed {
                self.state_changes += 1;
            }
            return;
        }
        if let Some(name) = self.late.remove(&id) {
            // A late reply means that the path is slow, perhaps because a node is overloaded, but
            // not filtered.
            self.change(&name, |probe| probe.direct_lost = 0);
            return;
        }
        if let Some(name) = self.pending.remove(&id) {
            self.record_round_trip(&name, now);
            self.record_result(&name, Outcome::Answered);
            self.start_due_mtu_test(&name, now);
            return;
        }
        let measurement = self.mtu_tests.record_reply(id);
        if let Some(measurement) = measurement {
            self.record_mtu(&measurement, now);
        }
    }

    /// Records the time since the last probe of a peer, unless that was sent to its underlay
    /// address.
    fn record_round_trip(&mut self, name: &str, now: Instant) {
        if let Some(probe) = self.peers.get_mut(name)
            && !probe.is_underlay_probe
            && let Some(sent) = probe.last_sent
        {
            let rtt = now.saturating_duration_since(sent);
            probe.rtt = Some(rtt);
            self.round_trip_times.0.observe(rtt.as_secs_f64());
        }
    }

    /// Records the outcome of a peer's last probe, and adds each completed window to the loss
    /// histogram.
    fn record_result(&mut self, name: &str, outcome: Outcome) {
        let has_reply = outcome == Outcome::Answered;
        let mut loss = None;
        self.change(name, |probe| loss = probe.record(has_reply));
        if let Some(ratio) = loss {
            self.loss_ratios.0.observe(ratio);
        }
    }

    /// Records a probe that a peer has sent. Its sender may report a change of its addresses, which
    /// starts a test, or doubts, which hurry this node's next probe.
    pub(super) fn record_request(&mut self, from: IpAddr, request: &[u8], now: Instant) {
        let Some((name, probe)) = self
            .peers
            .iter_mut()
            .find(|(_, probe)| probe.has_address(from))
        else {
            return;
        };
        let name = Arc::clone(name);
        let opinion = Opinion::of(request);
        if let Some(addresses) = probe.addresses
            && endpoints::reports_change(request)
        {
            self.endpoint_tests
                .start(&name, addresses, TestReason::PeerChange, now);
        }
        if probe.target.direct == Some(from) {
            probe.has_underlay_request = true;
        }
        if probe.target.address == from {
            if !self.receives_from(&name, now) {
                self.one_way.retest_second_family(&name, now);
            }
            self.change(&name, |probe| {
                probe.last_request = Some(now);
                if !matches!(opinion, Opinion::Test | Opinion::Missing) {
                    probe.opinion = opinion;
                    probe.peer_ipv6 = Ipv6Report::of(request);
                }
            });
        }
        if opinion == Opinion::Doubtful {
            self.hurry(&name);
        }
    }

    /// Applies `change` to a peer's probe state, and bumps `state_changes` if the state changed.
    fn change(&mut self, name: &str, change: impl FnOnce(&mut PeerProbe)) {
        if let Some(probe) = self.peers.get_mut(name) {
            let before = probe.state();
            change(probe);
            if probe.state() != before {
                self.state_changes += 1;
            }
        }
    }
}

/// The tests, which have timers of their own.
impl ProbeTable {
    /// When a datagram of a test is due, or a reply is overdue.
    pub(super) fn next_test(&self) -> Option<Instant> {
        let tests = [
            self.endpoint_tests.next_round(),
            self.direct_paths.next_round(),
            self.mtu_tests.next_round(),
        ];
        let pending = self.pending.values();
        let replies = pending.map(|name| self.get(name)?.overdue_at());
        tests.into_iter().chain(replies).flatten().min()
    }

    /// Marks peers whose reply is overdue as doubtful.
    pub(super) fn mark_overdue(&mut self, now: Instant) {
        for name in self.pending.values() {
            if let Some(probe) = self.peers.get_mut(name)
                && probe.overdue_at().is_some_and(|time| time <= now)
            {
                probe.is_overdue = true;
                self.state_changes += 1;
            }
        }
    }

    /// Tests the addresses of the next peer that has no path and one unreachable address. A peer
    /// can end up like this if, for example, its other address needs WireGuard, and one of the two
    /// kernels doesn't support WireGuard.
    pub(super) fn test_pathless_peer(&mut self, now: Instant) {
        let mut pathless = self.peers_with_unreachable_endpoint();
        pathless.retain(|(name, ..)| !self.peers.contains_key(name));
        if pathless.is_empty() {
            return;
        }
        self.pathless_tests += 1;
        let (name, endpoint, other) = &pathless[self.pathless_tests % pathless.len()];
        let addresses = PeerAddresses {
            overlay: *endpoint,
            endpoint: *endpoint,
            other: Some(*other),
            is_other_used: false,
        };
        self.endpoint_tests
            .start(name, addresses, TestReason::PeerChange, now);
    }

    /// Advances the tests of underlay addresses, and returns the datagrams to send.
    pub(super) fn advance_endpoint_tests(&mut self, now: Instant) -> Datagrams {
        let (datagrams, has_changed) = self.endpoint_tests.advance(now);
        if has_changed {
            self.state_changes += 1;
        }
        datagrams
    }

    /// Advances the tests of path MTUs, records the results of those that have ended, and returns
    /// the datagrams to send.
    pub(super) fn advance_mtu_tests(&mut self, now: Instant) -> Datagrams {
        let (datagrams, measurements) = self.mtu_tests.advance(now);
        for measurement in measurements {
            self.record_mtu(&measurement, now);
        }
        datagrams
    }

    /// Measures the MTUs of all paths again. In a large cluster, most of them wait for their next
    /// probe.
    pub(super) fn measure_mtus(&mut self, now: Instant) {
        for (name, probe) in &mut self.peers {
            probe.measured = None;
            // Without a last measurement, the test is due whatever the traffic of the pods.
            if let Some(subject) = probe.due_mtu_test(None, now) {
                self.mtu_tests.start(name, subject, now);
            }
        }
    }

    pub(super) fn is_measuring_mtus(&self) -> bool {
        self.mtu_tests.next_round().is_some()
    }

    fn start_due_mtu_test(&mut self, name: &str, now: Instant) {
        let probe = self.get(name);
        if let Some(subject) = probe.and_then(|probe| probe.due_mtu_test(self.last_traffic, now)) {
            self.mtu_tests.start(name, subject, now);
        }
    }

    fn record_mtu(&mut self, measurement: &Measurement, now: Instant) {
        self.change(&measurement.peer, |probe| {
            probe.limit = measurement.limit;
            probe.measured = Some(now);
        });
    }

    /// Records a test of the direct path from a VXLAN device. Returns the underlay address of the
    /// peer, to which the reply is sent.
    pub(super) fn record_direct_test(&mut self, from: IpAddr, now: Instant) -> Option<IpAddr> {
        let mut probes = self.peers.values();
        let addresses = probes
            .find(|probe| probe.target.address == from)?
            .addresses?;
        self.direct_paths.test_now(addresses.endpoint, now);
        addresses.direct()
    }

    pub(super) fn record_direct_reply(&mut self, id: u64, now: Instant) {
        let has_opened = self.direct_paths.record_reply(id, now);
        if has_opened {
            self.state_changes += 1;
        }
    }
}

/// The addresses of a peer whose VXLAN device has the address `overlay`; `None` if it has no usable
/// underlay address.
fn addresses(overlay: IpAddr, paths: &PeerPaths) -> Option<PeerAddresses> {
    let other = paths.other_endpoint;
    let is_other_used = paths.paths.iter().any(|(cidr, path)| {
        *path == Path::Direct && other.is_some_and(|other| other.is_ipv4() == cidr.is_ipv4())
    });
    paths.endpoint.map(|endpoint| PeerAddresses {
        overlay,
        endpoint,
        other,
        is_other_used,
    })
}

#[cfg(test)]
mod tests;
