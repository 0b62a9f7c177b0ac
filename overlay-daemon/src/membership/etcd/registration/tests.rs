//! Nodes with a store that executes their updates as etcd does, and views of it that lag behind.

use std::collections::BTreeMap;

use node_api::config::MembershipKind;
use proptest::prelude::*;

use super::super::messages::KeyState;
use super::*;

fn config(name: &str) -> Config {
    Config {
        node_name: name.into(),
        cluster_cidrs: vec![
            "10.32.0.0/22".parse().unwrap(),
            "fd32::/62".parse().unwrap(),
        ],
        membership: MembershipKind::Etcd,
        ..Config::default()
    }
}

/// The transactions of etcd.
#[derive(Default)]
struct Store {
    revision: i64,
    keys: BTreeMap<String, KeyState>,
    history: Vec<KeyState>,
}

impl Store {
    fn write(&mut self, key: &str, value: Option<Vec<u8>>, lease: i64) -> KeyState {
        let state = KeyState {
            key: key.to_owned(),
            value,
            revision: self.revision,
            lease,
        };
        match state.value {
            Some(_) => drop(self.keys.insert(key.to_owned(), state.clone())),
            None => drop(self.keys.remove(key)),
        }
        self.history.push(state.clone());
        state
    }

    fn update(&mut self, update: &Update) -> Vec<KeyState> {
        let current = |key: &String| {
            let missing = KeyState {
                key: key.clone(),
                value: None,
                revision: self.revision,
                lease: 0,
            };
            self.keys.get(key).cloned().unwrap_or(missing)
        };
        let is_expected = |(key, revision): &(String, i64)| {
            self.keys.get(key).map_or(0, |state| state.revision) == *revision
        };
        if !update.expected.iter().all(is_expected) {
            return update
                .expected
                .iter()
                .map(|(key, _)| current(key))
                .collect();
        }
        self.revision += 1;
        let put = update.put.iter();
        let mut written: Vec<_> = put
            .map(|(key, value, lease)| self.write(key, Some(value.clone()), *lease))
            .collect();
        written.extend(update.delete.iter().map(|key| self.write(key, None, 0)));
        written
    }

    fn expire(&mut self, lease: i64) {
        self.revision += 1;
        let keys = self.keys.values().filter(|state| state.lease == lease);
        let keys: Vec<String> = keys.map(|state| state.key.clone()).collect();
        for key in keys {
            self.write(&key, None, 0);
        }
    }
}

struct SimulatedNode {
    config: Config,
    first_name: String,
    record: NodeRecord,
    records: EtcdRecords,
    /// Number of changes that the watch has reported.
    seen: usize,
    lease: i64,
    /// The confirmed CIDRs.
    cidrs: Vec<IpNetwork>,
    /// Whether the node may assign addresses.
    is_valid: bool,
}

impl SimulatedNode {
    fn new(index: u8) -> Self {
        let name = format!("n{index}");
        Self {
            config: config(&name),
            first_name: name,
            record: NodeRecord {
                instance: format!("i{index}"),
                session: format!("s{index}"),
                endpoints: vec![[192, 0, 2, index].into()],
                key: None,
            },
            records: EtcdRecords::new("/heddle/", Vec::new()),
            seen: 0,
            lease: 1 + i64::from(index),
            cidrs: Vec::new(),
            is_valid: false,
        }
    }

    fn receive(&mut self, store: &Store, count: usize) {
        let new = store.history.iter().skip(self.seen).take(count);
        for state in new {
            self.records.apply(state.clone());
            self.seen += 1;
        }
    }

    /// Evaluates the known keys once. Returns whether the registration is complete, or why it
    /// cannot be completed.
    fn step(&mut self, store: &mut Store) -> Result<bool, RegistrationObstacle> {
        let own = OwnRegistration {
            record: &self.record,
            values: OwnValues::encode(&self.config.node_name, &self.record).unwrap(),
            cidrs: &self.cidrs,
            last_name: Some(&self.first_name),
            presence: self.lease,
            ownership: self.lease,
        };
        let Some(update) = next_update(&self.records, &own, &self.config)? else {
            self.cidrs = own_cidrs(&self.records, &own, &self.config);
            self.is_valid = true;
            return Ok(true);
        };
        for state in store.update(&update) {
            self.records.apply(state);
        }
        Ok(false)
    }

    fn settle(&mut self, store: &mut Store) -> Result<(), RegistrationObstacle> {
        for _ in 0..100 {
            self.receive(store, usize::MAX);
            if self.step(store)? {
                return Ok(());
            }
        }
        panic!(
            "{} does not settle: {:?}",
            self.config.node_name, self.records
        );
    }
}

fn check_owners(nodes: &[SimulatedNode]) {
    let mut owners = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.is_valid) {
        for cidr in &node.cidrs {
            let other = owners.insert(*cidr, &node.config.node_name);
            assert_eq!(
                other, None,
                "{cidr} is also owned by {}",
                node.config.node_name
            );
        }
    }
}

#[derive(Clone, Debug)]
enum Event {
    Step(usize),
    Receive(usize, usize),
    /// The node has had no contact to etcd for the quarantine. It has stopped to assign addresses
    /// before.
    Expire(usize),
}

fn event() -> impl Strategy<Value = Event> {
    let node = 0..6_usize;
    prop_oneof![
        8 => node.clone().prop_map(Event::Step),
        4 => (node.clone(), 1..5_usize).prop_map(|(node, count)| Event::Receive(node, count)),
        1 => node.prop_map(Event::Expire),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Six nodes compete for four node CIDRs in each address family.
    #[test]
    fn no_cidr_has_two_owners(events in prop::collection::vec(event(), 0..200)) {
        let mut store = Store::default();
        let mut nodes: Vec<_> = (0..6).map(SimulatedNode::new).collect();
        for event in events {
            match event {
                Event::Step(node) => drop(nodes[node].step(&mut store)),
                Event::Receive(node, count) => nodes[node].receive(&store, count),
                Event::Expire(node) => {
                    nodes[node].is_valid = false;
                    store.expire(nodes[node].lease);
                    nodes[node].lease += 10;
                }
            }
            check_owners(&nodes);
        }
        let results: Vec<_> = nodes.iter_mut().map(|node| node.settle(&mut store)).collect();
        check_owners(&nodes);
        prop_assert!(results.iter().all(|result| matches!(result, Ok(()) | Err(RegistrationObstacle::Exhausted))));
        // No node is left without CIDRs while there is one of each address family.
        let claims = store.keys.keys().filter(|key| key.starts_with("/heddle/claims/"));
        let (v6, v4): (Vec<_>, Vec<_>) = claims.partition(|key| key.contains("::"));
        prop_assert!(v4.len() == 4 || v6.len() == 4, "{v4:?} {v6:?} {results:?}");
    }
}

#[test]
fn lost_claims_are_claimed_again() {
    let mut store = Store::default();
    let mut node = SimulatedNode::new(1);
    node.settle(&mut store).unwrap();
    let cidrs = node.cidrs.clone();
    assert_eq!(cidrs.len(), 2);
    // etcd has lost its data, and another node comes first.
    let mut store = Store::default();
    node.records = EtcdRecords::new("/heddle/", Vec::new());
    node.seen = 0;
    SimulatedNode::new(2).settle(&mut store).unwrap();
    node.settle(&mut store).unwrap();
    assert_eq!(node.cidrs, cidrs);
}

#[test]
fn running_node_keeps_its_name() {
    let mut store = Store::default();
    let mut node = SimulatedNode::new(1);
    node.settle(&mut store).unwrap();
    let address = node.record.endpoints.clone();
    let mut other = SimulatedNode::new(2);
    other.config = config("n1");
    assert_eq!(
        other.settle(&mut store),
        Err(RegistrationObstacle::DuplicateName(address.clone()))
    );
    // A copy of the disk.
    other.record.instance.clone_from(&node.record.instance);
    assert_eq!(
        other.settle(&mut store),
        Err(RegistrationObstacle::DuplicateName(address))
    );
    // A restarted daemon replaces its own record.
    node.record.session = "later".into();
    node.lease = 50;
    node.settle(&mut store).unwrap();
    store.expire(50);
    assert_eq!(other.settle(&mut store), Ok(()));
    assert_eq!(other.cidrs, node.cidrs);
}

#[test]
fn reserved_cidr_is_taken_over_by_its_address() {
    let mut store = Store {
        revision: 1,
        ..Store::default()
    };
    let reserved = |address: &str| format!(r#"{{"node":"{address}"}}"#).into_bytes();
    store.write(
        "/heddle/claims/10.32.3.0/24",
        Some(reserved("192.0.2.1")),
        0,
    );
    store.write(
        "/heddle/claims/10.32.2.0/24",
        Some(reserved("192.0.2.9")),
        0,
    );
    let mut node = SimulatedNode::new(1);
    node.settle(&mut store).unwrap();
    assert_eq!(node.cidrs[0].to_string(), "10.32.3.0/24");
    let other: Vec<_> = (2..4)
        .map(SimulatedNode::new)
        .map(|mut node| node.settle(&mut store))
        .collect();
    assert_eq!(other, [Ok(()), Ok(())]);
    assert_eq!(
        SimulatedNode::new(4).settle(&mut store),
        Err(RegistrationObstacle::Exhausted)
    );
    // `heddle forget` releases a reservation.
    node.receive(&store, usize::MAX);
    for update in forget(&node.records, "192.0.2.9", "/heddle") {
        store.update(&update);
    }
    assert_eq!(SimulatedNode::new(4).settle(&mut store), Ok(()));
}

#[test]
fn other_cluster_cidrs_are_rejected() {
    let mut store = Store::default();
    SimulatedNode::new(1).settle(&mut store).unwrap();
    let mut node = SimulatedNode::new(2);
    node.config.node_prefix_v4 = 25;
    let other = config("n1").cluster_identity();
    assert_eq!(
        node.settle(&mut store),
        Err(RegistrationObstacle::OtherCluster(other))
    );
}

#[test]
fn renamed_node_keeps_its_cidrs() {
    let mut store = Store::default();
    let mut node = SimulatedNode::new(1);
    node.settle(&mut store).unwrap();
    let cidrs = node.cidrs.clone();
    node.config = config("renamed");
    node.settle(&mut store).unwrap();
    assert_eq!(node.cidrs, cidrs);
    assert_eq!(node.records.claims.len(), 2);
    assert_eq!(Vec::from_iter(node.records.nodes.keys()), ["renamed"]);
}

#[test]
fn restored_claim_of_an_absent_node_yields_to_the_running_one() {
    let mut store = Store::default();
    let mut absent = SimulatedNode::new(1);
    absent.settle(&mut store).unwrap();
    store.expire(absent.lease);
    let mut node = SimulatedNode::new(2);
    node.cidrs.clone_from(&absent.cidrs);
    node.settle(&mut store).unwrap();
    assert_eq!(node.cidrs, absent.cidrs);
}
