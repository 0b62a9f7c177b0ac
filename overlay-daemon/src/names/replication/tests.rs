//! Nodes that replicate through a network in memory, with a paused clock. The node `nN` has
//! 10.32.N.0/24.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnetwork::IpNetwork;
use names::{Counters, NodeTable, Origin, Record, Table};
use node_api::Node;
use node_api::channel::Kind;
use node_api::config::Config;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{RefusedRecords, Replication};
use crate::core::{Context, State, publish};
use crate::membership::{Membership, PeerLiveness};
use crate::names::directory::Directory;
use crate::names::outputs::Acknowledged;
use crate::names::own::OwnTable;
use crate::names::peers::peers;
use crate::names::stored::StoredDirectory;
use crate::names::transport::Transport;
use crate::overlay::OverlayReport;
use crate::overlay::plan::{Path, PeerPaths};
use crate::peers::Datagram;

/// The queue of each connected node, by the address of its VXLAN device. Datagrams take no time.
type Network = Arc<Mutex<BTreeMap<IpAddr, mpsc::UnboundedSender<Datagram>>>>;

struct FakeTransport {
    address: IpAddr,
    network: Network,
    received: mpsc::UnboundedReceiver<Datagram>,
}

impl Transport for FakeTransport {
    async fn receive(&mut self) -> Option<Datagram> {
        self.received.recv().await
    }

    async fn send(&self, to: IpAddr, bytes: &[u8]) {
        let network = self.network.lock();
        if !network.contains_key(&self.address) {
            return;
        }
        if let Some(queue) = network.get(&to) {
            let datagram = Datagram {
                kind: Kind::Names,
                from: (self.address, 7947).into(),
                bytes: bytes.to_vec(),
            };
            queue.send(datagram).unwrap();
        }
    }
}

/// A running replication. The methods play the other tasks of its daemon.
struct TestNode {
    number: u8,
    context: Context,
    _state_dir: TempDir,
}

impl TestNode {
    /// Starts a node that knows no peers yet. Its container at 10.32.N.2 has the name `name`.
    fn start(number: u8, name: &str, network: &Network) -> Self {
        let state_dir = TempDir::new().unwrap();
        let config = Config {
            node_name: format!("n{number}"),
            state_dir: state_dir.path().into(),
            ..Config::default()
        };
        let node = Self {
            number,
            context: Context::new(config, &[]),
            _state_dir: state_dir,
        };
        node.publish(&[(name, ip(number, 2))]);
        let (queue, received) = mpsc::unbounded_channel();
        network.lock().insert(ip(number, 0), queue);
        let transport = FakeTransport {
            address: ip(number, 0),
            network: Arc::clone(network),
            received,
        };
        let config = &node.context.config;
        let stored = StoredDirectory::new(config, node.state());
        let replication = Replication::new(config, node.state(), stored, transport);
        tokio::spawn(replication.unwrap().run());
        node
    }

    fn state(&self) -> &State {
        &self.context.state
    }

    fn directory(&self) -> Directory {
        self.state().shared()
    }

    fn publish(&self, records: &[(&str, IpAddr)]) {
        let table = self.insert_entry(self.number, records);
        publish(&self.state().output(), OwnTable(table));
    }

    /// Puts a table of a node into the directory, and returns that table.
    fn insert_entry(&self, number: u8, records: &[(&str, IpAddr)]) -> Arc<Table> {
        let records = records.iter().map(|&(name, address)| Record {
            name,
            address,
            origin: Origin::Container,
        });
        let table = Arc::new(Table::new(records).0);
        let entry = NodeTable {
            cidrs: vec![cidr(number)],
            is_hidden: false,
            table: Arc::clone(&table),
        };
        self.directory()
            .update(|content| content.insert(&format!("n{number}"), entry));
        table
    }

    /// Makes membership report these peers as the complete list, and the overlay route to them.
    fn set_peers(&self, peers: &[Node]) {
        self.change_membership(|membership| *membership = membership_of(peers));
        self.set_routes(peers);
    }

    fn set_routes(&self, peers: &[Node]) {
        let report = report_of(&[cidr(self.number)], peers);
        self.state().output().send_replace(report);
    }

    fn change_membership(&self, change: impl FnOnce(&mut Membership)) {
        self.state().output::<Membership>().send_modify(change);
    }

    fn resolves(&self, name: &str) -> bool {
        !self.directory().read().index.addresses(name).is_empty()
    }

    fn nodes(&self) -> Vec<String> {
        let directory = self.directory();
        let content = directory.read();
        let entries = content.index.entries();
        entries.map(|(node, _)| node.to_owned()).collect()
    }

    fn is_complete(&self) -> bool {
        self.directory().read().is_complete
    }

    fn counters(&self) -> Counters {
        *self.state().watch::<Counters>().borrow()
    }

    /// The directory with which the next daemon would start.
    fn stored(&self) -> Directory {
        let state = State::new(&self.context.config, &[]);
        StoredDirectory::new(&self.context.config, &state).load();
        state.shared()
    }
}

fn ip(node: u8, host: u8) -> IpAddr {
    IpAddr::from([10, 32, node, host])
}

fn cidr(node: u8) -> IpNetwork {
    IpNetwork::new(ip(node, 0), 24).unwrap()
}

fn node(number: u8) -> Node {
    Node {
        name: format!("n{number}"),
        endpoints: vec![IpAddr::from([192, 0, 2, number])],
        vtep_mac: [number; 6],
        pod_cidrs: vec![cidr(number)],
        tunnel_keys: None,
        is_trusting: false,
    }
}

fn membership_of(peers: &[Node]) -> Membership {
    Membership {
        is_known: true,
        is_settled: true,
        nodes: peers.iter().cloned().map(Arc::new).collect(),
        ..Membership::default()
    }
}

fn report_of(own_cidrs: &[IpNetwork], routed: &[Node]) -> OverlayReport {
    let paths_of = |peer: &Node| PeerPaths {
        paths: peer
            .pod_cidrs
            .iter()
            .map(|cidr| (*cidr, Path::Vxlan))
            .collect(),
        ..PeerPaths::default()
    };
    let peers = routed
        .iter()
        .map(|peer| (peer.name.as_str().into(), Arc::new(paths_of(peer))));
    OverlayReport {
        programmed_cidrs: Some(own_cidrs.to_vec()),
        peers: Arc::new(peers.collect()),
        ..OverlayReport::default()
    }
}

async fn wait(milliseconds: u64) {
    sleep(Duration::from_millis(milliseconds)).await;
}

/// `n1` with the name `web` and `n2` with the name `db`, one second after they have learned of each
/// other.
async fn pair(network: &Network) -> (TestNode, TestNode) {
    let n1 = TestNode::start(1, "web", network);
    let n2 = TestNode::start(2, "db", network);
    n1.set_peers(&[node(2)]);
    n2.set_peers(&[node(1)]);
    wait(1000).await;
    (n1, n2)
}

#[tokio::test(start_paused = true)]
async fn peers_exchange_their_tables_and_changes() {
    let (n1, n2) = pair(&Network::default()).await;
    assert!(n1.resolves("db") && n2.resolves("web"));
    assert!(n1.is_complete() && n2.is_complete());
    assert_eq!(n1.counters().fetched, 1);

    n1.publish(&[("blog", ip(1, 2))]);
    wait(1).await;
    assert!(n2.resolves("blog") && !n2.resolves("web"));
}

#[tokio::test(start_paused = true)]
async fn an_acknowledgement_is_published_once_for_each_table() {
    let (n1, _n2) = pair(&Network::default()).await;
    let own = n1.state().watch::<OwnTable>();
    let mut acknowledged = n1.state().watch::<Acknowledged>();
    assert_eq!(acknowledged.borrow_and_update().0["n2"], own.borrow().0);

    // An idle node queries a peer every 20 s.
    let received = n1.counters().received;
    wait(60_000).await;
    assert!(n1.counters().received > received);
    assert!(!acknowledged.has_changed().unwrap());

    n1.publish(&[("blog", ip(1, 2))]);
    wait(1).await;
    assert!(acknowledged.has_changed().unwrap());
    assert_eq!(acknowledged.borrow().0["n2"], own.borrow().0);
}

#[tokio::test(start_paused = true)]
async fn a_lost_change_is_repeated() {
    let network = Network::default();
    let (n1, n2) = pair(&network).await;
    let queue = network.lock().remove(&ip(2, 0)).unwrap();
    n1.publish(&[("blog", ip(1, 2))]);
    wait(1).await;
    network.lock().insert(ip(2, 0), queue);
    // The first repetition follows after 80 to 100 ms.
    wait(70).await;
    assert!(!n2.resolves("blog"));
    wait(40).await;
    assert!(n2.resolves("blog"));
}

#[tokio::test(start_paused = true)]
async fn the_same_peers_again_cause_no_datagram() {
    let (n1, _n2) = pair(&Network::default()).await;
    let counters = n1.counters();
    n1.set_peers(&[node(2)]);
    wait(1000).await;
    assert_eq!(n1.counters(), counters);
}

#[tokio::test(start_paused = true)]
async fn the_names_of_a_peer_are_hidden_while_it_is_down() {
    let (n1, _n2) = pair(&Network::default()).await;
    n1.change_membership(|membership| {
        membership.states.insert("n2".into(), PeerLiveness::Down);
    });
    wait(1).await;
    assert!(!n1.resolves("db"));
    assert_eq!(n1.nodes(), ["n1", "n2"]);

    n1.change_membership(|membership| membership.states.clear());
    wait(1).await;
    assert!(n1.resolves("db"));
}

#[tokio::test(start_paused = true)]
async fn nothing_is_exchanged_with_a_peer_until_it_has_a_route() {
    let network = Network::default();
    let n1 = TestNode::start(1, "web", &network);
    let n2 = TestNode::start(2, "db", &network);
    n1.change_membership(|membership| *membership = membership_of(&[node(2)]));
    n1.set_routes(&[]);
    n2.set_peers(&[node(1)]);
    wait(1000).await;
    assert_eq!(n1.counters().received, 0);
    assert_eq!(n2.counters().received, 0);

    n1.set_routes(&[node(2)]);
    wait(5000).await;
    assert!(n1.resolves("db") && n2.resolves("web"));
}

#[tokio::test(start_paused = true)]
async fn datagrams_from_non_peers_are_counted() {
    let network = Network::default();
    let n1 = TestNode::start(1, "web", &network);
    let n2 = TestNode::start(2, "db", &network);
    n1.set_peers(&[]);
    n2.set_peers(&[node(1)]);
    wait(1).await;
    assert_eq!(n1.counters().rejected, 1);
    assert_eq!(n1.nodes(), ["n1"]);
}

#[tokio::test(start_paused = true)]
async fn the_directory_becomes_complete_when_a_silent_peer_is_overdue_and_stays_so() {
    let n1 = TestNode::start(1, "web", &Network::default());
    n1.set_peers(&[node(2)]);
    wait(2900).await;
    assert!(!n1.is_complete());
    // The loop notices the end of the 3 s at its next repetition of a request.
    wait(3000).await;
    assert!(n1.is_complete());

    n1.set_peers(&[node(2), node(3)]);
    wait(1).await;
    assert!(n1.is_complete());
    wait(3000).await;
    assert!(n1.stored().read().is_complete);
}

#[tokio::test(start_paused = true)]
async fn stored_nodes_stay_and_names_are_undecided_until_membership_has_settled() {
    let n1 = TestNode::start(1, "web", &Network::default());
    n1.insert_entry(3, &[("mail", ip(3, 2))]);
    n1.set_peers(&[]);
    n1.change_membership(|membership| membership.is_settled = false);
    wait(60_000).await;
    assert_eq!(n1.nodes(), ["n1", "n3"]);
    assert!(!n1.is_complete());

    n1.change_membership(|membership| membership.is_settled = true);
    wait(1).await;
    assert_eq!(n1.nodes(), ["n1"]);
    assert!(n1.is_complete());
}

#[tokio::test(start_paused = true)]
async fn a_stored_table_that_is_current_is_not_fetched() {
    let network = Network::default();
    let n1 = TestNode::start(1, "web", &network);
    let n2 = TestNode::start(2, "db", &network);
    n1.insert_entry(2, &[("db", ip(2, 2))]);
    n1.set_peers(&[node(2)]);
    n2.set_peers(&[node(1)]);
    wait(1000).await;
    assert!(n1.resolves("db") && n2.resolves("web"));
    assert_eq!(n1.counters().fetched, 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_is_removed_from_all_outputs() {
    let (n1, n2) = pair(&Network::default()).await;
    n2.publish(&[("db", ip(9, 2))]);
    wait(1).await;
    let refused = n1.state().watch::<RefusedRecords>();
    assert_eq!(refused.borrow().count(), 1);

    n1.set_peers(&[]);
    wait(1).await;
    assert_eq!(n1.nodes(), ["n1"]);
    assert!(n1.state().watch::<Acknowledged>().borrow().0.is_empty());
    assert_eq!(refused.borrow().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_next_owner_of_a_cidr_inherits_no_names() {
    let network = Network::default();
    let (n1, _n2) = pair(&network).await;
    network.lock().remove(&ip(2, 0));
    let heir = Node {
        name: "heir".into(),
        ..node(2)
    };
    n1.set_peers(&[heir]);
    wait(1000).await;
    assert_eq!(n1.nodes(), ["n1"]);
}

#[tokio::test(start_paused = true)]
async fn records_with_foreign_addresses_are_counted_and_reported() {
    let (n1, n2) = pair(&Network::default()).await;
    let mut refused = n1.state().watch::<RefusedRecords>();
    assert_eq!(refused.borrow_and_update().warning(), None);

    let ipv6: IpAddr = "fd32:0:0:2::2".parse().unwrap();
    n2.publish(&[("db", ip(2, 2)), ("mail", ipv6), ("wiki", ipv6)]);
    wait(1).await;
    assert!(n1.resolves("db") && !n1.resolves("mail"));
    assert!(refused.has_changed().unwrap());
    assert_eq!(refused.borrow().count(), 2);
    assert_eq!(
        refused.borrow_and_update().warning().unwrap().text,
        "n2 publishes names for addresses outside its subnets, which are ignored"
    );

    // Membership catches up with the peer.
    let mut dual_stack = node(2);
    dual_stack
        .pod_cidrs
        .push("fd32:0:0:2::/64".parse().unwrap());
    n1.set_peers(&[dual_stack]);
    wait(1).await;
    assert!(n1.resolves("mail"));
    assert!(refused.has_changed().unwrap());
    assert_eq!(refused.borrow().warning(), None);
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_change_reaches_the_disk() {
    let (n1, n2) = pair(&Network::default()).await;
    let is_stored = |name: &str| !n1.stored().read().index.addresses(name).is_empty();
    // A cache is written within two seconds.
    wait(5000).await;
    assert!(is_stored("web") && is_stored("db"));

    n1.publish(&[("blog", ip(1, 2))]);
    wait(3000).await;
    assert!(is_stored("blog"));

    n2.publish(&[("mail", ip(2, 2))]);
    wait(3000).await;
    assert!(is_stored("mail"));

    n1.set_peers(&[]);
    wait(3000).await;
    assert!(!is_stored("mail"));
}

#[test]
fn peers_are_unknown_until_membership_and_the_overlay_have_reported() {
    let membership = membership_of(&[node(2)]);
    let report = report_of(&[cidr(1)], &[]);
    assert!(peers(&membership, &report).is_some());
    assert!(peers(&Membership::default(), &report).is_none());
    assert!(peers(&membership, &OverlayReport::default()).is_none());
    assert!(peers(&membership, &report_of(&[], &[])).is_none());
}

#[test]
fn a_contested_address_belongs_to_the_node_that_the_overlay_routes_to() {
    let rival = |name: &str, pod_cidr: IpNetwork| Node {
        name: name.into(),
        pod_cidrs: vec![pod_cidr],
        ..node(9)
    };
    let nodes = [
        rival("before", cidr(2)),
        node(2),
        rival("after", cidr(2)),
        rival("with-own-cidr", cidr(1)),
        rival("with-other-family", "fd32::/64".parse().unwrap()),
    ];
    let found = peers(&membership_of(&nodes), &report_of(&[cidr(1)], &[node(2)])).unwrap();
    assert_eq!(Vec::from_iter(found.keys().copied()), [ip(2, 0)]);
    assert_eq!(found[&ip(2, 0)].node.name, "n2");
}
