//! Nodes on a network that delays, reorders, duplicates and loses datagrams, in simulated time.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use names::{Index, NodeTable, Origin, Output, PeerTable, Record, Replica, Table};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The IPv4 and UDP headers of a datagram and of its VXLAN packet, and the VXLAN and inner Ethernet
/// headers.
const HEADERS: u64 = 28 + 50;
const MAX_DELAY_MS: u64 = 5;

pub struct Node {
    pub replica: Replica,
    pub table: Arc<Table>,
    /// The numbers of its containers, the oldest first.
    containers: std::ops::Range<u32>,
    /// Datagrams pass only between nodes with the same number.
    pub side: u8,
    pub received_bytes: u64,
}

pub struct Network {
    pub nodes: Vec<Node>,
    pub loss: f64,
    pub rng: StdRng,
    milliseconds: u64,
    /// Sender, recipient and datagram, by the time of arrival.
    in_flight: BTreeMap<u64, Vec<(usize, usize, Vec<u8>)>>,
    /// Equal copies share their memory, so that 1,000 nodes fit into one process.
    tables: HashMap<Vec<u8>, Arc<Table>>,
}

pub fn address(node: usize) -> IpAddr {
    Ipv4Addr::from_bits(0x0a20_0000 + ((node as u32) << 8)).into()
}

fn node_at(address: IpAddr) -> usize {
    let IpAddr::V4(address) = address else {
        unreachable!()
    };
    (address.to_bits() as usize - 0x0a20_0000) >> 8
}

impl Network {
    /// Nodes that start at the same time, and know no table but their own.
    pub fn new(nodes: usize, names_per_node: u32, seed: u64) -> Self {
        let mut network = Self {
            nodes: Vec::new(),
            loss: 0.0,
            rng: StdRng::seed_from_u64(seed),
            milliseconds: 0,
            in_flight: BTreeMap::new(),
            tables: HashMap::new(),
        };
        for node in 0..nodes {
            let (containers, seed) = (0..names_per_node, network.rng.random());
            let table = table(node, containers.clone());
            let replica = Replica::new(Arc::clone(&table), seed, Duration::ZERO);
            network.nodes.push(Node {
                replica,
                table,
                containers,
                side: 0,
                received_bytes: 0,
            });
        }
        (0..nodes).for_each(|node| network.report_membership(node));
        network
    }

    pub fn now(&self) -> Duration {
        Duration::from_millis(self.milliseconds)
    }

    /// Tells a node that the peers on its side are up, and the others down.
    pub fn report_membership(&mut self, node: usize) {
        let now = self.now();
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            let is_up = self.nodes[peer].side == self.nodes[node].side;
            self.nodes[node].replica.set_peer(address(peer), is_up, now);
        }
    }

    /// Ends the oldest containers of a node, and starts new ones.
    pub fn change(&mut self, index: usize, ended: u32, started: u32) {
        let now = self.now();
        let node = &mut self.nodes[index];
        let end = node.containers.end + started;
        node.containers = end.min(node.containers.start + ended)..end;
        node.table = table(index, node.containers.clone());
        node.replica.publish(Arc::clone(&node.table), now);
    }

    /// Replaces the daemon of a node by one that has lost all copies. Returns the former one.
    pub fn restart(&mut self, node: usize) -> Replica {
        let table = Arc::clone(&self.nodes[node].table);
        let replica = Replica::new(table, self.rng.random(), self.now());
        let former = std::mem::replace(&mut self.nodes[node].replica, replica);
        self.report_membership(node);
        former
    }

    /// The same with the stored copies.
    pub fn restart_with_copies(&mut self, node: usize) {
        let former = self.restart(node);
        for peer in (0..self.nodes.len()).map(address) {
            if let Some(copy) = former.copy(peer) {
                self.nodes[node].replica.restore(peer, copy.clone());
            }
        }
    }

    pub fn run(&mut self, duration: Duration) {
        (0..duration.as_millis()).for_each(|_| self.step());
    }

    /// Runs until a condition holds, and returns the time until then. Fails after `limit`.
    pub fn until(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> Duration {
        let start = self.now();
        while !is_done(self) {
            let elapsed = self.now() - start;
            assert!(elapsed < limit, "not done after {limit:?}");
            self.run((elapsed / 20).max(Duration::from_millis(1)));
        }
        self.now() - start
    }

    /// Whether all nodes show the current table of `owner`.
    pub fn has_spread(&self, owner: usize) -> bool {
        (0..self.nodes.len()).all(|node| self.shows(node, owner))
    }

    pub fn has_converged(&self) -> bool {
        (0..self.nodes.len()).all(|owner| self.has_spread(owner))
    }

    pub fn shows(&self, node: usize, owner: usize) -> bool {
        let bytes = self.nodes[owner].table.bytes();
        let copy = self.nodes[node].replica.copy(address(owner));
        node == owner || copy.is_some_and(|copy| !copy.is_hidden && copy.table.bytes() == bytes)
    }

    /// An index with private copies of all tables, as in a daemon.
    pub fn index(&self) -> Index {
        let mut index = Index::default();
        for (peer, node) in self.nodes.iter().enumerate() {
            let entry = NodeTable {
                cidrs: vec![ipnetwork::IpNetwork::new(address(peer), 24).unwrap()],
                is_hidden: false,
                table: Arc::new(Table::clone(&node.table)),
            };
            index.insert(&format!("node-{peer}"), entry);
        }
        index
    }

    fn step(&mut self) {
        let now = self.now();
        for (from, to, datagram) in self
            .in_flight
            .remove(&self.milliseconds)
            .unwrap_or_default()
        {
            self.nodes[to].received_bytes += HEADERS + datagram.len() as u64;
            self.nodes[to]
                .replica
                .receive(address(from), &datagram, now);
            self.collect(to);
        }
        for node in 0..self.nodes.len() {
            if self.nodes[node].replica.next_timer() <= now {
                self.nodes[node].replica.advance(now);
                self.collect(node);
            }
        }
        self.milliseconds += 1;
    }

    fn collect(&mut self, node: usize) {
        while let Some(output) = self.nodes[node].replica.take_output() {
            match output {
                Output::Send(to, datagram) => self.send(node, node_at(to), datagram),
                Output::Changed(peer) => self.share(node, peer),
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, datagram: Vec<u8>) {
        if self.nodes[from].side != self.nodes[to].side || self.rng.random_bool(self.loss) {
            return;
        }
        if self.rng.random_bool(self.loss / 4.0) {
            let late = self.milliseconds + self.rng.random_range(1..500);
            self.in_flight
                .entry(late)
                .or_default()
                .push((from, to, datagram.clone()));
        }
        let arrival = self.milliseconds + self.rng.random_range(1..=MAX_DELAY_MS);
        self.in_flight
            .entry(arrival)
            .or_default()
            .push((from, to, datagram));
    }

    fn share(&mut self, node: usize, peer: IpAddr) {
        let replica = &mut self.nodes[node].replica;
        if let Some(PeerTable { table, is_hidden }) = replica.copy(peer).cloned() {
            let table = Arc::clone(self.tables.entry(table.bytes().to_vec()).or_insert(table));
            replica.restore(peer, PeerTable { table, is_hidden });
        }
    }
}

/// A name of 15 characters.
pub fn name(node: usize, container: u32) -> String {
    format!("app-{node:04}-{container:06}")
}

fn table(node: usize, containers: std::ops::Range<u32>) -> Arc<Table> {
    let names: Vec<_> = containers
        .map(|number| (name(node, number), number))
        .collect();
    let records = names.iter().map(|(name, number)| Record {
        name,
        address: Ipv4Addr::from_bits(0x0a20_0002 + ((node as u32) << 8) + number % 250).into(),
        origin: Origin::Container,
    });
    Arc::new(Table::new(records).0)
}
