//! The probe table: which peer is probed next, which replies are pending, and the results. It uses neither sockets nor the
//! system clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use node_api::status::Received;
use prometheus_client::metrics::histogram::Histogram;

use super::direct_paths::DirectPaths;
use super::endpoints::{self, Addresses, EndpointTests, Reason};
use super::one_way::OneWayProbes;
use super::opinion::Opinion;
use super::pace::{MIN_INTERVAL, Pace};
use super::path_mtu::{Measurement, MtuTests};
use super::peer::{PeerProbe, Target};
use super::random_id;
use super::schedule::Schedule;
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

/// The probes of all peers.
#[derive(Debug, Default)]
pub struct ProbeTable {
    /// Boxed, because half of the slots of a map are unused if it is filled in order.
    peers: BTreeMap<Arc<str>, Box<PeerProbe>>,
    /// The last argument of [`ProbeTable::set_peers`].
    paths: Arc<Peers>,
    schedule: Schedule,
    /// The peers with a pending reply, by the id of the probe.
    pending: BTreeMap<u64, Arc<str>>,
    /// The peers whose last probe on a direct path was lost, by the id of the probe. The reply can still arrive.
    late: BTreeMap<u64, Arc<str>>,
    /// The number of probes sent.
    pub sent: u64,
    /// The number of probes without a reply.
    pub lost: u64,
    /// How often the state or the path MTU of a peer has changed.
    pub state_changes: u64,
    /// Round trip times in seconds.
    pub round_trip_times: RoundTripTimes,
    /// Ratios of lost probes, one for each ten probes of a peer.
    pub loss_ratios: LossRatios,
    /// The UDP port of VXLAN, for messages.
    pub vxlan_port: u16,
    /// The same for WireGuard.
    pub wireguard_port: u16,
    /// See [`Pace::has_gossip`].
    pub(super) has_gossip: bool,
    /// When the pods of this node have sent last.
    pub(super) last_traffic: Option<Instant>,
    endpoint_tests: EndpointTests,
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
    /// The probes of one peer.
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

    /// The names of the encrypted peers that do not reply, or only to packets below the minimum MTU.
    pub fn troubled(&self) -> BTreeSet<String> {
        self.names(|name, probe| {
            let is_lost = !probe.is_new() && !probe.is_reachable() || probe.lost_size().is_some();
            is_lost && self.paths.get(name).is_some_and(|it| it.tunnel.is_some())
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
    pub fn receives_from(&self, name: &str) -> bool {
        let timeout = self.pace().gap() * 2 + Duration::from_secs(1);
        let last = self.get(name).and_then(|probe| probe.last_request);
        last.is_some_and(|last| last.elapsed() < timeout)
    }

    /// Which packets arrive from an address of a peer's VXLAN device. `None` if this node has no address of its family.
    pub fn received_from(&self, name: &str, address: IpAddr) -> Option<Received> {
        let is_reachable = self.get(name).is_some_and(PeerProbe::is_reachable);
        self.one_way
            .received(address, self.pace(), is_reachable, Instant::now())
    }

    /// The underlay addresses that do not respond, while the other address of the same peer does.
    pub fn unreachable_endpoints(&self) -> &BTreeSet<IpAddr> {
        self.endpoint_tests.unreachable()
    }

    /// The underlay addresses of the peers whose direct paths lose packets with pod addresses.
    pub fn filtered(&self) -> BTreeSet<IpAddr> {
        self.direct_paths.filtered()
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
            match peers.get_key_value(name) {
                Some((name, paths)) => self.set_peer(name, paths, now),
                None => self.remove_peer(name),
            }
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
    }

    fn set_peer(&mut self, name: &Arc<str>, paths: &PeerPaths, now: Instant) {
        let target = Target::of(paths);
        let mut limit = None;
        if let Some(probe) = self.peers.get_mut(name) {
            let underlay = |all: Addresses| (all.endpoint, all.other);
            let known = probe.addresses.map(underlay);
            probe.addresses = addresses(probe.target.address, paths);
            if let Some(addresses) = probe.addresses.filter(|all| Some(underlay(*all)) != known) {
                self.endpoint_tests
                    .start(name, addresses, Reason::OwnChange, now);
            }
            if target == Some(probe.target) {
                probe.measured = None;
                return self.hurry(name);
            }
            // The narrow link is probably part of the new path too.
            limit = probe.limit;
            self.remove_peer(name);
        }
        if let Some(target) = target {
            let mut probe = PeerProbe::new(target);
            probe.addresses = addresses(target.address, paths);
            probe.limit = limit.filter(|limit| *limit < target.mtu);
            self.peers.insert(Arc::clone(name), Box::new(probe));
            self.schedule.add_first(Arc::clone(name));
        }
    }

    fn remove_peer(&mut self, name: &str) {
        if let Some((name, probe)) = self.peers.remove_entry(name) {
            self.state_changes += u64::from(probe.limit.is_some());
            self.pending.retain(|_, other| *other != name);
            self.late.retain(|_, other| *other != name);
            self.schedule.remove(&name, probe.due);
        }
    }

    /// Probes a peer as soon as the minimum interval allows.
    pub(super) fn hurry(&mut self, name: &str) {
        let Some((name, probe)) = self.peers.get_key_value(name) else {
            return;
        };
        if let Some(sent) = probe.last_sent {
            self.plan_probe(Arc::clone(name), sent + MIN_INTERVAL);
        }
    }

    fn plan_probe(&mut self, name: Arc<str>, due: Instant) {
        if let Some(probe) = self.peers.get_mut(&name) {
            self.schedule.remove(&name, probe.due);
            probe.due = Some(due);
            self.schedule.add(name, due);
        }
    }

    /// Records probes without a reply as lost. Returns the next probe with its one-way probes, if one is due.
    pub(super) fn next_probe(&mut self, now: Instant) -> Option<Datagrams> {
        self.expire_probes(now);
        let name = self.schedule.due(now)?;
        let pace = self.pace();
        let probe = self.peers.get_mut(&name)?;
        self.sent += 1;
        let id = random_id(self.sent);
        let mut datagrams = vec![probe.begin_probe(id, now)];
        if let Some(round) = probe.begin_one_way_round(now) {
            datagrams.extend(self.one_way.datagrams(&name, probe.target.address, round));
        }
        let unreachable = self.endpoint_tests.unreachable();
        let is_unreachable =
            |all: &Addresses| all.other.is_some_and(|ip| unreachable.contains(&ip));
        if let Some(addresses) = probe.addresses.filter(is_unreachable) {
            self.endpoint_tests
                .start(&name, addresses, Reason::PeerChange, now);
        }
        let interval = if probe.is_settled() {
            // The id ends with random bits.
            pace.interval(f64::from(id as u8) / f64::from(u8::MAX))
        } else {
            MIN_INTERVAL
        };
        self.pending.insert(id, Arc::clone(&name));
        self.plan_probe(name, now + interval);
        Some(datagrams)
    }

    fn expire_probes(&mut self, now: Instant) {
        while let Some(oldest) = self.pending.first_entry() {
            let sent = self.peers.get(oldest.get()).and_then(|it| it.last_sent);
            if sent.is_some_and(|sent| now <= sent + REPLY_TIMEOUT) {
                break;
            }
            let (id, name) = oldest.remove_entry();
            self.record_loss(id, &name, now);
        }
    }

    fn record_loss(&mut self, id: u64, name: &Arc<str>, now: Instant) {
        self.lost += 1;
        self.record_result(name, false);
        self.hurry(name);
        let Some(probe) = self.peers.get_mut(name) else {
            return;
        };
        if let Some(addresses) = probe.addresses.filter(|_| probe.is_filtered()) {
            self.direct_paths.close(addresses, now);
        }
        if probe.target.direct.is_some() && !probe.is_underlay_probe {
            if let Some(before) = probe.lost_id.replace(id) {
                self.late.remove(&before);
            }
            self.late.insert(id, Arc::clone(name));
        }
        if let Some(addresses) = probe.addresses.filter(|all| all.other.is_some()) {
            let reason = probe.rtt.map_or(Reason::NewPeer, |_| Reason::PeerChange);
            self.endpoint_tests.start(name, addresses, reason, now);
        }
    }

    /// Ignores ids without a pending reply.
    pub(super) fn record_reply(&mut self, id: u64, now: Instant) {
        if let Some(has_changed) = self.endpoint_tests.record_reply(id) {
            self.state_changes += u64::from(has_changed);
        } else if let Some(name) = self.late.remove(&id) {
            // The path is slow, for example because a node is overloaded, but nothing drops the packets.
            self.change(&name, |probe| probe.direct_lost = 0);
        } else if let Some(name) = self.pending.remove(&id) {
            self.record_round_trip(&name, now);
            self.record_result(&name, true);
            self.start_due_mtu_test(&name, now);
        } else if let Some(measurement) = self.mtu_tests.record_reply(id) {
            self.record_mtu(&measurement, now);
        }
    }

    fn record_round_trip(&mut self, name: &str, now: Instant) {
        if let Some(probe) = self.peers.get_mut(name)
            && let Some(sent) = probe.last_sent.filter(|_| !probe.is_underlay_probe)
        {
            let rtt = now.saturating_duration_since(sent);
            probe.rtt = Some(rtt);
            self.round_trip_times.0.observe(rtt.as_secs_f64());
        }
    }

    fn record_result(&mut self, name: &str, has_reply: bool) {
        let mut loss = None;
        self.change(name, |probe| loss = probe.record(has_reply));
        if let Some(ratio) = loss {
            self.loss_ratios.0.observe(ratio);
        }
    }

    /// Records a probe of a peer.
    pub(super) fn record_request(&mut self, from: IpAddr, request: &[u8], now: Instant) {
        let is_sender = |(_, probe): &(&Arc<str>, &mut Box<PeerProbe>)| {
            let mut underlay = probe.addresses.iter();
            probe.target.address == from
                || underlay.any(|all| all.endpoint == from || all.other == Some(from))
        };
        let Some((name, probe)) = self.peers.iter_mut().find(is_sender) else {
            return;
        };
        let name = Arc::clone(name);
        let opinion = Opinion::of(request);
        if let Some(addresses) = probe.addresses
            && endpoints::announces_change(request)
        {
            self.endpoint_tests
                .start(&name, addresses, Reason::PeerChange, now);
        }
        probe.has_underlay_request |= probe.target.direct == Some(from);
        if probe.target.address == from {
            probe.last_request = Some(now);
            if opinion != Opinion::Test {
                self.change(&name, |probe| probe.opinion = opinion);
            }
        }
        if matches!(opinion, Opinion::Doubtful | Opinion::Missing) {
            self.hurry(&name);
        }
    }

    /// Changes the probes of a peer, and counts a change of its state.
    fn change(&mut self, name: &str, change: impl FnOnce(&mut PeerProbe)) {
        if let Some(probe) = self.peers.get_mut(name) {
            let before = probe.state();
            change(probe);
            self.state_changes += u64::from(probe.state() != before);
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

    /// Doubts the peers whose reply is overdue.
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

    /// The datagrams of the tests of underlay addresses.
    pub(super) fn advance_endpoint_tests(&mut self, now: Instant) -> Datagrams {
        let (datagrams, has_changed) = self.endpoint_tests.advance(now);
        self.state_changes += u64::from(has_changed);
        datagrams
    }

    /// The datagrams of the tests of path MTUs.
    pub(super) fn advance_mtu_tests(&mut self, now: Instant) -> Datagrams {
        let (datagrams, measurements) = self.mtu_tests.advance(now);
        for measurement in measurements {
            self.record_mtu(&measurement, now);
        }
        datagrams
    }

    /// Measures the MTUs of all paths again. In a large cluster, most of them wait for their next probe.
    pub(super) fn measure_mtus(&mut self, now: Instant) {
        for (name, probe) in &mut self.peers {
            probe.measured = None;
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
        if let Some(subject) = probe.and_then(|it| it.due_mtu_test(self.last_traffic, now)) {
            self.mtu_tests.start(name, subject, now);
        }
    }

    fn record_mtu(&mut self, measurement: &Measurement, now: Instant) {
        self.change(&measurement.peer, |probe| {
            probe.limit = measurement.limit;
            probe.measured = Some(now);
        });
    }

    /// Records a test of the direct path from a VXLAN device. Returns the underlay address of the peer, to which the reply is sent.
    pub(super) fn record_direct_test(&mut self, from: IpAddr, now: Instant) -> Option<IpAddr> {
        let mut probes = self.peers.values();
        let addresses = probes.find(|it| it.target.address == from)?.addresses?;
        self.direct_paths.test_now(addresses.endpoint, now);
        addresses.direct()
    }

    /// Records the reply to a test of a direct path.
    pub(super) fn record_direct_reply(&mut self, id: u64, now: Instant) {
        self.state_changes += u64::from(self.direct_paths.record_reply(id, now));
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

#[cfg(test)]
mod tests;
