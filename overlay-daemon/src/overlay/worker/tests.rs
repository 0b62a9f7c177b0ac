//! The loop and the table's writer, with a fake table and a simulated clock.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use node_api::Node;
use node_api::config::Config;
use node_api::names::vtep_mac;
use node_api::trust::Trust;
use node_api::view::View;
use node_host::tables::TABLE;

use super::schedule::{MAX_RESYNC_GAP, RESYNC_INTERVAL, RETRY_DELAY, ResyncReason};
use super::*;
use crate::nft::fake::{FakeTable, Write};
use crate::overlay::exits::Exits;
use crate::overlay::firewall::writer::TableWriter;
use crate::overlay::plan::plan;
use crate::overlay::stale::StaleObjects;
use crate::overlay::underlay::Underlay;

const MILLISECOND: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
enum Stimulus {
    /// An input with this number of peers.
    Peers(u8),
    /// The same while other nodes may be unknown.
    SomePeers(u8),
    TableDeleted,
    ForwardChanged,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Input,
    Resync(ResyncReason),
    Preempted,
    Forward,
}

struct FakeHost {
    start: Instant,
    elapsed: Duration,
    /// By time.
    script: VecDeque<(Duration, Stimulus)>,
    table: FakeTable,
    writer: TableWriter<FakeTable>,
    is_cached: bool,
    resync_duration: Duration,
    /// The outcome of a pass without errors.
    success: PassOutcome,
    /// With the times of their start.
    passes: Vec<(Duration, Pass)>,
}

impl Host for FakeHost {
    fn now(&self) -> Instant {
        self.start + self.elapsed
    }

    fn wait(&mut self, deadline: Instant) -> Wakeup {
        let next = self.script.front().map_or(Duration::MAX, |(time, _)| *time);
        self.elapsed = self.elapsed.max(next.min(deadline - self.start));
        let mut wakeup = Wakeup::default();
        while let Some(&(_, stimulus)) = self
            .script
            .front()
            .filter(|(time, _)| *time <= self.elapsed)
        {
            self.script.pop_front();
            match stimulus {
                Stimulus::Peers(count) => wakeup.input = Some(input(count)),
                Stimulus::SomePeers(count) => {
                    wakeup.input.insert(input(count)).is_complete = false;
                }
                Stimulus::TableDeleted => {
                    self.table.drift();
                    wakeup.has_drift = true;
                }
                Stimulus::ForwardChanged => wakeup.has_host_changed = true,
            }
        }
        wakeup
    }

    fn apply_input(&mut self, input: &ReconcilerInput) -> PassOutcome {
        if !self.is_cached {
            return PassOutcome::Incomplete;
        }
        self.passes.push((self.elapsed, Pass::Input));
        self.write(input)
    }

    fn resync(&mut self, input: &ReconcilerInput, resync: Resync) -> PassOutcome {
        let start = self.elapsed;
        self.elapsed += self.resync_duration;
        let mut arrived = self
            .script
            .iter()
            .take_while(|(time, _)| *time <= self.elapsed);
        let has_input = arrived.any(|(_, stimulus)| matches!(stimulus, Stimulus::Peers(_)));
        if resync.is_preemptible && self.is_cached && has_input {
            self.passes.push((start, Pass::Preempted));
            return PassOutcome::Preempted;
        }
        self.passes.push((start, Pass::Resync(resync.reason)));
        self.write(input)
    }

    fn adapt_to_host(&mut self) {
        self.passes.push((self.elapsed, Pass::Forward));
    }
}

impl FakeHost {
    /// The times of the script are in milliseconds.
    fn new(table: &FakeTable, script: impl IntoIterator<Item = (u32, Stimulus)>) -> Self {
        let mut script: Vec<_> = script
            .into_iter()
            .map(|(time, stimulus)| (ms(time), stimulus))
            .collect();
        script.sort_by_key(|(time, _)| *time);
        Self {
            start: Instant::now(),
            elapsed: Duration::ZERO,
            script: script.into(),
            table: table.clone(),
            writer: TableWriter::new(table.clone()),
            is_cached: false,
            resync_duration: Duration::ZERO,
            success: PassOutcome::InSync,
            passes: Vec::new(),
        }
    }

    /// Runs the loop, and returns the passes that began before `end`.
    fn run(self, end: Duration) -> Vec<(Duration, Pass)> {
        let mut worker = OverlayWorker::new(self);
        while worker
            .host
            .script
            .front()
            .map_or(Duration::MAX, |(time, _)| *time)
            .min(worker.schedule.deadline() - worker.host.start)
            < end
        {
            worker.step();
        }
        worker.host.passes
    }

    fn write(&mut self, input: &ReconcilerInput) -> PassOutcome {
        let view = input.view.as_ref().unwrap();
        let desired = plan(view, &input.own, &underlay(), &Config::default());
        let stale = if input.is_complete {
            StaleObjects::Delete
        } else {
            StaleObjects::Keep
        };
        self.is_cached = self.writer.write(&desired.firewall, stale).is_ok();
        if self.is_cached {
            self.success
        } else {
            PassOutcome::Incomplete
        }
    }
}

fn ms(count: u32) -> Duration {
    MILLISECOND * count
}

fn endpoint(number: u8) -> IpAddr {
    [192, 0, 2, number].into()
}

fn node(number: u8) -> Node {
    let name = format!("n{number}");
    Node {
        endpoints: vec![endpoint(number)],
        pod_cidrs: vec![format!("10.32.{number}.0/24").parse().unwrap()],
        vtep_mac: vtep_mac(&name),
        tunnel_keys: None,
        is_trusting: false,
        name,
    }
}

fn input(peers: u8) -> ReconcilerInput {
    ReconcilerInput {
        absent_nodes: Default::default(),
        answered: Default::default(),
        revision: 0,
        own: node(200),
        known_addresses: node_api::KnownAddresses::default(),
        view: Some(Arc::new(View::new((1..=peers).map(node), &[]))),
        transit: None,
        detours: Arc::default(),
        is_complete: true,
        findings: Arc::default(),
        tunnel_key: None,
    }
}

fn underlay() -> Underlay {
    Underlay {
        index: 2,
        name: "eth0".into(),
        mtu: 1500,
        endpoints: vec![endpoint(200)],
        routes: Vec::new(),
        vxlan_port: Config::default().vxlan_port,
        uses_vxlan: true,
        vpn: None,
        vpn_routes: Vec::new(),
        plain_links: Default::default(),
        previous_routes: Default::default(),
        exits: Exits::default(),
        is_ipv6_enabled: [true; 2],
        findings: Arc::default(),
        trust: Trust::everywhere(),
        tunnels: None,
        handovers: Default::default(),
    }
}

/// A table that a daemon with this number of peers has left behind.
fn table_with(peers: u8) -> FakeTable {
    let table = FakeTable::new(TABLE);
    FakeHost::new(&table, [(0, Stimulus::Peers(peers))]).run(ms(1));
    assert_eq!(table.writes(), [Write::Replace]);
    table.tamper(|_| {});
    table
}

const FIRST: (Duration, Pass) = (Duration::ZERO, Pass::Resync(ResyncReason::Input));

#[test]
fn idle_daemon_only_resyncs_at_intervals_and_writes_once() {
    let table = FakeTable::new(TABLE);
    let passes = FakeHost::new(&table, [(0, Stimulus::Peers(2))]).run(RESYNC_INTERVAL * 3);
    let periodic = |count| {
        (
            RESYNC_INTERVAL * count,
            Pass::Resync(ResyncReason::Interval),
        )
    };
    assert_eq!(passes, [FIRST, periodic(1), periodic(2)]);
    assert_eq!(table.writes(), [Write::Replace]);
}

#[test]
fn nothing_is_written_before_the_first_input() {
    let table = FakeTable::new(TABLE);
    let passes = FakeHost::new(&table, [(5, Stimulus::TableDeleted)]).run(RESYNC_INTERVAL * 2);
    assert_eq!((passes, table.writes()), (vec![], vec![]));
}

#[test]
fn burst_of_inputs_is_patched_in_two_passes() {
    let table = FakeTable::new(TABLE);
    let burst = (0..20).map(|number| (1000 + u32::from(number), Stimulus::Peers(30 - number)));
    let passes = FakeHost::new(&table, burst.chain([(0, Stimulus::Peers(1))])).run(ms(5000));
    let second = ms(1000) + MIN_PASS_GAP;
    assert_eq!(
        passes,
        [FIRST, (ms(1000), Pass::Input), (second, Pass::Input)]
    );
    assert_eq!(table.writes(), [Write::Replace, Write::Patch, Write::Patch]);
    assert_eq!(table.content(), table_with(11).content());
}

#[test]
fn drift_is_repaired_at_once() {
    let table = FakeTable::new(TABLE);
    let script = [(0, Stimulus::Peers(2)), (1000, Stimulus::TableDeleted)];
    let passes = FakeHost::new(&table, script).run(ms(5000));
    assert_eq!(
        passes,
        [FIRST, (ms(1000), Pass::Resync(ResyncReason::KernelEvent))]
    );
    assert_eq!(table.content(), table_with(2).content());
}

#[test]
fn flood_of_drift_is_repaired_at_a_bounded_rate() {
    for (duration, gap) in [(0, MIN_PASS_GAP), (100, ms(100)), (500, MAX_RESYNC_GAP)] {
        let table = FakeTable::new(TABLE);
        let flood = (1..1500).map(|time| (time, Stimulus::TableDeleted));
        let mut host = FakeHost::new(&table, flood.chain([(0, Stimulus::Peers(1))]));
        host.resync_duration = ms(duration);
        let passes = host.run(ms(5000));
        assert!(passes.len() > 2, "{passes:?}");
        for pair in passes.windows(2) {
            assert_eq!(pair[1].0 - pair[0].0, ms(duration) + gap, "{passes:?}");
        }
        assert_eq!(table.content(), table_with(1).content());
    }
}

#[test]
fn flood_of_input_preempts_a_resync_once() {
    let flood = (100..200).map(|time| (time * 10, Stimulus::Peers(1)));
    let script = flood.chain([(0, Stimulus::Peers(1)), (1205, Stimulus::TableDeleted)]);
    let mut host = FakeHost::new(&FakeTable::new(TABLE), script);
    host.resync_duration = ms(30);
    let passes = host.run(ms(1500)).into_iter().map(|(_, pass)| pass);
    let resyncs: Vec<_> = passes.filter(|pass| *pass != Pass::Input).collect();
    assert_eq!(
        resyncs,
        [
            FIRST.1,
            Pass::Preempted,
            Pass::Resync(ResyncReason::KernelEvent)
        ]
    );
}

#[test]
fn failed_write_is_retried() {
    let table = FakeTable::new(TABLE);
    table.fail_writes(2);
    let passes = FakeHost::new(&table, [(0, Stimulus::Peers(2))]).run(ms(5000));
    let retry = |count| (RETRY_DELAY * count, Pass::Resync(ResyncReason::Retry));
    assert_eq!(passes, [FIRST, retry(1), retry(2)]);
    assert_eq!(table.content(), table_with(2).content());
}

#[test]
fn rules_whose_modules_are_missing_are_left_out_in_the_same_pass() {
    let mut contents = vec![table_with(2).content()];
    for rejections in [1, 2] {
        let table = FakeTable::new(TABLE);
        table.fail_writes_with(rejections, nix::errno::Errno::ENOENT);
        let passes = FakeHost::new(&table, [(0, Stimulus::Peers(2))]).run(ms(5000));
        assert_eq!(passes, [FIRST]);
        assert!(!contents.contains(&table.content()));
        contents.push(table.content());
    }
}

#[test]
fn rejected_patch_is_followed_by_a_replacement_in_the_same_pass() {
    let table = table_with(2);
    table.fail_writes(1);
    let script = [(0, Stimulus::Peers(2)), (1000, Stimulus::Peers(3))];
    let passes = FakeHost::new(&table, script).run(ms(5000));
    assert_eq!(passes, [FIRST, (ms(1000), Pass::Input)]);
    assert_eq!(table.writes(), [Write::Replace]);
    assert_eq!(table.content(), table_with(3).content());
}

#[test]
fn missing_handshakes_are_checked_after_their_delay() {
    let mut host = FakeHost::new(&FakeTable::new(TABLE), [(0, Stimulus::Peers(1))]);
    host.success = PassOutcome::AwaitsTunnels(ms(400));
    let check = |time| (ms(time), Pass::Resync(ResyncReason::Tunnels));
    assert_eq!(host.run(ms(1000)), [FIRST, check(400), check(800)]);
}

#[test]
fn change_of_the_forward_chain_causes_no_resync() {
    let script = [(0, Stimulus::Peers(1)), (1000, Stimulus::ForwardChanged)];
    let passes = FakeHost::new(&FakeTable::new(TABLE), script).run(ms(5000));
    assert_eq!(passes, [FIRST, (ms(1000), Pass::Forward)]);
}

#[test]
fn restart_writes_only_differences() {
    let restart = |table: &FakeTable, peers| {
        FakeHost::new(table, [(0, Stimulus::Peers(peers))]).run(ms(1));
        assert_eq!(table.content(), table_with(peers).content());
        table.writes()
    };
    assert_eq!(restart(&table_with(2), 2), []);
    assert_eq!(restart(&table_with(2), 1), [Write::Patch]);
    let changed = table_with(2);
    changed.tamper(|transaction| transaction.flush_chain("output"));
    assert_eq!(restart(&changed, 2), [Write::Replace]);
}

#[test]
fn peers_are_kept_until_all_nodes_are_known() {
    let script = [
        (0, Stimulus::SomePeers(1)),
        (1000, Stimulus::TableDeleted),
        (2000, Stimulus::Peers(1)),
    ];
    for (end, peers) in [(500, 3), (1500, 3), (2500, 1)] {
        let table = table_with(3);
        FakeHost::new(&table, script).run(ms(end));
        assert_eq!(table.content(), table_with(peers).content(), "at {end} ms");
    }
}
