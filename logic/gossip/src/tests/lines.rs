//! Nodes with other address families, clocks and settings than their peers.

use super::*;

const YEAR: Duration = Duration::from_secs(365 * 86_400);
/// Longer than failure detection needs, and than the interval at which records are stored.
const SETTLE_SECONDS: u64 = 15;

/// Nodes with their own clocks, on a network that delivers a datagram if its sender has the family
/// of the destination.
#[derive(Default)]
struct Hosts {
    hosts: Vec<Host>,
    now: Duration,
}

struct Host {
    settings: Settings,
    gossip: Gossip,
    disk: Option<PersistentState>,
    /// The wall clock at the start of the test.
    clock: Duration,
}

fn ipv4(node: u8) -> IpAddr {
    address(node).ip()
}

fn ipv6(node: u8) -> IpAddr {
    [0x2001, 0xdb8, node.into(), 0, 0, 0, 0, 1].into()
}

fn host(node: u8, endpoints: &[IpAddr], elector: IpAddr) -> Settings {
    Settings {
        endpoints: endpoints.to_vec(),
        electors: vec![(elector, PORT).into()],
        written_electors: vec![elector.to_string()],
        ..settings(node, &["k"])
    }
}

impl Hosts {
    fn of(all: impl IntoIterator<Item = Settings>) -> Self {
        let mut hosts = Self::default();
        for settings in all {
            hosts.boot(hosts.hosts.len(), settings, 56 * YEAR);
        }
        hosts.run(SETTLE_SECONDS);
        hosts
    }

    fn time(&self, clock: Duration) -> Time {
        Time {
            monotonic: self.now,
            wall: clock + self.now,
        }
    }

    fn boot(&mut self, index: usize, settings: Settings, clock: Duration) {
        let disk = self.hosts.get(index).and_then(|host| host.disk.clone());
        let (gossip, outputs) = Gossip::new(settings.clone(), disk.clone(), self.time(clock));
        let host = Host {
            settings,
            gossip,
            disk,
            clock,
        };
        match self.hosts.get_mut(index) {
            Some(former) => *former = host,
            None => self.hosts.push(host),
        }
        self.carry_out(index, outputs);
    }

    fn reboot(&mut self, index: usize, clock: Duration) {
        self.boot(index, self.hosts[index].settings.clone(), clock);
        self.run(SETTLE_SECONDS);
    }

    fn handle(&mut self, index: usize, input: Input) {
        let now = self.time(self.hosts[index].clock);
        let outputs = self.hosts[index].gossip.handle(input, now);
        self.carry_out(index, outputs);
    }

    fn carry_out(&mut self, index: usize, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Store(stored) => self.hosts[index].disk = Some(*stored),
                Output::Send { to, bytes, .. } => self.deliver(index, to, bytes),
                Output::Changed => {}
            }
        }
    }

    fn deliver(&mut self, sender: usize, to: SocketAddr, bytes: Vec<u8>) {
        let mut own = self.hosts[sender].settings.endpoints.iter();
        let source = own.find(|ip| ip.is_ipv4() == to.is_ipv4()).copied();
        let mut hosts = self.hosts.iter();
        let receiver = hosts.position(|host| host.settings.endpoints.contains(&to.ip()));
        if let Some((source, receiver)) = source.zip(receiver) {
            let from = (source, PORT).into();
            self.handle(receiver, Input::Datagram { from, bytes });
        }
    }

    fn run(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        loop {
            let ticks = self.hosts.iter().map(|host| host.gossip.next_tick());
            let (due, index) = ticks.zip(0..).min().unwrap();
            if due > end {
                break;
            }
            self.now = self.now.max(due);
            self.handle(index, Input::Tick);
        }
        self.now = end;
    }

    #[track_caller]
    fn assert_complete(&self) {
        for host in &self.hosts {
            let name = &host.settings.name;
            let nodes = host.gossip.nodes();
            let alive = nodes.filter(|member| member.state == Liveness::Alive);
            assert_eq!(alive.count(), self.hosts.len(), "{name}");
            assert!(
                host.gossip.may_assign_addresses(self.time(host.clock)),
                "{name}"
            );
            assert_eq!(host.gossip.counters().rejected(), 0, "{name}");
        }
    }
}

#[test]
fn node_with_both_families_forms_a_cluster_with_one_that_has_only_ipv6() {
    let both = [ipv4(0), ipv6(0)];
    for elector in [ipv6(0), ipv6(1)] {
        let mut hosts = Hosts::of([host(0, &both, elector), host(1, &[ipv6(1)], elector)]);
        hosts.assert_complete();
        hosts.reboot(1, 56 * YEAR);
        hosts.assert_complete();
    }
}

#[test]
fn sites_with_the_same_private_address_use_ipv6() {
    let home = |node| Settings {
        reach: Reach::Hidden,
        discovers_address: true,
        ..host(node, &[ipv4(0), ipv6(node)], ipv6(0))
    };
    let first = host(0, &[ipv4(0), ipv6(0)], ipv4(0));
    Hosts::of([first, home(1), home(2)]).assert_complete();
}

#[test]
fn node_rejoins_with_a_wrong_clock_and_survives_its_correction() {
    let right = 56 * YEAR;
    let wrong = [
        Duration::ZERO,
        right - Duration::from_secs(3600),
        right - YEAR,
        right + YEAR,
    ];
    for clock in wrong {
        // The first node is the elector.
        for index in [0, 1] {
            let mut hosts = Hosts::of((0..3).map(|node| host(node, &[ipv4(node)], ipv4(0))));
            let claim = hosts.hosts[index].gossip.claim();
            hosts.reboot(index, clock);
            hosts.reboot(2, right);
            hosts.assert_complete();
            hosts.hosts[index].clock = right;
            hosts.run(SETTLE_SECONDS);
            hosts.assert_complete();
            hosts.reboot(index, right);
            hosts.assert_complete();
            assert_eq!(hosts.hosts[index].gossip.claim(), claim);
        }
    }
}

#[test]
fn new_node_joins_with_its_clock_at_1970() {
    let mut hosts = Hosts::of([host(0, &[ipv4(0)], ipv4(0))]);
    hosts.boot(1, host(1, &[ipv4(1)], ipv4(0)), Duration::ZERO);
    hosts.run(SETTLE_SECONDS);
    hosts.assert_complete();
}

#[test]
fn cluster_mismatch_is_distinguished_from_key_mismatch() {
    let other_ranges = Settings {
        cluster: "other".into(),
        ..settings(1, &["k"])
    };
    let hosts = Hosts::of([settings(0, &["k"]), other_ranges, settings(2, &["other"])]);
    let first = &hosts.hosts[0];
    let mismatches: Vec<_> = first.gossip.mismatches(hosts.time(first.clock)).collect();
    assert_eq!(
        mismatches,
        [(ipv4(1), Mismatch::Receiver), (ipv4(2), Mismatch::Key)]
    );
}
