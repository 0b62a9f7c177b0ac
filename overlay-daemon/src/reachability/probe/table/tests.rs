//! The order of probes, losses and replies, with times that the tests choose.
use ipnetwork::IpNetwork;
use node_api::channel::Kind;

use super::super::id_of;
use super::*;
use crate::overlay::plan::Path;

const STEP: Duration = Duration::from_millis(50);

fn peers(names: &[&str]) -> Arc<Peers> {
    let peer = |(number, name): (usize, &&str)| {
        let cidr = format!("10.32.{number}.0/24").parse().expect("a CIDR");
        let paths = PeerPaths {
            paths: [(cidr, Path::Vxlan)].into(),
            mtu: Some(1450),
            ..PeerPaths::default()
        };
        ((*name).into(), paths.into())
    };
    Arc::new(names.iter().enumerate().map(peer).collect())
}

fn paths_of<'a>(peers: &'a mut Arc<Peers>, name: &str) -> &'a mut PeerPaths {
    Arc::make_mut(Arc::make_mut(peers).get_mut(name).expect("the peer"))
}

/// Without the one-way probes.
fn next_probe(table: &mut ProbeTable, now: Instant) -> Option<(IpAddr, Vec<u8>)> {
    table.next_probe(now)?.into_iter().next()
}

#[test]
fn each_peer_is_probed_once_per_interval() {
    let mut table = ProbeTable::default();
    let start = Instant::now();
    table.set_peers(&peers(&["a", "b", "c"]), start);
    let sent: Vec<IpAddr> = (0..38)
        .filter_map(|step| next_probe(&mut table, start + STEP * step))
        .map(|(address, _)| address)
        .collect();
    assert_eq!(sent.len(), 3, "{sent:?}");
    assert!(next_probe(&mut table, start + MIN_INTERVAL).is_some());
}

#[test]
fn two_lost_probes_change_the_state() {
    let mut table = ProbeTable::default();
    let start = Instant::now();
    table.set_peers(&peers(&["a"]), start);
    assert!(next_probe(&mut table, start).is_some());
    assert!(next_probe(&mut table, start + REPLY_TIMEOUT + STEP).is_none());
    assert_eq!((table.lost, table.state_changes), (1, 0));
    assert!(next_probe(&mut table, start + MIN_INTERVAL).is_some());
    next_probe(&mut table, start + MIN_INTERVAL + REPLY_TIMEOUT + STEP);
    assert_eq!((table.lost, table.state_changes), (2, 1));
    let peer = table.get("a").expect("the peer");
    assert!(!peer.is_reachable() && !peer.is_new());
    assert_eq!(peer.loss_percent(), 100);
}

#[test]
fn replies_without_a_pending_probe_are_ignored() {
    let mut table = ProbeTable::default();
    let start = Instant::now();
    table.set_peers(&peers(&["a"]), start);
    let (_, datagram) = next_probe(&mut table, start).expect("a probe");
    let id = id_of(&datagram);
    table.record_reply(id ^ 1, start + STEP);
    assert_eq!(table.get("a").and_then(|peer| peer.rtt), None);
    table.record_reply(id, start + STEP);
    table.record_reply(id, start + STEP * 2);
    let peer = table.get("a").expect("the peer");
    assert_eq!((peer.rtt, peer.loss_percent()), (Some(STEP), 0));
    assert!(peer.is_reachable());
}

#[test]
fn ids_cannot_be_predicted() {
    assert_ne!(random_id(1), random_id(1));
}

#[test]
fn new_peers_are_probed_first_and_removed_ones_no_longer() {
    let mut table = ProbeTable::default();
    let start = Instant::now();
    table.set_peers(&peers(&["a"]), start);
    next_probe(&mut table, start);
    table.set_peers(&peers(&["b"]), start);
    assert!(table.get("a").is_none());
    let next = next_probe(&mut table, start + STEP).map(|(address, _)| address);
    assert_eq!(next, table.get("b").map(|peer| peer.target.address));
    assert_eq!((table.peers.len(), table.pending.len()), (1, 1));
}

#[test]
fn readers_are_notified_when_a_peer_is_not_probed_any_more() {
    let mut without_path = peers(&["n0"]);
    paths_of(&mut without_path, "n0").paths = Default::default();
    for next in [peers(&[]), without_path] {
        let Cluster { mut table, now } = Cluster::settled(1, true);
        let before = table.state_changes;
        table.set_peers(&next, now);
        assert!(table.reachable().is_empty());
        assert!(table.state_changes > before);
    }
}

#[test]
fn results_are_kept_unless_the_target_of_the_probes_changes() {
    let (mut table, mut peers) = (ProbeTable::default(), peers(&["a", "b", "c"]));
    let start = Instant::now();
    table.set_peers(&peers, start);
    while let Some((_, datagram)) = next_probe(&mut table, start) {
        table.record_reply(id_of(&datagram), start + STEP);
    }
    paths_of(&mut peers, "a").endpoint = Some([192, 0, 2, 9].into());
    paths_of(&mut peers, "b").mtu = Some(1280);
    table.set_peers(&peers, start + STEP);
    assert_eq!(Vec::from_iter(table.reachable()), ["a", "c"]);
    assert_eq!(table.schedule.due(start).as_deref(), Some("b"));
}

/// Sends a probe every two seconds. The peer replies to those with underlay addresses if `runs`,
/// and to others if `is_open` too.
fn probe_direct_path(
    table: &mut ProbeTable,
    steps: std::ops::Range<u32>,
    runs: bool,
    is_open: bool,
) {
    let start = Instant::now();
    let underlay = IpAddr::from([192, 0, 2, 9]);
    for step in steps {
        let now = start + 2 * step * Duration::from_secs(1);
        let (address, datagram) = next_probe(table, now).expect("a probe");
        if runs && (is_open || address == underlay) {
            table.record_reply(id_of(&datagram), now + STEP);
            table.record_request(address, &datagram, now + STEP);
        }
    }
}

#[test]
fn direct_path_is_filtered_only_if_the_peer_runs() {
    let mut peers = peers(&["a"]);
    let paths = paths_of(&mut peers, "a");
    paths.endpoint = Some([192, 0, 2, 9].into());
    paths.paths[0].1 = Path::Direct;
    for was_open in [false, true] {
        let mut table = ProbeTable::default();
        table.set_peers(&peers, Instant::now());
        probe_direct_path(&mut table, 0..3, was_open, true);
        // The daemon of the peer restarts.
        probe_direct_path(&mut table, 3..9, false, true);
        probe_direct_path(&mut table, 9..12, true, true);
        assert_eq!(table.filtered().len(), 0);
        probe_direct_path(&mut table, 12..24, true, false);
        assert_eq!(table.filtered().len(), 1);
    }
}

#[test]
fn filtered_path_is_removed_with_the_endpoint() {
    let mut filtered = peers(&["a"]);
    let paths = paths_of(&mut filtered, "a");
    paths.endpoint = Some([192, 0, 2, 9].into());
    paths.paths[0].1 = Path::Direct;
    let (mut in_vxlan, mut moved) = (filtered.clone(), filtered.clone());
    paths_of(&mut in_vxlan, "a").paths[0].1 = Path::Vxlan;
    paths_of(&mut moved, "a").endpoint = Some([192, 0, 2, 10].into());
    for (next, expected) in [(in_vxlan, 1), (moved, 0), (peers(&[]), 0)] {
        let mut table = ProbeTable::default();
        table.set_peers(&filtered, Instant::now());
        probe_direct_path(&mut table, 0..24, true, false);
        assert_eq!(table.filtered().len(), 1);
        let before = table.state_changes;
        table.set_peers(&next, Instant::now());
        assert_eq!(table.filtered().len(), expected);
        assert_eq!(table.state_changes > before, expected == 0);
    }
}

#[test]
fn overlay_learns_that_an_unreachable_address_is_forgotten() {
    let (silent, working) = ("fd00::9".parse().unwrap(), [192, 0, 2, 9].into());
    let (mut table, mut peers, start) = (ProbeTable::default(), peers(&["a"]), Instant::now());
    table.set_peers(&peers, start);
    paths_of(&mut peers, "a").endpoint = Some(silent);
    paths_of(&mut peers, "a").other_endpoint = Some(working);
    table.set_peers(&peers, start);
    for step in 0..200 {
        for (address, datagram) in table.endpoint_tests.advance(start + STEP * step).0 {
            if address == working {
                table.endpoint_tests.record_reply(id_of(&datagram));
            }
        }
    }
    assert_eq!(*table.unreachable_endpoints(), [silent].into());

    let before = table.state_changes;
    paths_of(&mut peers, "a").endpoint = Some(working);
    paths_of(&mut peers, "a").other_endpoint = None;
    table.set_peers(&peers, start);
    assert!(table.unreachable_endpoints().is_empty() && table.state_changes > before);
}

#[test]
fn a_slow_direct_path_is_not_filtered() {
    let mut peers = peers(&["a"]);
    let paths = paths_of(&mut peers, "a");
    let underlay = IpAddr::from([192, 0, 2, 9]);
    paths.endpoint = Some(underlay);
    paths.paths[0].1 = Path::Direct;
    let mut table = ProbeTable::default();
    let start = Instant::now();
    table.set_peers(&peers, start);
    for step in 0..24 {
        let now = start + 2 * step * Duration::from_secs(1);
        let (address, datagram) = next_probe(&mut table, now).expect("a probe");
        let delay = if address == underlay {
            STEP
        } else {
            REPLY_TIMEOUT + STEP
        };
        assert!(next_probe(&mut table, now + delay).is_none());
        table.record_reply(id_of(&datagram), now + delay);
        table.record_request(address, &datagram, now + delay);
        assert_eq!(table.filtered().len(), 0, "after probe {step}");
    }
}

/// A table whose peers all reply, and the time.
struct Cluster {
    table: ProbeTable,
    now: Instant,
}

impl Cluster {
    /// Half a minute after the start.
    fn settled(count: usize, has_gossip: bool) -> Self {
        let names: Vec<_> = (0..count).map(|number| format!("n{number}")).collect();
        let mut cluster = Self {
            table: ProbeTable {
                has_gossip,
                ..ProbeTable::default()
            },
            now: Instant::now(),
        };
        let peers = peers(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let own = [IpAddr::from([10, 32, 255, 0])];
        cluster.table.set_peers(&peers, cluster.now);
        cluster.table.one_way.set_peers(&peers, &own, cluster.now);
        cluster.run(30);
        cluster
    }

    /// Returns all datagrams.
    fn run(&mut self, seconds: u32) -> Datagrams {
        let mut sent = Vec::new();
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            loop {
                let mut datagrams = self.table.advance_mtu_tests(self.now);
                datagrams.extend(self.table.next_probe(self.now).into_iter().flatten());
                if datagrams.is_empty() {
                    break;
                }
                for (_, bytes) in &datagrams {
                    self.table.record_reply(id_of(bytes), self.now);
                }
                sent.extend(datagrams);
            }
        }
        sent
    }

    fn receive_from_first(&mut self, opinion: Opinion) {
        let request = opinion.datagram(Kind::ProbeRequest, 1, FIRST, 0);
        self.table.record_request(FIRST, &request, self.now);
    }
}

const FIRST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 0, 0));

fn count_large(datagrams: &Datagrams) -> usize {
    datagrams.iter().filter(|(_, it)| it.len() > 1000).count()
}

#[test]
fn large_probes_are_sent_only_after_traffic_or_a_change() {
    let mut cluster = Cluster::settled(2, true);
    assert_eq!(count_large(&cluster.run(60)), 0);
    cluster.table.last_traffic = Some(cluster.now);
    assert_eq!(count_large(&cluster.run(60)), 2);
    let mut peers = Arc::clone(&cluster.table.paths);
    paths_of(&mut peers, "n0").relay = Some(gossip::NodeId(1));
    cluster.table.set_peers(&peers, cluster.now);
    assert_eq!(count_large(&cluster.run(4)), 1);
}

#[test]
fn probes_are_rarer_only_if_gossip_spreads_failures() {
    assert_eq!(Cluster::settled(19, false).run(80).len(), 19 * 40);
    let count = Cluster::settled(19, true).run(80).len();
    assert!((19 * 5..19 * 17).contains(&count), "{count}");
}

#[test]
fn peer_with_doubts_is_probed_every_two_seconds() {
    let mut cluster = Cluster::settled(19, true);
    cluster.receive_from_first(Opinion::Doubtful);
    assert!(!cluster.table.confirmed().contains("n0"));
    let mut one_way = cluster.run(20);
    one_way.retain(|(to, it)| *to == FIRST && Kind::of(it) == Some(Kind::OneWayProbe));
    assert_eq!((one_way.len(), count_large(&one_way)), (10, 0));
}

#[test]
fn probe_of_a_command_does_not_replace_the_opinion_of_its_daemon() {
    let mut cluster = Cluster::settled(19, true);
    cluster.receive_from_first(Opinion::Doubtful);
    cluster.receive_from_first(Opinion::Missing);
    assert!(!cluster.table.confirmed().contains("n0"));
}

#[test]
fn overdue_reply_raises_doubts_before_it_is_lost() {
    let Cluster { mut table, now } = Cluster::settled(1, true);
    let now = now + MIN_INTERVAL;
    let (_, datagram) = next_probe(&mut table, now).expect("a probe");
    let overdue = table.next_test().expect("a deadline");
    assert!(overdue < now + REPLY_TIMEOUT);
    table.mark_overdue(overdue);
    assert_eq!((table.confirmed().len(), table.reachable().len()), (0, 1));
    assert_eq!(table.next_test(), None);
    table.record_reply(id_of(&datagram), overdue);
    assert_eq!((table.confirmed().len(), table.lost), (1, 0));
}

/// Two dual-stack nodes that exchange their probes.
struct Pair {
    tables: [ProbeTable; 2],
    now: Instant,
}

impl Pair {
    fn addresses(node: usize) -> [IpAddr; 2] {
        [format!("10.32.{node}.0"), format!("fd32:0:0:{node}::")]
            .map(|address| address.parse().expect("an address"))
    }

    fn new() -> Self {
        let now = Instant::now();
        let tables = [0, 1].map(|node| {
            let mut peers = peers(&["peer"]);
            let paths =
                Self::addresses(1 - node).map(|address| (IpNetwork::from(address), Path::Vxlan));
            paths_of(&mut peers, "peer").paths = paths.into();
            let mut table = ProbeTable::default();
            table.set_peers(&peers, now);
            table.one_way.set_peers(&peers, &Self::addresses(node), now);
            table
        });
        Self { tables, now }
    }

    /// Runs for some seconds, in which `arrives` decides by the sender and the destination of each
    /// datagram. Returns whether a node has reported a loss at any time.
    fn run(&mut self, seconds: u32, arrives: impl Fn(usize, IpAddr) -> bool) -> bool {
        let mut has_reported = false;
        for sender in (0..seconds).flat_map(|_| [0, 1]) {
            self.now += Duration::from_millis(500);
            let now = self.now;
            for (to, bytes) in self.tables[sender].next_probe(now).into_iter().flatten() {
                if !arrives(sender, to) {
                    continue;
                }
                let from = Self::addresses(sender)[usize::from(to.is_ipv6())];
                if Kind::of(&bytes) == Some(Kind::ProbeRequest) {
                    self.tables[1 - sender].record_request(from, &bytes, now);
                    self.tables[sender].record_reply(id_of(&bytes), now);
                }
                self.tables[1 - sender].one_way.record(from, &bytes, now);
                has_reported |= self.losses() != [None; 2];
            }
        }
        has_reported
    }

    fn losses(&self) -> [Option<Ipv6Loss>; 2] {
        self.tables
            .each_ref()
            .map(|table| table.ipv6_loss("peer", self.now))
    }
}

#[test]
fn both_nodes_learn_the_direction_of_lost_ipv6() {
    let mut pair = Pair::new();
    assert!(!pair.run(60, |_, _| true));
    pair.run(25, |sender, to| sender == 1 || to.is_ipv4());
    let expected = [Some(Ipv6Loss::Outbound), Some(Ipv6Loss::Inbound)];
    assert_eq!(pair.losses(), expected);
    pair.run(25, |_, to| to.is_ipv4());
    assert_eq!(pair.losses(), [Some(Ipv6Loss::Both); 2]);
    pair.run(10, |_, _| true);
    assert_eq!(pair.losses(), [None; 2]);
}

#[test]
fn ipv6_has_worked_only_if_it_arrived_in_both_directions() {
    let has_had_ipv6 = |pair: &Pair| {
        let tables = pair.tables.each_ref();
        tables.map(|table| table.get("peer").expect("a peer").has_had_ipv6)
    };
    let mut pair = Pair::new();
    assert!(pair.run(30, |sender, to| sender == 1 || to.is_ipv4()));
    assert_eq!(has_had_ipv6(&pair), [false; 2]);
    pair.run(15, |_, _| true);
    assert!(pair.run(30, |_, to| to.is_ipv4()));
    assert_eq!(has_had_ipv6(&pair), [true; 2]);
}

#[test]
fn ipv6_that_returns_late_after_an_outage_is_not_lost() {
    for outage in 1..40 {
        let mut pair = Pair::new();
        pair.run(20 + outage % 6, |_, _| true);
        assert!(!pair.run(outage, |_, _| false), "{outage} s");
        assert!(!pair.run(3, |_, to| to.is_ipv4()), "{outage} s");
        assert!(!pair.run(30, |_, _| true), "{outage} s");
    }
}

#[test]
fn node_without_ipv6_raises_no_alarm() {
    let mut pair = Pair::new();
    pair.tables[1].lacks_ipv6 = true;
    assert!(!pair.run(60, |_, to| to.is_ipv4()));
}

#[test]
fn inherited_fallback_lasts_until_ipv4_replies_even_without_a_path() {
    let [ipv4, ipv6]: [IpAddr; 2] = ["192.168.2.12", "2001:db8::12"].map(|ip| ip.parse().unwrap());
    let mut table = ProbeTable {
        inherited_fallbacks: [ipv6].into(),
        ..ProbeTable::default()
    };
    let paths = PeerPaths {
        endpoint: Some(ipv6),
        other_endpoint: Some(ipv4),
        ..PeerPaths::default()
    };
    let mut now = Instant::now();
    table.set_peers(&Arc::new([("a".into(), paths.into())].into()), now);
    assert_eq!(*table.unreachable_endpoints(), [ipv4].into());
    for (replying, expected) in [(ipv6, vec![ipv6]), (ipv4, vec![])] {
        table.test_pathless_peer(now);
        while let Some(due) = table.next_test() {
            now = due;
            for (address, datagram) in table.advance_endpoint_tests(now) {
                if address == replying {
                    table.record_reply(id_of(&datagram), now);
                }
            }
        }
        assert_eq!(Vec::from_iter(table.fallbacks()), expected);
    }
}
