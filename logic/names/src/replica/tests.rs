//! Two nodes, with each datagram under the control of the test. `tests/simulation` has whole
//! clusters.

use super::*;
use crate::{MAX_DATAGRAM, Origin, Record};

const ADDRESSES: [IpAddr; 2] = [address(0), address(1)];

const fn address(node: u8) -> IpAddr {
    IpAddr::V4(std::net::Ipv4Addr::new(10, 32, node, 0))
}

/// A table with the names `pod-N`.
fn table(numbers: std::ops::Range<u32>) -> Arc<Table> {
    let names: Vec<_> = numbers.map(|number| format!("pod-{number}")).collect();
    let records = names.iter().map(|name| Record {
        name,
        address: address(0),
        origin: Origin::Container,
    });
    Arc::new(Table::new(records).0)
}

/// Node 0 is the owner in all tests.
struct Pair {
    nodes: [Replica; 2],
    now: Duration,
}

impl Pair {
    fn new(own: Arc<Table>) -> Self {
        let mut pair = Self {
            nodes: [start(0, own, 0), start(1, Arc::default(), 1)],
            now: Duration::ZERO,
        };
        pair.run(Duration::from_secs(1));
        pair
    }

    fn sent(&mut self, node: usize) -> Vec<Vec<u8>> {
        self.nodes[node].advance(self.now);
        let outputs = std::iter::from_fn(|| self.nodes[node].take_output());
        let datagrams = outputs.filter_map(|output| match output {
            Output::Send(_, datagram) => Some(datagram),
            Output::Changed(_) => None,
        });
        datagrams
            .inspect(|datagram| assert!(datagram.len() <= MAX_DATAGRAM))
            .collect()
    }

    fn deliver(&mut self, from: usize, datagrams: &[Vec<u8>]) {
        for datagram in datagrams {
            self.nodes[1 - from].receive(ADDRESSES[from], datagram, self.now);
        }
    }

    /// One round trip of a millisecond.
    fn step(&mut self) {
        for node in [0, 1] {
            let datagrams = self.sent(node);
            self.deliver(node, &datagrams);
        }
        self.now += Duration::from_millis(1);
    }

    fn run(&mut self, duration: Duration) {
        (0..duration.as_millis()).for_each(|_| self.step());
    }

    fn copy(&self) -> &PeerTable {
        self.nodes[1].copy(ADDRESSES[0]).unwrap()
    }
}

fn start(node: usize, table: Arc<Table>, seed: u8) -> Replica {
    let mut replica = Replica::new(table, [seed; 32], Duration::ZERO);
    replica.set_peer(ADDRESSES[1 - node], true, Duration::ZERO);
    replica
}

#[test]
fn a_change_takes_one_datagram() {
    let mut pair = Pair::new(table(0..500));
    pair.nodes[0].publish(table(1..501), pair.now);
    let delta = pair.sent(0);
    assert!(matches!(&delta[..], [datagram] if datagram.len() < 100));
    pair.deliver(0, &delta);
    assert_eq!(pair.copy().table, table(1..501));
}

#[test]
fn a_late_delta_does_not_revive_a_name() {
    for is_late in [false, true] {
        let mut pair = Pair::new(table(0..1));
        pair.nodes[0].publish(table(0..2), pair.now);
        let delta = pair.sent(0);
        pair.nodes[0].publish(table(0..1), pair.now);
        if is_late {
            pair.run(Duration::from_millis(200));
        }
        pair.deliver(0, &delta);
        // The acknowledgement is lost.
        pair.sent(1);
        pair.run(Duration::from_millis(500));
        assert_eq!(pair.copy().table, table(0..1));
    }
}

#[test]
fn a_sender_that_cannot_receive_changes_nothing() {
    let mut pair = Pair::new(table(0..1));
    pair.nodes[0].publish(table(0..2), pair.now);
    let delta = pair.sent(0);
    let forged = Message {
        echo: [7; 8],
        token: [7; 8],
        ..Message::decode(&delta[0]).unwrap()
    };
    pair.deliver(0, &[forged.encode().unwrap()]);
    assert_eq!(pair.copy().table, table(0..1));
    pair.nodes[1].receive(address(2), &delta[0], pair.now);
    assert_eq!(pair.nodes[1].counters().rejected, 1);
    pair.deliver(0, &delta);
    assert_eq!(pair.copy().table, table(0..2));
}

#[test]
fn an_owner_that_lost_its_state_replaces_a_higher_version() {
    let mut pair = Pair::new(table(0..1));
    for last in 2..10 {
        pair.nodes[0].publish(table(0..last), pair.now);
        pair.step();
    }
    pair.nodes[0] = start(0, table(20..21), 2);
    pair.run(Duration::from_millis(20));
    assert_eq!(pair.copy().table, table(20..21));
}

#[test]
fn a_transfer_finishes_while_the_table_keeps_changing() {
    let mut pair = Pair::new(table(0..1));
    for first in 0..40 {
        pair.nodes[0].publish(table(first..first + 1000), pair.now);
        pair.step();
    }
    assert!(pair.copy().table.records().count() == 1000);
    pair.run(Duration::from_millis(200));
    assert_eq!(pair.copy().table, table(39..1039));
}

#[test]
fn a_table_is_hidden_until_its_node_has_confirmed_it() {
    let mut pair = Pair::new(table(0..1));
    let fetched = pair.nodes[1].counters().fetched;
    pair.nodes[1].set_peer(ADDRESSES[0], false, pair.now);
    pair.run(Duration::from_secs(3));
    pair.nodes[1].set_peer(ADDRESSES[0], true, pair.now);
    assert!(pair.copy().is_hidden);
    pair.run(Duration::from_millis(2));
    assert!(!pair.copy().is_hidden);
    assert_eq!(pair.nodes[1].counters().fetched, fetched);
}

#[test]
fn a_peer_without_the_feature_is_overdue_and_then_hidden() {
    let mut replica = start(1, Arc::default(), 1);
    assert!(!replica.is_complete(Duration::from_secs(2)));
    assert!(replica.is_complete(Duration::from_secs(3)));
    replica.restore(
        ADDRESSES[0],
        PeerTable {
            table: table(0..1),
            is_hidden: false,
        },
    );
    while !replica.copy(ADDRESSES[0]).unwrap().is_hidden {
        assert!(replica.next_timer() < Duration::from_secs(65));
        replica.advance(replica.next_timer());
    }
    assert!(replica.counters().sent < 40);
}
