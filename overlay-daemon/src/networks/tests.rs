//! The event loop with a fake host and a paused clock. The loop runs on `n1`; the node `nN` has
//! 10.32.N.0/24.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cni::admission::{self, Admission};
use cni::network_residents;
use ipnetwork::IpNetwork;
use names::{NodeTable, Origin, Record};
use netlink::conntrack::Addresses;
use netlink::nft::{Key, Table, Transaction};
use nix::errno::Errno;
use node_api::Node;
use node_api::config::Config;
use node_host::tables::NETWORKS_TABLE;
use parking_lot::Mutex;
use policy::isolation::{NO_COMMON_NETWORK, UNACKNOWLEDGED};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::event_loop::{EventLoop, NetworkRequest, RulesProblem};
use super::host::Host;
use super::limits::Refusal;
use super::segment;
use crate::core::{State, publish};
use crate::membership::{Membership, OwnNode};
use crate::names::directory::Directory;
use crate::names::outputs::{Acknowledged, LocalResident, LocalResidents};
use crate::names::residents::Resident;
use crate::nft::ManagedTable;
use crate::nft::fake::{FakeTable, Write};

/// An address of the host that is in no rule.
const OWN_ADDRESS: [u8; 4] = [192, 0, 2, 1];
const OUTSIDER: [u8; 4] = [198, 51, 100, 1];

/// The last byte of a resident's address, and its networks: `ATTACHED`, or `ATTACHED of ALL` if they
/// differ.
type ResidentSpec = (u8, &'static str);

#[derive(Clone)]
struct FakeHost {
    rules: FakeTable,
    segment: FakeTable,
    rest: Arc<Mutex<HostState>>,
}

#[derive(Default)]
struct HostState {
    /// One for each table that was opened.
    drift_callbacks: Vec<Box<dyn Fn() + Send>>,
    connections: Vec<Addresses>,
    paths: Vec<(IpAddr, IpAddr)>,
    /// The time of each attempt.
    sweeps: Vec<Instant>,
    cannot_open_tables: bool,
    deleted_tables: Vec<Table>,
    cannot_sweep: bool,
}

impl FakeHost {
    fn table(&self, table: Table) -> &FakeTable {
        if table == segment::TABLE {
            &self.segment
        } else {
            &self.rules
        }
    }

    fn report_drift(&self) {
        for callback in &self.rest.lock().drift_callbacks {
            callback();
        }
    }

    /// Takes the writes to the table `inet`, and those to the table `bridge`.
    fn writes(&self) -> (Vec<Write>, Vec<Write>) {
        (self.rules.writes(), self.segment.writes())
    }
}

impl Host for FakeHost {
    type Table = FakeTable;

    fn has_table(&self, table: Table) -> netlink::Result<bool> {
        Ok(self.table(table).content().is_some())
    }

    fn delete_table(&self, table: Table) -> netlink::Result<()> {
        self.rest.lock().deleted_tables.push(table);
        Ok(())
    }

    fn manage(
        &self,
        table: Table,
        on_drift: impl Fn() + Send + 'static,
    ) -> netlink::Result<FakeTable> {
        let mut rest = self.rest.lock();
        if rest.cannot_open_tables {
            return Err(kernel_error());
        }
        rest.drift_callbacks.push(Box::new(on_drift));
        Ok(self.table(table).clone())
    }

    fn commit_each(&self, transactions: impl Iterator<Item = Transaction>) -> netlink::Result<()> {
        for transaction in transactions {
            self.segment.commit(Write::Patch, &transaction)?;
        }
        Ok(())
    }

    fn own_addresses(&self) -> netlink::Result<BTreeSet<IpAddr>> {
        Ok(BTreeSet::from([OWN_ADDRESS.into()]))
    }

    fn delete_connections(&self, is_refused: impl Fn(&Addresses) -> bool) -> netlink::Result<()> {
        let mut rest = self.rest.lock();
        rest.sweeps.push(Instant::now());
        if rest.cannot_sweep {
            return Err(kernel_error());
        }
        rest.connections.retain(|entry| !is_refused(entry));
        Ok(())
    }

    fn remove_paths(&self, is_refused: impl Fn(IpAddr, IpAddr) -> bool) {
        let paths = &mut self.rest.lock().paths;
        paths.retain(|(source, destination)| !is_refused(*source, *destination));
    }

    fn set_open_pairs(&self, _: Option<policy::isolation::PairChanges>) {}
}

/// The environment that the loop runs in. Its methods simulate the feature `names` and the HTTP
/// routes.
struct TestNode {
    config: Config,
    state: State,
    host: FakeHost,
    _run_dir: TempDir,
}

impl TestNode {
    /// A node without containers, whose loop has not started.
    fn new() -> Self {
        let run_dir = TempDir::new().unwrap();
        let config = Config {
            node_name: "n1".into(),
            names: true,
            cluster_cidrs: vec!["10.32.0.0/16".parse().unwrap()],
            run_dir: run_dir.path().into(),
            ..Config::default()
        };
        let node = Self {
            state: State::new(&config, &[]),
            config,
            host: FakeHost {
                rules: FakeTable::new(NETWORKS_TABLE),
                segment: FakeTable::new(segment::TABLE),
                rest: Arc::default(),
            },
            _run_dir: run_dir,
        };
        node.set_local(&[]);
        node
    }

    /// A running node with these residents, whose first writes have been taken.
    async fn running_with(residents: &[ResidentSpec]) -> Self {
        let node = Self::new();
        node.set_local(residents);
        node.start().await;
        node.host.writes();
        node
    }

    /// A running node without containers. Its peer `n2` has 10.32.2.2 in the network `shop`.
    async fn running_with_peer() -> Self {
        let node = Self::new();
        node.set_residents_of(2, &[(2, "shop")]);
        node.start().await;
        node.host.writes();
        node
    }

    fn event_loop(&self) -> EventLoop<FakeHost> {
        EventLoop::new(&self.config, &self.state, self.host.clone()).unwrap()
    }

    async fn start(&self) {
        tokio::spawn(self.event_loop().run());
        settle().await;
    }

    /// Leaves a table as the previous daemon does.
    fn inherit_table(&self) {
        self.host.rules.clone().replace(|_| {}).unwrap();
        self.host.rules.tamper(|_| {});
        self.host.writes();
    }

    fn set_local(&self, residents: &[ResidentSpec]) {
        self.set_local_with_ports("veth", residents);
    }

    /// The name of each port is `prefix` and the last byte of the address.
    fn set_local_with_ports(&self, prefix: &str, residents: &[ResidentSpec]) {
        self.set_residents_of(1, residents);
        let mut local = BTreeMap::new();
        for &(host, networks) in residents {
            let local_resident = LocalResident {
                resident: resident(networks),
                port: format!("{prefix}{host}"),
                container: String::new(),
            };
            local.insert(ip(1, host), Arc::new(local_resident));
        }
        publish(&self.state.output(), LocalResidents(Some(Arc::new(local))));
    }

    fn set_residents_of(&self, node: u8, residents: &[ResidentSpec]) {
        let directory = self.state.shared::<Directory>();
        directory.update(|content| content.insert(&format!("n{node}"), entry(node, residents)));
    }

    /// `n2` confirms that it holds a table of `n1` with these residents.
    fn acknowledge(&self, residents: &[ResidentSpec]) {
        let tables = BTreeMap::from([("n2".to_owned(), entry(1, residents).table)]);
        self.state.output().send_replace(Acknowledged(tables));
    }

    async fn admit(&self, host: u8, networks: &str) -> Result<(), Refusal> {
        let admission = Admission {
            addresses: vec![ip(1, host)],
            networks: networks.parse().unwrap(),
        };
        let (reply, verdict) = oneshot::channel();
        let request = NetworkRequest::Admit { admission, reply };
        self.state.queue().send(request).await.unwrap();
        verdict.await.unwrap()
    }

    /// The milliseconds that a successful admission takes.
    async fn admission_time(&self, host: u8, networks: &str) -> u128 {
        let start = Instant::now();
        self.admit(host, networks).await.unwrap();
        start.elapsed().as_millis()
    }

    async fn refusal(&self, source: IpAddr, destination: IpAddr) -> Option<&'static str> {
        let (reply, reason) = oneshot::channel();
        let request = NetworkRequest::Explain {
            source,
            destination,
            port: None,
            reply,
        };
        self.state.queue().send(request).await.unwrap();
        reason.await.unwrap()
    }

    fn problem(&self) -> Option<String> {
        let output = self.state.watch::<RulesProblem>();
        output.borrow().0.as_ref().map(ToString::to_string)
    }

    /// The content of the ledger's file; `None` if it is missing.
    fn ledger_file(&self) -> Option<String> {
        fs::read_to_string(self.config.run_dir.join(admission::FILE)).ok()
    }

    fn has_rules_for(&self, address: IpAddr) -> bool {
        self.host.rules.has_element("members4", &address.into())
    }

    fn has_port(&self, set: &str, port: &str) -> bool {
        self.host.segment.has_element(set, &Key::interface(port))
    }
}

fn ip(node: u8, host: u8) -> IpAddr {
    IpAddr::from([10, 32, node, host])
}

fn cidr(node: u8) -> IpNetwork {
    IpNetwork::new(ip(node, 0), 24).unwrap()
}

fn resident(networks: &str) -> Resident {
    let (attached, all) = networks.split_once(" of ").unwrap_or((networks, networks));
    Resident {
        attached: attached.parse().unwrap(),
        networks: all.parse().unwrap(),
    }
}

fn entry(node: u8, residents: &[ResidentSpec]) -> NodeTable {
    let mut names = Vec::new();
    for &(host, networks) in residents {
        let resident = resident(networks);
        for network in resident.networks.names() {
            let is_attached = resident.attached.contains(network);
            let kind = if is_attached { "attached" } else { "sibling" };
            names.push((format!("-.{network}.-{kind}"), ip(node, host)));
        }
    }
    let records = names.iter().map(|(name, address)| Record {
        name,
        address: *address,
        origin: Origin::Manual,
    });
    NodeTable {
        cidrs: vec![cidr(node)],
        is_hidden: false,
        table: Arc::new(names::Table::new(records).0),
    }
}

fn connection(initiator: IpAddr, destination: IpAddr) -> Addresses {
    Addresses {
        initiator,
        destination,
        responder: destination,
        reply_destination: initiator,
        is_closed: false,
        is_unanswered: false,
        port: None,
    }
}

fn kernel_error() -> netlink::Error {
    netlink::Error::Io {
        doing: "use the fake host".into(),
        source: Errno::EMFILE.into(),
    }
}

async fn wait(milliseconds: u64) {
    sleep(Duration::from_millis(milliseconds)).await;
}

/// Lets the loop run until it waits. The paused clock advances only then.
async fn settle() {
    wait(1).await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_without_residents_has_no_tables() {
    let node = TestNode::new();
    node.set_residents_of(2, &[]);
    node.start().await;
    assert_eq!(node.admission_time(2, "heddle").await, 0);
    assert_eq!(node.refusal(ip(1, 2), ip(2, 2)).await, None);
    assert!(node.host.rest.lock().drift_callbacks.is_empty());
    assert_eq!(node.ledger_file(), None);
    assert_eq!(node.problem(), None);
}

#[tokio::test(start_paused = true)]
async fn after_a_boot_the_rules_are_applied_before_the_loop_runs() {
    let node = TestNode::new();
    node.set_local(&[(2, "shop")]);
    let event_loop = node.event_loop();
    assert_eq!(
        node.host.writes(),
        (vec![Write::Replace], vec![Write::Replace])
    );
    assert!(node.has_rules_for(ip(1, 2)));

    tokio::spawn(event_loop.run());
    settle().await;
    assert_eq!(node.admission_time(2, "shop").await, 0);
    assert_eq!(node.host.writes(), (vec![], vec![]));
}

#[tokio::test(start_paused = true)]
async fn patches_produce_the_same_table_as_a_replacement() {
    let node = TestNode::running_with(&[(2, "shop")]).await;
    let steps: [&[ResidentSpec]; 8] = [
        &[(2, "shop:80:443"), (3, "shop:80:443"), (4, "dns:53/udp")],
        &[
            (2, "shop:80:443:53/udp"),
            (3, "shop:80:443:53/udp"),
            (4, "dns:80:443"),
        ],
        &[
            (2, "shop:80"),
            (3, "shop:443"),
            (4, "dns:80:443 of dns,shop"),
        ],
        &[(2, "shop"), (3, "shop:1:3:5/sctp:7/sctp")],
        &[(2, "shop"), (3, "shop")],
        &[(2, "shop"), (3, "shop"), (4, "blog")],
        &[(2, "blog"), (4, "blog"), (5, "blog,heddle")],
        &[(4, "blog")],
    ];
    for residents in steps {
        node.set_local(residents);
        settle().await;
        assert_eq!(node.host.writes(), (vec![Write::Patch], vec![Write::Patch]));
        let fresh = TestNode::running_with(residents).await;
        assert_eq!(node.host.rules.content(), fresh.host.rules.content());
        assert_eq!(node.host.segment.content(), fresh.host.segment.content());
    }
}

#[tokio::test(start_paused = true)]
async fn a_replaced_bridge_table_keeps_all_flows() {
    let node = TestNode::running_with(&[(2, "dns:53/udp")]).await;
    let flow = |port| Key::flow((ip(1, 3), port).into(), (ip(1, 2), 53).into());
    let flows: Vec<_> = (0..10_000).map(|port| flow(port).into()).collect();
    node.host
        .segment
        .tamper(|it| it.add_elements("flows4-dns", &flows));
    node.host.report_drift();
    settle().await;
    assert_eq!(node.host.segment.writes()[0], Write::Replace);
    assert_eq!(
        node.host.segment.clone().keys("flows4-dns").unwrap().len(),
        10_000
    );
}

#[tokio::test(start_paused = true)]
async fn tables_and_ledger_are_removed_with_the_last_resident() {
    let node = TestNode::running_with(&[(2, "shop")]).await;
    assert_eq!(node.ledger_file().unwrap(), r#"{"10.32.1.2":[]}"#);

    node.set_local(&[(2, "shop,heddle")]);
    settle().await;
    assert!(node.has_rules_for(ip(1, 2)));
    assert_eq!(node.host.segment.content(), None, "no port is closed");

    node.set_local(&[]);
    settle().await;
    assert_eq!(node.host.rules.content(), None);
    assert_eq!(node.ledger_file(), None);
}

#[tokio::test(start_paused = true)]
async fn bridge_ports_reach_only_ports_in_a_shared_network() {
    let residents = [(2, "shop"), (3, "shop"), (4, "blog"), (5, "wiki,heddle")];
    let node = TestNode::running_with(&residents).await;
    let hosts_in = |set: &str| -> Vec<u8> {
        (2..=5)
            .filter(|host| node.has_port(set, &format!("veth{host}")))
            .collect()
    };
    assert_eq!(hosts_in("classes"), [2, 3, 4, 5]);
    assert_eq!(hosts_in("closed"), [2, 3, 4]);
    let content = node.host.segment.content().unwrap();
    let reached: BTreeSet<Vec<u8>> = content
        .set_names()
        .filter(|set| !["classes", "closed"].contains(set))
        .map(hosts_in)
        .filter(|hosts| !hosts.is_empty())
        .collect();
    assert_eq!(reached, BTreeSet::from([vec![2, 3], vec![4], vec![5]]));
}

#[tokio::test(start_paused = true)]
async fn plugins_block_ends_once_the_rules_are_written() {
    let node = TestNode::running_with(&[(2, "shop")]).await;
    let deleted = node.host.rest.lock().deleted_tables.clone();
    assert!(deleted.contains(&cni_plugins::disconnection::TABLE));
}

#[tokio::test(start_paused = true)]
async fn another_port_with_the_same_address_changes_only_the_segment() {
    let node = TestNode::running_with(&[(2, "shop")]).await;
    node.set_local_with_ports("other", &[(2, "shop")]);
    settle().await;
    assert_eq!(node.host.writes(), (vec![], vec![Write::Patch]));
    assert!(node.has_port("closed", "other2"));
    assert!(!node.has_port("closed", "veth2"));
}

#[tokio::test(start_paused = true)]
async fn residents_of_peers_get_rules() {
    let node = TestNode::running_with(&[(2, "shop")]).await;
    node.set_residents_of(2, &[(2, "shop"), (3, "blog")]);
    settle().await;
    assert_eq!(node.host.rules.writes(), [Write::Patch]);
    assert_eq!(node.refusal(ip(1, 2), ip(2, 2)).await, None);
    assert_eq!(
        node.refusal(ip(1, 2), ip(2, 3)).await,
        Some(NO_COMMON_NETWORK)
    );
    assert_eq!(
        node.refusal(ip(1, 9), ip(2, 3)).await,
        Some(NO_COMMON_NETWORK)
    );

    node.set_residents_of(2, &[(3, "blog,heddle")]);
    settle().await;
    assert!(!node.has_rules_for(ip(2, 2)));
    assert_eq!(node.refusal(ip(1, 9), ip(2, 3)).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_failed_patch_is_followed_by_a_replacement() {
    let node = TestNode::running_with(&[(2, "shop")]).await;
    node.host.rules.fail_writes(1);
    node.host.segment.fail_writes(1);
    node.set_local(&[(2, "shop"), (3, "shop")]);
    settle().await;
    assert_eq!(
        node.host.writes(),
        (vec![Write::Replace], vec![Write::Replace])
    );
    assert!(node.has_rules_for(ip(1, 3)));
    assert!(node.has_port("closed", "veth3"));
    assert_eq!(node.problem(), None);

    node.set_local(&[(3, "shop")]);
    settle().await;
    assert_eq!(node.host.writes(), (vec![Write::Patch], vec![Write::Patch]));
}

#[tokio::test(start_paused = true)]
async fn a_failed_replacement_refuses_containers_and_is_repeated_after_a_second() {
    let node = TestNode::running_with(&[(2, "shop")]).await;
    // The patch, the replacement, and the replacement for the request.
    node.host.rules.fail_writes(3);
    node.set_local(&[(3, "shop")]);
    settle().await;
    assert!(node.problem().is_some());
    let verdict = node.admit(3, "shop").await;
    assert!(matches!(verdict, Err(Refusal::NoRules(_))), "{verdict:?}");
    // The kernel still has the rules for the former resident.
    assert_eq!(
        node.ledger_file().unwrap(),
        r#"{"10.32.1.2":[],"10.32.1.3":[]}"#
    );

    wait(999).await;
    assert_eq!(node.host.writes(), (vec![], vec![]));
    wait(2).await;
    assert_eq!(
        node.host.writes(),
        (vec![Write::Replace], vec![Write::Patch])
    );
    assert_eq!(node.problem(), None);
    assert_eq!(node.ledger_file().unwrap(), r#"{"10.32.1.3":[]}"#);
}

#[tokio::test(start_paused = true)]
async fn tables_that_cannot_be_opened_are_tried_again() {
    let node = TestNode::new();
    node.host.rest.lock().cannot_open_tables = true;
    node.set_local(&[(2, "shop")]);
    node.start().await;
    assert!(node.problem().is_some());

    node.host.rest.lock().cannot_open_tables = false;
    wait(1001).await;
    assert_eq!(node.problem(), None);
    assert!(node.has_rules_for(ip(1, 2)));
}

#[tokio::test(start_paused = true)]
async fn a_file_that_cannot_be_written_does_not_hold_back_the_rules() {
    let mut node = TestNode::new();
    node.config.run_dir.push("missing");
    node.set_local(&[(2, "shop")]);
    node.start().await;
    assert!(node.has_rules_for(ip(1, 2)));
    assert!(node.problem().unwrap().contains("cannot write it"));
}

#[tokio::test(start_paused = true)]
async fn drift_is_repaired_in_the_changed_table_only() {
    let node = TestNode::running_with(&[(2, "shop")]).await;
    node.host.rules.drift();
    node.host.report_drift();
    settle().await;
    assert_eq!(node.host.writes(), (vec![Write::Replace], vec![]));

    node.host.segment.drift();
    node.host.report_drift();
    settle().await;
    assert_eq!(node.host.writes(), (vec![], vec![Write::Replace]));
}

#[tokio::test(start_paused = true)]
async fn changed_underlay_address_replaces_the_fixed_rules() {
    let node = TestNode::running_with(&[(2, "shop")]).await;
    let before = node.host.rules.content();
    let own = node.state.shared::<OwnNode>();
    own.endpoints.send_replace(vec![OWN_ADDRESS.into()]);
    settle().await;
    assert_eq!(node.host.writes(), (vec![Write::Replace], vec![]));
    assert_ne!(node.host.rules.content(), before);
}

#[tokio::test(start_paused = true)]
async fn all_nodes_reach_the_residents() {
    let node = TestNode::running_with(&[(2, "shop")]).await;
    let endpoint = IpAddr::from([192, 0, 2, 2]);
    assert_eq!(node.refusal(ip(1, 1), ip(1, 2)).await, None);
    for stranger in [endpoint, ip(2, 0)] {
        assert_eq!(
            node.refusal(stranger, ip(1, 2)).await,
            Some(NO_COMMON_NETWORK)
        );
    }

    let peer = Node {
        name: "n2".into(),
        endpoints: vec![endpoint],
        vtep_mac: [2; 6],
        pod_cidrs: vec![cidr(2)],
        tunnel_keys: None,
        is_trusting: false,
    };
    let membership = node.state.output::<Membership>();
    membership.send_modify(|membership| membership.nodes.push(Arc::new(peer)));
    settle().await;
    assert_eq!(node.host.rules.writes(), [Write::Patch]);
    for host in [endpoint, ip(2, 0)] {
        assert_eq!(node.refusal(host, ip(1, 2)).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_container_waits_until_the_peers_know_it() {
    let node = TestNode::running_with_peer().await;
    node.set_local(&[(2, "shop")]);
    let acknowledge = async {
        wait(50).await;
        node.acknowledge(&[(2, "blog"), (3, "shop")]);
        wait(50).await;
        node.acknowledge(&[(2, "shop")]);
    };
    let (time, ()) = tokio::join!(node.admission_time(2, "shop"), acknowledge);
    assert_eq!(time, 100);
    assert_eq!(node.refusal(ip(1, 2), ip(2, 2)).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_new_container_is_closed_to_a_silent_peer_until_that_acknowledges() {
    let node = TestNode::running_with_peer().await;
    node.set_local(&[(2, "shop")]);
    assert_eq!(node.admission_time(2, "shop").await, 300);
    assert_eq!(node.refusal(ip(1, 2), ip(2, 2)).await, Some(UNACKNOWLEDGED));
    assert_eq!(node.ledger_file().unwrap(), r#"{"10.32.1.2":["n2"]}"#);
    assert_eq!(node.admission_time(2, "shop").await, 0);
    wait(1000).await;

    node.acknowledge(&[(2, "shop")]);
    settle().await;
    assert_eq!(node.ledger_file().unwrap(), r#"{"10.32.1.2":[]}"#);
    assert_eq!(node.refusal(ip(1, 2), ip(2, 2)).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_reused_address_counts_as_new() {
    let node = TestNode::running_with_peer().await;
    node.set_local(&[(2, "shop")]);
    assert_eq!(node.admission_time(2, "shop").await, 300);
    node.set_local_with_ports("other", &[(2, "shop")]);
    assert_eq!(node.admission_time(2, "shop").await, 300, "another port");
    node.set_local_with_ports("other", &[(2, "blog")]);
    assert_eq!(node.admission_time(2, "blog").await, 300, "another network");
    node.set_local_with_ports("other", &[(2, "blog of blog,wiki")]);
    assert_eq!(
        node.admission_time(2, "blog").await,
        0,
        "only a further interface"
    );
}

#[tokio::test(start_paused = true)]
async fn an_interface_in_the_default_network_waits_for_no_peer() {
    let node = TestNode::running_with_peer().await;
    node.set_local(&[(2, "heddle of heddle,shop")]);
    assert_eq!(node.admission_time(2, "heddle").await, 0);
    assert_eq!(node.ledger_file().unwrap(), r#"{"10.32.1.2":[]}"#);
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_is_down_is_not_waited_for_and_is_forgotten_when_it_leaves() {
    let node = TestNode::running_with_peer().await;
    let directory = node.state.shared::<Directory>();
    let down = NodeTable {
        is_hidden: true,
        ..entry(2, &[(2, "shop")])
    };
    directory.update(|content| content.insert("n2", down));
    node.set_local(&[(2, "shop")]);
    assert_eq!(node.admission_time(2, "shop").await, 0);
    assert_eq!(node.refusal(ip(1, 2), ip(2, 2)).await, Some(UNACKNOWLEDGED));

    directory.update(|content| content.remove("n2"));
    settle().await;
    assert_eq!(node.ledger_file().unwrap(), r#"{"10.32.1.2":[]}"#);
}

#[tokio::test(start_paused = true)]
async fn a_peer_without_residents_needs_no_rule_until_it_acknowledges() {
    let node = TestNode::new();
    node.set_residents_of(2, &[]);
    node.start().await;
    node.set_local(&[(2, "shop")]);
    assert_eq!(node.admission_time(2, "shop").await, 300);
    assert_eq!(
        node.refusal(ip(1, 2), ip(2, 2)).await,
        Some(NO_COMMON_NETWORK)
    );
}

#[tokio::test(start_paused = true)]
async fn leases_that_change_during_the_wait_are_part_of_the_same_write() {
    let node = TestNode::running_with_peer().await;
    node.set_local(&[(2, "shop")]);
    wait(100).await;
    assert!(node.host.rules.writes().is_empty());

    node.set_local(&[(2, "shop"), (3, "shop")]);
    node.acknowledge(&[(2, "shop"), (3, "shop")]);
    settle().await;
    assert_eq!(node.host.rules.writes(), [Write::Patch]);
    assert_eq!(node.refusal(ip(1, 3), ip(2, 2)).await, None);
}

#[tokio::test(start_paused = true)]
async fn the_file_keeps_the_acknowledgements_across_a_restart() {
    for (file, expected) in [
        (r#"{"10.32.1.2":[]}"#, None),
        (r#"{"10.32.1.2":["n2"]}"#, Some(UNACKNOWLEDGED)),
        ("damaged", Some(UNACKNOWLEDGED)),
    ] {
        let node = TestNode::new();
        fs::write(node.config.run_dir.join(admission::FILE), file).unwrap();
        node.set_residents_of(2, &[(2, "shop")]);
        node.set_local(&[(2, "shop")]);
        node.start().await;
        assert_eq!(node.refusal(ip(1, 2), ip(2, 2)).await, expected, "{file}");
    }
}

#[tokio::test(start_paused = true)]
async fn inherited_rules_stay_for_two_seconds_while_a_peer_is_silent() {
    let node = TestNode::new();
    node.inherit_table();
    node.set_residents_of(2, &[(2, "shop")]);
    node.start().await;
    wait(1998).await;
    assert!(node.host.rules.writes().is_empty());
    wait(2).await;
    assert_eq!(node.host.rules.writes(), [Write::Replace]);
}

#[tokio::test(start_paused = true)]
async fn inherited_rules_are_deleted_when_the_peers_have_answered_without_residents() {
    let node = TestNode::new();
    node.inherit_table();
    node.set_residents_of(2, &[]);
    node.start().await;
    assert!(node.host.rules.content().is_some());
    node.acknowledge(&[]);
    settle().await;
    assert_eq!(node.host.rules.content(), None);

    publish(&node.state.output(), LocalResidents(None));
    settle().await;
    assert_eq!(node.problem(), None, "no rule is left");
}

#[tokio::test(start_paused = true)]
async fn unreadable_leases_are_a_problem_only_with_rules() {
    let without_rules = TestNode::running_with(&[]).await;
    let with_rules = TestNode::running_with(&[(2, "shop")]).await;
    for node in [&without_rules, &with_rules] {
        publish(&node.state.output(), LocalResidents(None));
        let verdict = node.admit(9, "heddle").await;
        assert!(matches!(verdict, Err(Refusal::NoRules(_))), "{verdict:?}");
    }
    settle().await;
    assert_eq!(without_rules.problem(), None);
    assert_eq!(
        with_rules.problem().unwrap(),
        "networks: the leases of the containers cannot be read"
    );
    assert!(with_rules.has_rules_for(ip(1, 2)));
}

#[tokio::test(start_paused = true)]
async fn local_residents_without_names_are_a_problem() {
    let mut node = TestNode::new();
    node.config.names = false;
    node.set_local(&[(2, "shop")]);
    node.start().await;
    assert!(node.problem().unwrap().contains(r#""names" is false"#));
    node.set_local(&[]);
    settle().await;
    assert_eq!(node.problem(), None);
}

#[tokio::test(start_paused = true)]
async fn other_networks_need_the_source_check_and_a_matching_lease() {
    let mut unchecked = TestNode::new();
    unchecked.config.source_check = false;
    unchecked.set_local(&[(2, "shop")]);
    unchecked.start().await;
    let verdict = unchecked.admit(2, "shop").await;
    assert!(matches!(verdict, Err(Refusal::Unavailable)), "{verdict:?}");
    unchecked.admit(3, "heddle").await.unwrap();

    let node = TestNode::running_with(&[(2, "shop")]).await;
    for (host, networks) in [(2, "blog"), (2, "heddle"), (3, "shop")] {
        let verdict = node.admit(host, networks).await;
        assert!(matches!(verdict, Err(Refusal::NoLease(_))), "{verdict:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_driver_learns_the_peers_of_a_container_with_several_interfaces() {
    let node = TestNode::running_with(&[(2, "shop of blog,shop")]).await;
    node.set_residents_of(2, &[(2, "shop")]);
    settle().await;
    let residents = network_residents::read(&node.config.run_dir).unwrap();
    assert_eq!(
        format!("{residents:?}"),
        r#"{"-hosts": {10.32.1.0, 10.32.1.1, 10.32.2.0, 10.32.2.1}, "shop": {10.32.1.2, 10.32.2.2}}"#
    );
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_of_the_peer_file_is_repeated() {
    let node = TestNode::new();
    let file = node.config.run_dir.join(network_residents::FILE);
    fs::create_dir(&file).unwrap();
    node.set_local(&[(2, "shop of blog,shop")]);
    node.start().await;
    // Until then, a sweep of the connections may cause another round.
    sleep(Duration::from_secs(60)).await;

    fs::remove_dir(&file).unwrap();
    sleep(crate::core::state_files::RETRY_DELAY * 2).await;
    assert!(file.is_file());
}

#[tokio::test(start_paused = true)]
async fn sweep_ends_only_refused_connections_and_paths() {
    let node = TestNode::new();
    let allowed = [
        connection(ip(1, 2), ip(1, 3)),
        connection(ip(1, 2), OUTSIDER.into()),
        connection(OWN_ADDRESS.into(), ip(1, 2)),
        Addresses {
            responder: OWN_ADDRESS.into(),
            ..connection(ip(1, 2), ip(2, 9))
        },
    ];
    {
        let mut host = node.host.rest.lock();
        host.connections.extend(allowed);
        host.connections.push(connection(ip(2, 9), ip(1, 2)));
        host.paths.push((ip(1, 2), ip(1, 3)));
        // An outsider must not open a connection, and the direction of a path is unknown.
        host.paths.push((ip(1, 2), OUTSIDER.into()));
        host.paths.push((OUTSIDER.into(), ip(1, 2)));
    }
    node.set_local(&[(2, "shop"), (3, "shop")]);
    node.start().await;
    let host = node.host.rest.lock();
    assert_eq!(host.connections, allowed);
    assert_eq!(host.paths, [(ip(1, 2), ip(1, 3))]);
}

#[tokio::test(start_paused = true)]
async fn connection_sweeps_are_rate_limited_but_paths_are_removed_at_once() {
    let start = Instant::now();
    let node = TestNode::running_with(&[(2, "shop")]).await;
    let record_path = || node.host.rest.lock().paths.push((ip(2, 9), ip(1, 3)));
    let has_paths = || !node.host.rest.lock().paths.is_empty();
    record_path();
    node.set_local(&[(2, "shop"), (3, "shop")]);
    settle().await;
    assert!(!has_paths());

    record_path();
    wait(1000).await;
    assert!(!has_paths(), "the sweep removes the paths again");

    // The failed sweep is at 1,002 ms.
    node.host.rest.lock().cannot_sweep = true;
    node.set_local(&[(2, "shop")]);
    settle().await;
    node.host.rest.lock().cannot_sweep = false;
    wait(100_000).await;
    let sweeps = &node.host.rest.lock().sweeps;
    let times: Vec<u128> = sweeps
        .iter()
        .map(|time| (*time - start).as_millis())
        .collect();
    assert_eq!(times, [0, 500, 1002, 31_002]);
}
