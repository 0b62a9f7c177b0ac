//! The loop on a fake kernel, whose clock jumps to each deadline.

use std::collections::VecDeque;

use netlink::conntrack::{DATA_UNACKNOWLEDGED, Tuple};
use node_api::status::FastPathState;
use tokio::sync::watch;

use super::*;
use crate::fast_path::correction::{MAX_RETRANSMISSIONS, RST, SYN};
use crate::fast_path::maps::{End, Forwarding, Transmission};

const TCP: u8 = 6;
const UDP: u8 = 17;
const NO_TIME: Duration = Duration::ZERO;
const FAST: Mode = Mode::Fast(both_ways(Transmission::Original));

const fn both_ways(transmission: Transmission) -> [Forwarding; 2] {
    [Forwarding {
        transmission,
        length_limit: None,
    }; 2]
}

/// From a pod to the VXLAN device.
const OUTBOUND: Ends = Ends {
    from: End {
        index: 10,
        is_pod: true,
    },
    to: End {
        index: 3,
        is_pod: false,
    },
};
const SHORTCUT_CONFIG: ShortcutConfig = ShortcutConfig {
    devices: [3, 0],
    first_port: 32_768,
    last_port: 60_999,
};

fn busy(flow: Flow, ends: Ends) -> ProgramReport {
    ProgramReport::Busy(Sample {
        flow,
        ends,
        is_bridged: false,
    })
}

struct FakeKernel {
    now: Instant,
    /// The deadline of the last wait.
    deadline: Option<Instant>,
    /// The sleeps do not advance the clock.
    slept: Duration,
    reports: VecDeque<ProgramReport>,
    /// Both maps have the flow of the original direction as their key.
    entries: HashMap<Flow, Tracked>,
    flow_table: HashMap<Flow, (Mode, [Observation; 2])>,
    lookups: usize,
    is_conntrack_broken: bool,
    changes: Vec<TcpChange>,
    mode_writes: usize,
    has_current_rules: bool,
    has_bridge_netfilter: bool,
    obstacle: Option<Obstacle>,
    transmission: Transmission,
    /// The links and the earlier verdict of each examination.
    examinations: Vec<([Ends; 2], Option<OffloadVerdict>)>,
    /// The result of the next examination of the shortcut.
    shortcut: Option<Result<ShortcutConfig, Obstacle>>,
    shortcut_configs: Vec<ShortcutConfig>,
}

impl FakeKernel {
    fn find(&mut self, flow: Flow) -> Option<&mut Tracked> {
        if self.entries.contains_key(&flow) {
            return self.entries.get_mut(&flow);
        }
        let mut entries = self.entries.values_mut();
        entries.find(|entry| Flow::of(&entry.connection)[1] == flow)
    }
}

impl Conntrack for FakeKernel {
    fn entry(&mut self, protocol: u8, packets: &Tuple) -> netlink::Result<Option<Tracked>> {
        self.lookups += 1;
        if self.is_conntrack_broken {
            return Err(netlink::Error::DumpInterrupted("connections"));
        }
        Ok(self.find(Flow::new(protocol, packets)).cloned())
    }

    fn change_tcp(&mut self, packets: &Tuple, change: &TcpChange) -> netlink::Result<()> {
        self.changes.push(*change);
        let entry = self.find(Flow::new(TCP, packets)).unwrap();
        entry.tcp_flags = (entry.tcp_flags | change.set_flags) & !change.cleared_flags;
        entry.tcp_state = change.state.or(entry.tcp_state);
        Ok(())
    }

    fn tcp_timeout(&self, name: &str) -> Option<u32> {
        Some(if name == "max_retrans" { 300 } else { 1000 })
    }
}

impl ConnectionKernel for FakeKernel {
    fn now(&self) -> Instant {
        self.now
    }

    fn wait_for_report(&mut self, deadline: Option<Instant>) {
        self.deadline = deadline;
        if self.reports.is_empty() {
            self.now = self.now.max(deadline.unwrap_or(self.now));
        }
    }

    fn sleep(&mut self, duration: Duration) {
        self.slept += duration;
    }

    fn take_report(&mut self) -> Option<ProgramReport> {
        self.reports.pop_front()
    }

    fn liberal_entries(&mut self) -> netlink::Result<Vec<Tracked>> {
        let entries = self.entries.values();
        let liberal = entries.filter(|entry| entry.tcp_flags & BE_LIBERAL != 0);
        Ok(liberal.cloned().collect())
    }

    fn add_flows(&mut self, flows: &[Flow; 2]) -> Result<(), MapError> {
        self.flow_table
            .insert(flows[0], (Mode::Slow, Default::default()));
        Ok(())
    }

    fn observations(&self, flows: &[Flow; 2]) -> Result<[Observation; 2], MapError> {
        Ok(self
            .flow_table
            .get(&flows[0])
            .ok_or(MapError::KeyNotFound)?
            .1)
    }

    fn set_mode(&mut self, flows: &[Flow; 2], mode: Mode) -> Result<(), MapError> {
        self.mode_writes += 1;
        let entries = self
            .flow_table
            .get_mut(&flows[0])
            .ok_or(MapError::KeyNotFound)?;
        entries.0 = mode;
        for observation in &mut entries.1 {
            observation.has_stray_reset = false;
        }
        Ok(())
    }

    fn remove_flows(&mut self, flows: &[Flow; 2]) {
        self.flow_table.remove(&flows[0]);
    }

    fn refresh_rules(&mut self) -> bool {
        self.has_current_rules
    }

    fn examine_connection(
        &mut self,
        _: &Connection,
        _: Option<&Tracked>,
        ends: [Ends; 2],
        earlier: Option<OffloadVerdict>,
    ) -> Result<OffloadVerdict, Obstacle> {
        self.examinations.push((ends, earlier));
        match self.obstacle.clone() {
            Some(obstacle) => Err(obstacle),
            None => Ok(OffloadVerdict {
                revision: 1,
                ends,
                forwarding: both_ways(self.transmission),
            }),
        }
    }

    fn is_untracked(&self, _: &Connection) -> bool {
        !self.has_bridge_netfilter
    }

    fn examine_shortcut(&mut self) -> Option<Result<ShortcutConfig, Obstacle>> {
        self.shortcut.take()
    }

    fn configure_shortcut(&mut self, config: &ShortcutConfig) -> Result<(), MapError> {
        self.shortcut_configs.push(*config);
        Ok(())
    }
}

type Node = Connections<FakeKernel>;

fn node() -> Node {
    let kernel = FakeKernel {
        now: Instant::now(),
        deadline: None,
        slept: NO_TIME,
        reports: VecDeque::new(),
        entries: HashMap::new(),
        flow_table: HashMap::new(),
        lookups: 0,
        is_conntrack_broken: false,
        changes: Vec::new(),
        mode_writes: 0,
        has_current_rules: true,
        has_bridge_netfilter: true,
        obstacle: None,
        transmission: Transmission::Original,
        examinations: Vec::new(),
        shortcut: None,
        shortcut_configs: Vec::new(),
    };
    let cidrs = vec!["10.32.0.0/16".parse().unwrap()];
    Connections::new(kernel, cidrs, Publisher(watch::Sender::new(None)))
}

impl Node {
    /// Runs a round, and returns how long it has waited.
    fn step(&mut self) -> Duration {
        let start = self.kernel.now;
        self.run_round();
        self.kernel.now - start
    }

    /// Adds a conntrack entry, and returns the flow of its original direction.
    fn track(&mut self, entry: Tracked) -> Flow {
        let [key, _] = Flow::of(&entry.connection);
        self.kernel.entries.insert(key, entry);
        key
    }

    /// Runs the round that a report causes.
    fn report(&mut self, report: ProgramReport) {
        self.kernel.reports.push_back(report);
        assert_eq!(self.step(), NO_TIME);
    }

    /// Adds a conntrack entry, and reports it as busy.
    fn open(&mut self, entry: Tracked) -> Flow {
        let key = self.track(entry);
        self.report(busy(key, OUTBOUND));
        key
    }

    /// Opens a TCP connection, and lets it become dormant.
    fn open_dormant(&mut self) -> Flow {
        let key = self.open(tcp(1));
        for delay in [FIRST_CHECK, CHECK_INTERVAL, CHECK_INTERVAL] {
            assert_eq!(self.step(), delay);
        }
        assert_eq!(self.mode(key), Some(Mode::Dormant));
        self.kernel.changes.clear();
        key
    }

    fn mode(&self, key: Flow) -> Option<Mode> {
        self.kernel.flow_table.get(&key).map(|(mode, _)| *mode)
    }

    fn seen(&mut self, key: Flow) -> &mut [Observation; 2] {
        &mut self.kernel.flow_table.get_mut(&key).unwrap().1
    }

    fn tracked(&mut self, key: Flow) -> &mut Tracked {
        self.kernel.entries.get_mut(&key).unwrap()
    }

    fn status(&self) -> FastPathState {
        self.publisher.0.borrow().clone().unwrap()
    }

    fn assert_follows_nothing(&mut self) {
        assert!(self.kernel.flow_table.is_empty() && self.followed.is_empty());
        assert!(self.originals.is_empty());
        self.step();
        assert_eq!(self.kernel.deadline, None);
        assert_eq!(self.status().connections, 0);
    }
}

/// An established connection from a pod's port to a Service.
fn tcp(port: u16) -> Tracked {
    let original = Tuple {
        source: [10, 32, 1, 2].into(),
        source_port: port,
        destination: [10, 96, 0, 1].into(),
        destination_port: 80,
    };
    let reply = Tuple {
        source: [10, 32, 2, 2].into(),
        ..original.reversed()
    };
    Tracked {
        connection: Connection {
            protocol: TCP,
            original,
            reply,
        },
        has_reply: true,
        is_renumbered: false,
        has_destination_nat: true,
        is_counted: false,
        helper: None,
        tcp_state: Some(TcpState::Established),
        tcp_flags: 0,
    }
}

fn udp(port: u16) -> Tracked {
    let mut entry = tcp(port);
    entry.connection.protocol = UDP;
    entry.tcp_state = None;
    entry
}

/// A connection that an earlier daemon has offloaded.
fn liberal(port: u16) -> Tracked {
    Tracked {
        tcp_flags: BE_LIBERAL,
        ..tcp(port)
    }
}

fn replies(entry: &Tracked) -> Flow {
    Flow::of(&entry.connection)[1]
}

#[test]
fn tcp_connection_is_fast_while_it_is_busy_and_followed_while_it_exists() {
    let mut node = node();
    let key = node.open(tcp(1));
    assert_eq!(node.mode(key), Some(FAST));
    assert_eq!(node.tracked(key).tcp_flags, BE_LIBERAL);
    assert_eq!(node.status().connections, 1);
    assert_eq!(node.kernel.slept, ROUND_PAUSE);

    node.seen(key)[0].fast_packets = 30;
    assert_eq!(node.step(), FIRST_CHECK);
    node.seen(key)[0].fast_packets = 100;
    node.seen(key)[1].fast_packets = 50;
    assert_eq!(node.step(), CHECK_INTERVAL);
    assert_eq!((node.mode(key), node.status().packets), (Some(FAST), 150));
    assert_eq!(node.kernel.mode_writes, 1, "an equal mode is not written");

    assert_eq!(node.step(), CHECK_INTERVAL);
    assert_eq!(node.mode(key), Some(Mode::Slow));
    assert_eq!(node.status().connections, 0);
    assert_eq!(node.step(), CHECK_INTERVAL);
    assert_eq!(node.mode(key), Some(Mode::Dormant));
    assert_eq!(node.step(), DORMANT_INTERVAL);
    assert_eq!(node.mode(key), Some(Mode::Dormant));

    node.kernel.entries.clear();
    assert_eq!(node.step(), DORMANT_INTERVAL);
    node.assert_follows_nothing();
    assert_eq!(node.status().packets, 150);
}

#[test]
fn udp_connection_is_followed_only_while_it_is_fast() {
    let mut node = node();
    let key = node.open(udp(1));
    node.step();
    assert_eq!(node.mode(key), Some(FAST));
    assert!(node.kernel.changes.is_empty());
    node.step();
    node.assert_follows_nothing();
}

#[test]
fn only_established_connections_are_offloaded() {
    let changes: [fn(&mut Tracked); 4] = [
        |entry| entry.has_reply = false,
        |entry| entry.is_renumbered = true,
        |entry| entry.tcp_state = Some(TcpState::Opening),
        |entry| entry.tcp_state = Some(TcpState::FinWait),
    ];
    let mut node = node();
    node.report(busy(replies(&tcp(1)), OUTBOUND));
    for change in changes {
        let mut entry = tcp(1);
        change(&mut entry);
        node.open(entry);
    }
    assert!(node.kernel.changes.is_empty());
    node.assert_follows_nothing();
}

#[test]
fn report_for_either_direction_offloads_the_connection_once() {
    let directions = [OUTBOUND, OUTBOUND.reversed()];
    let flows = Flow::of(&tcp(1).connection);
    for first in [0, 1] {
        let mut node = node();
        let key = node.track(tcp(1));
        for direction in [first, 1 - first] {
            node.report(busy(flows[direction], directions[direction]));
            assert_eq!(node.mode(key), Some(FAST));
            assert_eq!(node.kernel.examinations, [(directions, None)]);
        }
    }
}

#[test]
fn dormant_connection_returns_with_its_counters_and_a_new_window() {
    let mut node = node();
    let key = node.open_dormant();
    node.seen(key)[0].fast_packets = 7;
    node.kernel.now += 10 * CHECK_INTERVAL;
    node.report(busy(key, OUTBOUND));
    assert_eq!(node.step(), FIRST_CHECK);
    assert_eq!((node.mode(key), node.status().packets), (Some(FAST), 7));
    assert_eq!(node.status().connections, 1);
}

#[test]
fn check_reexamines_the_cached_links_and_updates_the_mode() {
    let mut node = node();
    let key = node.open(tcp(1));
    let mut moved = OUTBOUND.reversed();
    moved.from.index = 4;
    node.seen(key)[1].ends = Some(moved);
    node.kernel.transmission = Transmission::Clone;
    node.step();
    let (ends, earlier) = node.kernel.examinations[1];
    assert_eq!(ends, [OUTBOUND, moved]);
    assert_eq!(earlier.unwrap().ends, [OUTBOUND, OUTBOUND.reversed()]);
    assert_eq!(
        node.mode(key),
        Some(Mode::Fast(both_ways(Transmission::Clone)))
    );
    assert_eq!(node.status().connections, 1);

    node.seen(key)[0].fast_packets = 100;
    node.kernel.obstacle = Some(Obstacle::Ipsec);
    node.step();
    assert_eq!(node.kernel.examinations[2].1.unwrap().ends, ends);
    assert_eq!(node.mode(key), Some(Mode::Slow));
    assert_eq!(node.status().obstacles, [Obstacle::Ipsec.to_string()]);
}

#[test]
fn status_shows_the_latest_obstacles_for_a_minute() {
    let mut node = node();
    let texts = |ports: &[u16]| -> Vec<String> {
        let obstacles = ports.iter().map(|port| Obstacle::Guard(*port));
        obstacles.map(|obstacle| obstacle.to_string()).collect()
    };
    let second = Duration::from_secs(1);
    for port in [1, 2, 3, 4, 5, 6, 7, 8, 9, 5] {
        node.kernel.now += second;
        node.kernel.obstacle = Some(Obstacle::Guard(port));
        node.open(tcp(1));
    }
    assert!(node.kernel.flow_table.is_empty() && node.kernel.changes.is_empty());
    assert_eq!(node.status().obstacles, texts(&[5, 9, 8, 7, 6, 4, 3, 2]));
    assert_eq!(node.step(), OBSTACLE_LIFETIME - 8 * second);
    assert_eq!(node.status().obstacles, texts(&[5, 9, 8, 7, 6, 4, 3]));
}

#[test]
fn closing_connection_leaves_the_fast_path_and_is_followed_to_its_end() {
    let mut node = node();
    let key = node.open(tcp(1));
    node.tracked(key).tcp_state = Some(TcpState::FinWait);
    node.step();
    assert_eq!(node.mode(key), Some(Mode::Slow));
    node.tracked(key).tcp_state = Some(TcpState::TimeWait);
    node.step();
    node.assert_follows_nothing();
}

#[test]
fn reported_reset_closes_the_entry_soon() {
    let mut node = node();
    let key = node.open_dormant();
    node.seen(key)[1].tcp_flags = RST;
    node.report(ProgramReport::Changed(replies(&tcp(1))));
    node.kernel.now += FIRST_CHECK / 2;
    node.report(ProgramReport::Changed(key));
    assert_eq!(node.step(), FIRST_CHECK / 2, "no report delays a check");
    assert_eq!(node.tracked(key).tcp_state, Some(TcpState::Close));
    node.report(ProgramReport::Changed(key));
    node.assert_follows_nothing();
}

#[test]
fn stray_reset_reopens_the_entry_once() {
    let mut node = node();
    let key = node.open(tcp(1));
    node.seen(key)[0].has_stray_reset = true;
    node.tracked(key).tcp_state = Some(TcpState::Close);
    node.step();
    assert_eq!(node.tracked(key).tcp_state, Some(TcpState::Established));
    assert_eq!(node.mode(key), Some(FAST));
    assert!(!node.seen(key)[0].has_stray_reset);
}

#[test]
fn timeout_of_a_stalled_connection_restarts_only_with_a_packet() {
    let mut node = node();
    let key = node.open_dormant();
    node.seen(key)[0].retransmissions = MAX_RETRANSMISSIONS;
    for (packets, corrections) in [(1, 1), (0, 1), (1, 2)] {
        node.seen(key)[0].slow_packets += packets;
        node.step();
        assert_eq!(node.kernel.changes.len(), corrections);
    }
    assert_eq!(node.kernel.changes[0].timeout, Some(300));
}

#[test]
fn new_syn_forgets_the_connection_without_correcting_its_entry() {
    let openers: [fn(&mut Node) -> Flow; 2] = [|node| node.open(tcp(1)), Node::open_dormant];
    for open in openers {
        let mut node = node();
        let key = open(&mut node);
        node.seen(key)[0].tcp_flags = SYN;
        node.tracked(key).tcp_flags = DATA_UNACKNOWLEDGED;
        node.step();
        assert_eq!(node.tracked(key).tcp_flags, DATA_UNACKNOWLEDGED);
        node.assert_follows_nothing();
    }
}

#[test]
fn entry_with_another_translation_replaces_the_followed_one() {
    let mut node = node();
    node.open_dormant();
    let mut entry = tcp(1);
    entry.connection.reply.source = [10, 32, 3, 3].into();
    let key = node.open(entry.clone());
    assert_eq!(node.followed[&key].connection, entry.connection);
    assert_eq!(node.originals, HashMap::from([(replies(&entry), key)]));
    assert_eq!((node.checks.len(), node.mode(key)), (1, Some(FAST)));
}

#[test]
fn fast_connection_is_forgotten_if_its_check_fails_or_finds_no_entry() {
    let faults: [fn(&mut FakeKernel); 3] = [
        |kernel| kernel.is_conntrack_broken = true,
        |kernel| kernel.flow_table.clear(),
        |kernel| kernel.entries.clear(),
    ];
    for fault in faults {
        let mut node = node();
        node.open(tcp(1));
        fault(&mut node.kernel);
        node.step();
        node.assert_follows_nothing();
    }
}

#[test]
fn outdated_rules_allow_no_offload_and_no_shortcut() {
    let mut node = node();
    node.kernel.has_current_rules = false;
    node.kernel.shortcut = Some(Ok(SHORTCUT_CONFIG));
    node.open(tcp(1));
    node.report(ProgramReport::NodeIsBusy);
    assert!(node.kernel.shortcut_configs.is_empty());
    node.assert_follows_nothing();
}

#[test]
fn shortcut_is_enabled_while_the_node_is_busy_or_has_a_fast_connection() {
    let mut node = node();
    node.kernel.shortcut = Some(Err(Obstacle::Multipath));
    node.step();
    assert!(node.kernel.shortcut_configs.is_empty());
    node.report(ProgramReport::NodeIsBusy);
    let obstacle = Some(Obstacle::Multipath.to_string());
    assert_eq!(node.kernel.shortcut_configs, [ShortcutConfig::default()]);
    assert_eq!(node.status().shortcut_obstacle, obstacle);

    // It is too early for another examination.
    node.report(ProgramReport::NodeIsBusy);
    assert_eq!(node.status().shortcut_obstacle, obstacle);

    node.open(tcp(1));
    node.kernel.shortcut = Some(Ok(SHORTCUT_CONFIG));
    node.step();
    assert_eq!(
        node.kernel.shortcut_configs,
        [ShortcutConfig::default(), SHORTCUT_CONFIG]
    );
    assert_eq!(node.status().shortcut_obstacle, None);
}

#[test]
fn reports_of_a_round_and_candidates_of_a_second_are_limited() {
    let mut node = node();
    let report = busy(replies(&tcp(1)), OUTBOUND);
    node.kernel.reports.resize(MAX_REPORTS + 1, report);
    node.step();
    assert_eq!(node.kernel.reports.len(), 1);
    node.kernel.now += CHECK_INTERVAL / 2;
    node.step();
    assert_eq!(node.kernel.lookups, MAX_CANDIDATES);
    node.kernel.now += CHECK_INTERVAL / 2;
    node.report(report);
    assert_eq!(node.kernel.lookups, MAX_CANDIDATES + 1);
}

#[test]
fn connections_of_pods_are_adopted_from_the_previous_daemon() {
    let mut node = node();
    let mut add = |port, client: [u8; 4], server: [u8; 4]| {
        let mut entry = liberal(port);
        entry.connection.original.source = client.into();
        entry.connection.reply.source = server.into();
        node.track(entry)
    };
    let from_pod = add(1, [10, 32, 1, 2], [192, 0, 2, 1]);
    let to_pod = add(2, [192, 0, 2, 1], [10, 32, 1, 2]);
    let of_hosts = add(3, [192, 0, 2, 1], [192, 0, 2, 2]);
    node.adopt().unwrap();
    assert_eq!(node.step(), FIRST_CHECK);
    assert_eq!(
        [from_pod, to_pod, of_hosts].map(|key| node.mode(key)),
        [Some(Mode::Dormant), Some(Mode::Dormant), None]
    );
}

#[test]
fn full_flow_table_evicts_only_dormant_connections() {
    let mut node = node();
    let count = u16::try_from(MAX_CONNECTIONS).unwrap();
    for port in 0..count {
        node.track(liberal(port));
    }
    node.adopt().unwrap();
    let key = node.open(tcp(count));
    assert_eq!(node.mode(key), None);

    assert_eq!(node.step(), FIRST_CHECK);
    node.open(tcp(count));
    assert_eq!(node.mode(key), Some(FAST));
    assert_eq!(node.kernel.flow_table.len(), MAX_CONNECTIONS);

    // A connection whose check is due within a second could be a fast one.
    node.kernel.now += DORMANT_INTERVAL - CHECK_INTERVAL;
    let key = node.open(tcp(count + 1));
    assert_eq!(node.mode(key), None);
}

fn bridged_sample(flow: Flow) -> Sample {
    Sample {
        flow,
        ends: OUTBOUND,
        is_bridged: true,
    }
}

#[test]
fn bridged_connection_without_entry_is_fast_only_without_br_netfilter() {
    let mut node = node();
    let [key, _] = Flow::of(&tcp(1).connection);
    node.report(ProgramReport::Busy(bridged_sample(key)));
    assert_eq!(node.mode(key), None);
    node.kernel.has_bridge_netfilter = false;
    node.report(busy(key, OUTBOUND));
    assert_eq!(node.mode(key), None, "a routed packet needs an entry");

    node.report(ProgramReport::Busy(bridged_sample(key)));
    assert_eq!(node.step(), FIRST_CHECK);
    assert_eq!(node.mode(key), Some(FAST));
    assert_eq!(node.kernel.changes, []);

    node.kernel.has_bridge_netfilter = true;
    node.seen(key)[0].fast_packets = 1000;
    assert_eq!(node.step(), CHECK_INTERVAL);
    assert_eq!(node.mode(key), None);
}
