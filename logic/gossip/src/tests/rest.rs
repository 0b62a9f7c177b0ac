//! Idle nodes whose peers the overlay's probes confirm.

use super::*;

const NODES: u8 = 5;

/// Tells a node that the probes confirm all other running nodes.
fn confirm(net: &mut Net, node: u8) {
    let others = net.nodes.keys().filter(|other| **other != node);
    let input = Input::SetConfirmed(others.map(|other| format!("node-{other}")).collect());
    net.command(node, input);
}

/// Builds a cluster in which the first `resting` nodes are idle and rest between rounds. The other
/// nodes get no confirmations from the overlay's probes, so they gossip at the full rate.
fn settled(resting: u8) -> Net {
    let mut net = Net::new();
    (0..NODES).for_each(|node| net.start(node, &["k"]));
    (0..resting).for_each(|node| confirm(&mut net, node));
    net.run(25);
    net.sent.clear();
    net
}

fn state(net: &Net, observer: u8, node: u8) -> Liveness {
    let mut members = net.nodes[&observer].nodes();
    let member = members.find(|member| member.address == address(node));
    member.unwrap().state
}

#[test]
fn resting_nodes_send_less_than_a_seventh_of_busy_nodes_traffic() {
    let [busy, resting] = [0, NODES].map(|resting| {
        let mut net = settled(resting);
        net.run(30);
        net.sent.iter().map(|sent| sent.2.len()).sum::<usize>()
    });
    assert!(resting * 7 < busy, "{resting} and {busy} bytes");
}

#[test]
fn busy_nodes_never_suspect_resting_ones() {
    let mut net = settled(NODES / 2);
    for _ in 0..30 {
        net.run(1);
        assert!((0..NODES).all(|node| net.alive(node) == usize::from(NODES)));
    }
}

#[test]
fn doubt_of_one_node_reveals_a_dead_one_to_all() {
    for dead in [1, NODES - 1] {
        let mut net = settled(NODES);
        net.nodes.remove(&dead);
        confirm(&mut net, 0);
        net.run(1);
        assert_eq!(state(&net, 0, dead), Liveness::Suspect);
        net.run(6);
        let mut observers = net.nodes.keys();
        assert!(observers.all(|node| state(&net, *node, dead) == Liveness::Down));
    }
}

#[test]
fn doubt_about_a_running_node_changes_nothing() {
    let mut net = settled(NODES);
    let input = Input::SetConfirmed(["node-1".to_owned()].into());
    net.command(0, input);
    for _ in 0..5 {
        net.run(1);
        assert_eq!(net.alive(0), usize::from(NODES));
    }
}
