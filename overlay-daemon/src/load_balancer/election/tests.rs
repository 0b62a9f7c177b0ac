//! A simulated segment, with partitions, lost datagrams, and daemons that stop.

use std::iter::repeat_with;

use proptest::prelude::*;

use super::*;

/// Ticks for which the kernel answers without a daemon.
const LIFETIME: u64 = 200;

struct Node {
    name: String,
    election: Option<Election>,
    role: Role,
    /// Nodes hear each other if they are on the same side. The router is on side 0.
    side: u8,
    kernel: BTreeSet<IpAddr>,
    expiry: u64,
    answers: ProbeResults,
    inbox: Vec<(String, Handicap, AddressClaim)>,
}

struct Segment {
    nodes: Vec<Node>,
    addresses: Vec<IpAddr>,
    now: u64,
    /// The next heartbeats that are lost.
    losses: u8,
    /// The node to which the router sends the packets for an address.
    cache: BTreeMap<IpAddr, usize>,
    senders: BTreeSet<usize>,
    probes: usize,
}

impl Segment {
    fn new(nodes: usize, addresses: u16) -> Self {
        let node = |index| Node {
            name: format!("n{index}"),
            election: None,
            role: Role::Candidate,
            side: 0,
            kernel: BTreeSet::new(),
            expiry: 0,
            answers: ProbeResults::default(),
            inbox: Vec::new(),
        };
        let mut segment = Self {
            nodes: (0..nodes).map(node).collect(),
            addresses: (0..addresses)
                .map(|last| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, last]))
                .collect(),
            now: 0,
            losses: 0,
            cache: BTreeMap::new(),
            senders: BTreeSet::new(),
            probes: 0,
        };
        (0..nodes).for_each(|index| segment.start(index, Role::Candidate));
        segment
    }

    /// Starts the daemon if it is stopped, and sets the role.
    fn start(&mut self, index: usize, role: Role) {
        let node = &mut self.nodes[index];
        node.role = role;
        let roles = self
            .addresses
            .iter()
            .map(|address| (*address, role))
            .collect();
        node.election
            .get_or_insert_with(|| Election::new(&node.name))
            .configure(&roles, &node.kernel);
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now += 1;
            // All tick at the same moment, which is the worst case for collisions.
            let actions: Vec<_> = self
                .nodes
                .iter_mut()
                .map(|node| node.tick(self.now))
                .collect();
            actions
                .iter()
                .enumerate()
                .for_each(|(index, actions)| self.deliver(index, actions));
        }
    }

    fn deliver(&mut self, index: usize, actions: &Actions) {
        let (name, side) = (self.nodes[index].name.clone(), self.nodes[index].side);
        let handicap = self.nodes[index]
            .election
            .as_ref()
            .map(|election| election.suitability.as_holder)
            .unwrap_or_default();
        let is_near = |node: &Node| node.side == side && node.name != name;
        let is_answered = |address: &&IpAddr| {
            self.nodes
                .iter()
                .any(|node| node.kernel.contains(address) && is_near(node))
        };
        self.nodes[index].answers = ProbeResults {
            addresses: actions.probes.iter().filter(is_answered).copied().collect(),
            is_witnessed: actions.needs_witness && side == 0,
        };
        self.probes += actions.probes.len();
        if side == 0 {
            self.cache.extend(
                actions
                    .announcements
                    .iter()
                    .map(|address| (*address, index)),
            );
        }
        if actions.heartbeat.is_empty() {
            return;
        }
        self.senders.insert(index);
        if self.losses > 0 {
            self.losses -= 1;
            return;
        }
        for node in self.nodes.iter_mut().filter(|node| is_near(node)) {
            node.inbox.extend(
                actions
                    .heartbeat
                    .iter()
                    .map(|claim| (name.clone(), handicap, *claim)),
            );
        }
    }

    fn answering(&self, address: IpAddr) -> Vec<usize> {
        self.nodes
            .iter()
            .positions(|node| node.kernel.contains(&address))
            .collect()
    }

    /// The holder of each address, which must be the only one, and known to the router.
    fn holders(&self) -> Vec<usize> {
        let holder = |address: &IpAddr| {
            assert_eq!(self.answering(*address), [self.cache[address]], "{address}");
            self.cache[address]
        };
        self.addresses.iter().map(holder).collect()
    }
}

impl Node {
    fn tick(&mut self, now: u64) -> Actions {
        let inbox = std::mem::take(&mut self.inbox);
        let Some(election) = &mut self.election else {
            self.kernel.retain(|_| now < self.expiry);
            return Actions::default();
        };
        inbox
            .into_iter()
            .for_each(|(sender, handicap, claim)| election.receive(&sender, handicap, claim));
        let actions = election.tick(&self.answers);
        self.kernel = election.held().collect();
        self.expiry = now + LIFETIME;
        actions
    }
}

#[test]
fn isolated_holder_is_replaced_and_does_not_preempt_on_return() {
    for cut in 0..3 {
        let mut segment = Segment::new(3, 200);
        segment.run(50);
        assert!(segment.holders().contains(&cut));
        segment.nodes[cut].side = 1;
        segment.run(16);
        assert!(segment.cache.values().all(|holder| *holder != cut));
        segment.run(100);
        let successors: Vec<_> = segment.cache.values().copied().collect();
        segment.nodes[cut].side = 0;
        segment.run(10);
        assert_eq!(segment.holders(), successors);
    }
}

#[test]
fn restart_moves_nothing_and_a_dead_daemon_is_replaced() {
    let mut segment = Segment::new(3, 20);
    segment.run(50);
    let before = segment.holders();
    segment.nodes[before[0]].election = None;
    segment.run(LIFETIME - 1);
    assert_eq!(segment.holders(), before);
    segment.start(before[0], Role::Keeper);
    segment.run(50);
    assert_eq!(segment.holders(), before);
    segment.nodes[before[0]].election = None;
    segment.run(LIFETIME + 16);
    assert!(!segment.holders().contains(&before[0]));
}

#[test]
fn addresses_move_without_a_gap_only_to_a_node_with_a_better_suitability() {
    use Handicap::{Cordoned, None, WithoutApiServer};
    let mut segment = Segment::new(3, 20);
    segment.run(50);
    let spread = segment.holders();
    for (handicaps, expected) in [
        ([Cordoned; 3], spread),
        ([Cordoned, None, Cordoned], vec![1; 20]),
        ([Cordoned, WithoutApiServer, WithoutApiServer], vec![0; 20]),
        ([None; 3], vec![0; 20]),
    ] {
        for (election, handicap) in segment
            .nodes
            .iter_mut()
            .flat_map(|node| &mut node.election)
            .zip(handicaps)
        {
            election.suitability = Suitability {
                as_holder: handicap,
                as_successor: handicap,
            };
        }
        for _ in 0..30 {
            segment.run(1);
            assert!(
                segment
                    .addresses
                    .iter()
                    .all(|address| !segment.answering(*address).is_empty())
            );
        }
        assert_eq!(segment.holders(), expected);
    }
}

#[test]
fn handover_leaves_no_gap() {
    let mut segment = Segment::new(3, 1);
    segment.run(50);
    let old = segment.holders()[0];
    segment.start(old, Role::Observer);
    for _ in 0..HANDOVER {
        segment.run(1);
        assert!(!segment.answering(segment.addresses[0]).is_empty());
    }
    assert_ne!(segment.holders()[0], old);
}

#[test]
fn few_of_a_thousand_nodes_send_and_probe() {
    let mut segment = Segment::new(1000, 32);
    segment.run(20);
    let holder = segment.holders()[0];
    assert!(segment.senders.len() < 100, "{}", segment.senders.len());
    segment.nodes[holder].election = None;
    segment.probes = 0;
    segment.run(20);
    assert!(segment.probes < 50, "{}", segment.probes);
}

proptest! {
    #[test]
    fn after_any_faults_one_eligible_node_answers(faults in prop::collection::vec((0..4_usize, 0..7_u8, 0..25_u64), 0..25)) {
        let mut segment = Segment::new(4, 3);
        for (index, fault, ticks) in faults {
            match fault {
                0..=2 => segment.nodes[index].side = fault,
                3 => segment.nodes[index].election = None,
                4 => segment.start(index, Role::Candidate),
                5 => segment.start(index, Role::Observer),
                _ => segment.losses = 8,
            }
            segment.run(ticks);
        }
        segment.nodes.iter_mut().for_each(|node| node.side = 0);
        segment.start(0, Role::Candidate);
        let has_dead_daemon = segment.nodes.iter().any(|node| node.election.is_none());
        segment.run(if has_dead_daemon { LIFETIME + 40 } else { 40 });
        for address in &segment.addresses {
            prop_assert_eq!(segment.answering(*address).len(), 1);
        }
        // A holder may never have heard of the node that the router knows.
        segment.run(ANNOUNCEMENT_PERIOD);
        let later = repeat_with(|| { segment.run(5); segment.holders() });
        let holders: Vec<_> = later.take(5).dedup().collect();
        prop_assert_eq!(holders.len(), 1);
        for holder in &holders[0] {
            prop_assert_eq!(segment.nodes[*holder].role, Role::Candidate);
        }
    }
}
