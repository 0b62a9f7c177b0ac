//! Datagrams of version 1, which has no signatures.

use super::*;

const KEY: &str = "a key of version 1";

/// Sent by node-1 with that version.
fn datagram() -> Vec<u8> {
    include_bytes!("fixtures/version-1.datagram").to_vec()
}

/// Node 0, which has been upgraded and knows the nodes 1 and 2 from its state file.
fn upgraded(key: &str) -> Net {
    let mut state: PersistentState =
        serde_json::from_str(include_str!("fixtures/gossip.json")).unwrap();
    let mut second = state.known[0].clone();
    (second.node.name, second.address) = ("node-2".into(), address(2));
    state.known.push(second);
    let mut net = Net::new();
    net.disks.insert(0, state);
    net.start(0, &[key]);
    net
}

fn receive(net: &mut Net, bytes: Vec<u8>) {
    let from = address(1);
    net.command(0, Input::Datagram { from, bytes });
}

fn older(net: &Net) -> Vec<&str> {
    net.nodes[&0].older_peers(net.time())
}

#[test]
fn peers_are_listed_as_older_until_they_are_upgraded() {
    let mut net = upgraded(KEY);
    assert!(older(&net).is_empty());
    receive(&mut net, datagram());
    assert_eq!(older(&net), ["node-1", "node-2"]);
    assert_eq!((net.alive(0), net.nodes[&0].counters().version), (1, 1));
    net.run(20);
    net.start(1, &[KEY]);
    net.run(20);
    assert_eq!(older(&net), ["node-2"]);
    net.nodes.remove(&1);
    net.run(60);
    assert_eq!(older(&net), ["node-2"]);
}

#[test]
fn replayed_datagram_does_not_count() {
    let mut net = upgraded(KEY);
    receive(&mut net, datagram());
    net.run(601);
    receive(&mut net, datagram());
    assert!(older(&net).is_empty());
}

#[test]
fn datagram_that_is_not_authentic_does_not_count() {
    let mut net = upgraded("another key");
    receive(&mut net, datagram());
    assert!(older(&net).is_empty());
    let mut net = upgraded(KEY);
    for index in 1..datagram().len() {
        let mut altered = datagram();
        altered[index] ^= 1;
        receive(&mut net, altered);
        receive(&mut net, datagram()[..index].to_vec());
    }
    assert!(older(&net).is_empty());
}
