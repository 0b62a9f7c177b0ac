//! Tests of conflicts between existing and new nodes.

use super::*;
use crate::names::vtep_mac;

const GRACE: Duration = Duration::from_secs(300);

fn node(name: &str, host: u8, index: u8) -> Arc<Node> {
    Arc::new(Node {
        name: name.into(),
        endpoints: vec![[192, 0, 2, host].into()],
        vtep_mac: vtep_mac(name),
        pod_cidrs: vec![format!("10.32.{index}.0/24").parse().unwrap()],
        tunnel_keys: None,
        is_trusting: false,
    })
}

/// A tracker that knows the nodes b and c.
fn tracker(now: Instant) -> ViewTracker {
    let mut tracker = ViewTracker::new(vec!["10.32.0.0/16".parse().unwrap()], GRACE);
    let view = tracker.update(&[node("b", 2, 2), node("c", 3, 3)], &BTreeMap::new(), now);
    assert_eq!(view.nodes().count(), 2);
    tracker
}

#[test]
fn new_node_cannot_take_over_an_address_or_a_cidr() {
    let now = Instant::now();
    for hostile in [node("a", 2, 1), node("a", 1, 2)] {
        let mut tracker = tracker(now);
        let nodes = [hostile, node("b", 2, 2), node("c", 3, 3)];
        let view = tracker.update(&nodes, &BTreeMap::new(), now);
        assert_eq!(view.node("b"), Some(&*nodes[1]));
        assert!(view.node("a").is_none() && view.conflict("a").is_some());
        // After the node is gone, its address and CIDR are available.
        let view = tracker.update(&[nodes[0].clone(), nodes[2].clone()], &BTreeMap::new(), now);
        assert_eq!(view.node("a"), Some(&*nodes[0]));
    }
}

#[test]
fn existing_node_with_a_conflicting_change_keeps_its_previous_data_for_the_grace_period() {
    let now = Instant::now();
    let mut tracker = tracker(now);
    let nodes = [node("b", 3, 2), node("c", 3, 3)];
    let view = tracker.update(&nodes, &BTreeMap::new(), now);
    assert_eq!(view.node("b"), Some(&*node("b", 2, 2)));
    assert_eq!(view.node("c"), Some(&*nodes[1]));
    assert!(view.conflict("b").is_some());
    let end = tracker.next_expiry(now).unwrap();
    assert_eq!(end, now + GRACE);
    // Further updates do not extend the period.
    tracker.update(&nodes, &BTreeMap::new(), now + GRACE / 2);
    let view = tracker.update(&nodes, &BTreeMap::new(), end);
    assert_eq!((view.node("b"), tracker.next_expiry(end)), (None, None));
    // A valid change ends the conflict.
    let view = tracker.update(&[node("b", 4, 2), node("c", 3, 3)], &BTreeMap::new(), end);
    assert!(view.node("b").is_some() && view.conflicts().next().is_none());
}

#[test]
fn rejected_node_keeps_its_previous_data_for_the_grace_period() {
    let now = Instant::now();
    let mut tracker = tracker(now);
    let reason = InvalidNode::ForeignEndpoint([192, 0, 2, 66].into());
    let rejected = BTreeMap::from([("b".to_owned(), reason)]);
    let others = [node("c", 3, 3)];
    let view = tracker.update(&others, &rejected, now);
    assert_eq!(view.node("b"), Some(&*node("b", 2, 2)));
    assert!(view.conflict("b").is_some());
    let view = tracker.update(&others, &rejected, now + GRACE);
    assert!(view.node("b").is_none() && view.conflict("b").is_some());
}
