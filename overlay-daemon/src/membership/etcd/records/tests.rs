use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

const PREFIX: &str = "/heddle/";

fn state(key: &str, value: Option<&str>, revision: i64) -> KeyState {
    KeyState {
        key: format!("{PREFIX}{key}"),
        value: value.map(|value| value.as_bytes().to_vec()),
        revision,
        lease: 0,
    }
}

#[test]
fn node_has_the_cidrs_of_its_claims_only() {
    let own = r#"{"node":"n1","instance":"a"}"#;
    let records = EtcdRecords::new(
        PREFIX,
        vec![
            state("claims/10.32.1.0/24", Some(own), 1),
            state("claims/fd32:0:0:1::/64", Some(own), 1),
            state(
                "claims/10.32.2.0/24",
                Some(r#"{"node":"n1","instance":"b"}"#),
                1,
            ),
            state("claims/10.32.3.0/24", Some(r#"{"node":"192.0.2.1"}"#), 1),
            state(
                "nodes/n1",
                Some(r#"{"instance":"a","session":"s","endpoints":["192.0.2.1"]}"#),
                1,
            ),
            state(
                "nodes/n2",
                Some(r#"{"instance":"a","session":"s","endpoints":["192.0.2.2"]}"#),
                1,
            ),
        ],
    );
    let (nodes, rejected) = records.evaluate();
    let cidrs = |node: &Arc<Node>| {
        node.pod_cidrs
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
    };
    assert_eq!(cidrs(&nodes[0]), ["10.32.1.0/24", "fd32:0:0:1::/64"]);
    assert_eq!(cidrs(&nodes[1]), [""; 0]);
    assert!(rejected.is_empty());
}

#[test]
fn malformed_keys_and_values_have_no_effect() {
    let mut records = EtcdRecords::new(PREFIX, Vec::new());
    let values = [
        "",
        "null",
        "[]",
        "{}",
        "\0",
        "{\"node\":7}",
        r#"{"instance":"a","session":"s","endpoints":["x"]}"#,
    ];
    let keys = [
        "",
        "claims",
        "claims/",
        "claims/x",
        "claims/10.32.1.7/24",
        "claims/10.32.1.0",
        "claims/010.32.1.0/24",
        "nodes",
        "x/y",
    ];
    for (key, value) in keys.iter().flat_map(|key| values.map(|value| (key, value))) {
        records.apply(state(key, Some(value), 1));
    }
    let other_prefix = KeyState {
        key: "/registry/nodes/n1".into(),
        ..state("", Some("{}"), 1)
    };
    records.apply(other_prefix);
    assert_eq!(records, EtcdRecords::new(PREFIX, Vec::new()));

    // A malformed claim still occupies its CIDR, and a malformed record is reported under a
    // printable name.
    let mut records = EtcdRecords::new(PREFIX, Vec::new());
    for value in values {
        records.apply(state("claims/10.32.1.0/24", Some(value), 1));
        records.apply(state("nodes/n\u{1b}[2J", Some(value), 1));
        assert_eq!(records.claims.len(), 1);
        let (nodes, rejected) = records.evaluate();
        assert!(nodes.is_empty());
        let expected = [(r"n\u{1b}[2J".to_owned(), InvalidNode::MalformedRecord)];
        assert_eq!(rejected, BTreeMap::from(expected));
    }
}

/// A change: one of three keys gets a new value or is deleted.
fn history() -> impl Strategy<Value = Vec<(u8, Option<u8>)>> {
    prop::collection::vec((0..3_u8, prop::option::of(0..4_u8)), 0..20)
}

proptest! {
    /// The answer to an own write contains the state of a key before the watch reports the changes
    /// that led to it.
    #[test]
    fn key_states_that_arrive_before_the_watch_do_not_change_the_result(
        history in history(),
        early in prop::collection::vec((0..20_usize, 0..20_usize), 0..8),
    ) {
        let changes: Vec<KeyState> = (1..).zip(&history).map(|(revision, (key, value))| {
            let value = value.map(|value| value.to_string());
            state(&format!("owners/{key}"), value.as_deref(), revision)
        }).collect();
        let mut records = EtcdRecords::new(PREFIX, Vec::new());
        for (position, change) in changes.iter().enumerate() {
            for (_, later) in early.iter().filter(|(at, _)| *at == position) {
                if let Some(later) = changes.get(*later).filter(|later| later.revision > change.revision) {
                    records.apply(later.clone());
                }
            }
            records.apply(change.clone());
        }
        let mut last = BTreeMap::new();
        for change in changes {
            last.insert(change.key.clone(), change);
        }
        prop_assert_eq!(records, EtcdRecords::new(PREFIX, last.into_values().collect()));
    }

    #[test]
    fn arbitrary_states_are_accepted(keys in prop::collection::vec((".*", prop::collection::vec(any::<u8>(), 0..40), any::<i64>()), 0..10)) {
        let keys = keys.into_iter().map(|(key, value, revision)| KeyState {
            key: format!("{PREFIX}{key}"),
            value: Some(value),
            revision,
            lease: revision,
        });
        EtcdRecords::new(PREFIX, keys.collect()).evaluate();
    }
}
