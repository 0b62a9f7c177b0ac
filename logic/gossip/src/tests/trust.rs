//! Tests the `is_trusting` flag, which a record carries in the lowest bit of its version, and the
//! tests of peers' addresses.

use super::*;

fn start_pair() -> Net {
    let mut net = Net::new();
    net.start(0, &["k"]);
    net.start_changed(1, |settings| settings.is_trusting = true);
    net.run(5);
    net
}

fn is_trusting(net: &Net, name: &str) -> bool {
    member_record(net, 0, name).unwrap().node.is_trusting
}

#[test]
fn peers_follow_every_change_of_trust() {
    let mut net = start_pair();
    assert!(is_trusting(&net, "node-1") && !is_trusting(&net, "node-0"));
    for wanted in [false, true, false, true] {
        let input = Input::SetEndpoints {
            endpoints: vec![address(1).ip()],
            is_trusting: wanted,
        };
        net.command(1, input);
        net.run(3);
        assert_eq!(is_trusting(&net, "node-1"), wanted);
    }
}

#[test]
fn trust_survives_other_changes_and_the_state_file() {
    let mut net = start_pair();
    net.command(1, Input::SetTunnelKeys(Some(TunnelKeys::new([1; 32]))));
    net.run(3);
    net.command(0, Input::Flush);
    net.nodes.remove(&1);
    let stored = serde_json::to_string(&net.disks[&0]).unwrap();
    net.disks.insert(0, serde_json::from_str(&stored).unwrap());
    net.start(0, &["k"]);
    let node = member_record(&net, 0, "node-1").unwrap().node;
    assert!(node.is_trusting && node.tunnel_keys.is_some());
}

#[test]
fn odd_version_of_a_node_without_the_bit_is_not_trusting() {
    let mut record = record("node-6", 6, 1, 6);
    record.version += 1;
    assert!(!record.is_trusting());
}

#[test]
fn address_counts_as_answered_only_after_a_reply_to_the_current_test() {
    let mut net = start_pair();
    let tested = std::collections::BTreeSet::from([address(1).ip()]);
    net.command(0, Input::TestAddresses(tested.clone()));
    net.run(1);
    assert_eq!(net.nodes[&0].answered_addresses(), &tested);

    net.command(1, Input::Flush);
    net.nodes.remove(&1);
    net.command(0, Input::TestAddresses(tested.clone()));
    net.run(20);
    assert!(net.nodes[&0].answered_addresses().is_empty());

    net.start(1, &["k"]);
    net.run(3);
    assert_eq!(net.nodes[&0].answered_addresses(), &tested);
}
