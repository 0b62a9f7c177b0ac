//! Nodes that exchange their probes in memory.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use gossip::{Lane, NodeId};
use node_api::config::Config;
use node_api::status::RelayCause;

use super::pair::ProbeSize;
use super::paths::{LaneProbe, PathChoices, Paths};
use crate::membership::sites::{Transit, TransitNode};
use crate::overlay::detours::Detour;

/// The first two nodes are relays.
const A: usize = 2;
const B: usize = 3;

struct Net {
    nodes: Vec<Paths>,
    are_hidden: bool,
    /// The largest probe that passes directly between two nodes that are no relays.
    direct: Option<ProbeSize>,
    failed_relay: Option<NodeId>,
    stopped: BTreeSet<usize>,
}

fn id(node: usize) -> NodeId {
    NodeId((node as u64 + 1) << 32 | (0x9e37_79b9 * (node as u64 + 1)) & 0xffff_ffff)
}

fn mapping(node: usize) -> SocketAddr {
    ([198, 51, 100, node as u8], 7950).into()
}

impl Net {
    fn new(count: usize, are_hidden: bool, direct: Option<ProbeSize>) -> Self {
        let nodes = (0..count)
            .map(|_| Paths::new(&Config::default(), PathChoices::new()))
            .collect();
        let mut net = Self {
            nodes,
            are_hidden,
            direct,
            failed_relay: None,
            stopped: BTreeSet::new(),
        };
        (0..count).for_each(|node| net.configure(node, &[]));
        net
    }

    fn configure(&mut self, own: usize, troubled: &[usize]) {
        let node = |node| TransitNode {
            id: id(node),
            is_hidden: self.are_hidden && node >= A,
        };
        let transit = Transit {
            own: node(own),
            peers: (0..self.nodes.len())
                .filter(|it| *it != own)
                .map(|it| (it.to_string(), node(it)))
                .collect(),
            relays: (0..A).map(|it| (id(it), it.to_string())).collect(),
            ..Transit::default()
        };
        self.nodes[own].set_nodes(
            &Arc::new(transit),
            &troubled.iter().map(usize::to_string).collect(),
        );
    }

    fn detour(&self, from: usize, to: usize) -> Detour {
        self.nodes[from]
            .choices()
            .get(&id(to))
            .copied()
            .unwrap_or_default()
            .detour
    }

    fn both(&self) -> [Detour; 2] {
        [self.detour(A, B), self.detour(B, A)]
    }

    fn passes(&self, from: usize, to: usize, probe: LaneProbe) -> bool {
        let dials = |from, to| self.detour(from, to).endpoint == Some(mapping(to));
        !self.stopped.contains(&to)
            && match probe.lane {
                Lane::DIRECT if to < A => true,
                Lane::DIRECT => {
                    Some(probe.size) <= self.direct
                        && (!self.are_hidden || dials(from, to) && dials(to, from))
                }
                lane => self.failed_relay.map(Lane::through) != Some(lane),
            }
    }

    /// Returns the number of probes.
    fn run(&mut self, seconds: usize) -> usize {
        let running: Vec<_> = (0..self.nodes.len())
            .filter(|node| !self.stopped.contains(node))
            .collect();
        let mut count = 0;
        for from in running.repeat(seconds) {
            let probes = self.nodes[from].tick();
            count += probes.len();
            self.deliver(from, probes);
        }
        count
    }

    /// The overlay of a node misses a reply of this peer.
    fn doubt(&mut self, node: usize, peer: usize) {
        let probes = self.nodes[node].raise_doubts(&[id(peer)].into());
        self.deliver(node, probes);
    }

    fn deliver(&mut self, from: usize, probes: Vec<LaneProbe>) {
        for probe in probes {
            let to = (probe.peer.0 >> 32) as usize - 1;
            if self.passes(from, to, probe) {
                let mut message = self.nodes[to]
                    .answer_probe(LaneProbe {
                        peer: id(from),
                        ..probe
                    })
                    .unwrap();
                message.seen = Some(mapping(from));
                self.nodes[from].record_reply(LaneProbe { message, ..probe });
            }
        }
    }
}

#[test]
fn ordinary_pair_is_relayed_only_while_its_direct_path_fails() {
    for (direct, cause) in [
        (None, RelayCause::Blocked),
        (Some(ProbeSize::Small), RelayCause::SmallMtu),
    ] {
        let mut net = Net::new(4, false, direct);
        assert_eq!(net.run(5), 0);
        net.configure(A, &[B]);
        net.run(5);
        net.configure(A, &[]);
        let [a, b] = net.both();
        assert!(a.is_relayed && a == b, "{a:?} {b:?}");
        assert_eq!(net.nodes[B].causes()[&id(A)], cause);
        net.direct = Some(ProbeSize::Large);
        net.run(35);
        assert!(net.both().iter().all(|it| !it.is_relayed));
        assert_eq!(net.run(5), 0);
    }
}

#[test]
fn pair_that_becomes_plain_loses_its_relay_and_ignores_the_peers_doubts() {
    let mut net = Net::new(4, false, None);
    net.configure(A, &[B]);
    net.run(5);
    assert!(net.detour(B, A).is_relayed);
    net.nodes[B].reset_pairs([A.to_string().as_str()].into_iter());
    net.run(10);
    assert!(net.nodes[B].choices().is_empty() && net.nodes[B].lanes().is_empty());
    assert!(net.nodes[B].tick().is_empty());
}

#[test]
fn stopped_and_restarted_daemons_change_no_path() {
    for stopped in [A, B] {
        let mut net = Net::new(4, true, Some(ProbeSize::Large));
        net.run(8);
        let before = net.both();
        assert!(before.iter().all(|it| !it.is_relayed), "{before:?}");
        net.stopped = [0, 1, stopped].into();
        net.run(100);
        net.nodes[stopped] = Paths::new(&Config::default(), net.nodes[stopped].choices());
        net.configure(stopped, &[]);
        net.stopped.clear();
        for _ in 0..30 {
            assert_eq!(net.both(), before);
            net.run(1);
        }
    }
}

#[test]
fn failed_attempt_is_followed_by_silence_and_by_another_one() {
    let mut net = Net::new(4, true, None);
    net.run(5);
    assert!(
        net.both()
            .iter()
            .all(|it| it.endpoint.is_some() && it.is_relayed)
    );
    net.run(10);
    net.direct = Some(ProbeSize::Large);
    for _ in 0..35 {
        assert!(net.both().iter().all(|it| it.endpoint.is_none()));
        net.run(1);
    }
    net.run(30);
    assert!(net.both().iter().all(|it| !it.is_relayed));
}

#[test]
fn all_pairs_of_many_nodes_leave_a_failed_relay_within_seconds() {
    let mut net = Net::new(102, true, None);
    net.run(4);
    let users = |net: &Net| {
        let choices = net
            .nodes
            .iter()
            .flat_map(|node| node.choices().into_values());
        choices
            .filter(|choice| choice.detour.relay == Some(id(0)))
            .count()
    };
    assert!((3000..7000).contains(&users(&net)), "{}", users(&net));
    net.failed_relay = Some(id(0));
    (A..102).for_each(|node| net.doubt(node, 0));
    net.run(7);
    assert_eq!(users(&net), 0);
}

#[test]
fn settled_pair_is_quiet_and_leaves_its_relay_after_one_doubt() {
    let mut net = Net::new(4, true, None);
    net.run(20);
    // Each node has one round, and asks both relays for its mapping.
    assert_eq!(net.run(20), 2 * 3);
    let relay = net.detour(A, B).relay;
    net.failed_relay = relay;
    net.doubt(A, B);
    net.run(1);
    let [a, b] = net.both();
    assert!(a.relay != relay && a.relay == b.relay, "{a:?} {b:?}");
}
