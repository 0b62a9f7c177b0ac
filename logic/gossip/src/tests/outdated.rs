//! Nodes whose release is too old to gossip with.

use super::*;
use crate::record::FIRST_VERSION;
use crate::wire::{Buckets, ClaimRequest, Message, Terms};

const SESSION: u64 = 1_700_000_000_000_000;
const SLOT: u32 = 9;
const OUTDATED: u32 = FIRST_VERSION - 1;

fn cluster() -> Net {
    let mut net = Net::new();
    (0..3).for_each(|node| net.start(node, &["k"]));
    net.run(15);
    assert!(net.disks[&0].grants.iter().all(|it| it.slot != SLOT));
    net
}

/// The record of node 6, which publishes [`SLOT`].
fn record_with_version(version: u32) -> Record {
    let mut record = record("node-6", 6, SESSION, 6);
    record.version = version;
    record.slot = Some(SLOT);
    record.sign(&private_key(6));
    record
}

/// Sends the messages from node 6 to node 0, with the session number [`SESSION`].
fn send_in_session(net: &mut Net, messages: &[Message]) {
    let keys = [Key::from_secret(b"k")];
    let mut seal = seal::Seal::new(&keys, "test", "node-6".into(), private_key(6));
    seal.set_session(SESSION);
    for message in messages {
        let payload = message.encode().unwrap();
        let bytes = seal.seal(&payload, address(0).ip()).unwrap();
        let from = address(6);
        net.command(0, Input::Datagram { from, bytes });
    }
}

fn digest(version: u32) -> Message {
    Message::Digest {
        own: Box::new(record_with_version(version)),
        buckets: Buckets([0; record::BUCKETS]),
    }
}

fn claim(owner: &str, session: u64) -> Message {
    Message::Claim(ClaimRequest {
        owner: owner.into(),
        instance: 66,
        session,
        slot: SLOT,
        attempt: 1,
        sent: 0,
        elector: address(0),
        terms: Terms::default(),
    })
}

fn is_slot_granted(net: &Net) -> bool {
    net.disks[&0].grants.iter().any(|grant| grant.slot == SLOT)
}

fn outdated_peers(net: &Net) -> Vec<&str> {
    net.nodes[&0].outdated_peers(net.time())
}

/// A cluster to which node 7 has relayed the outdated record of node 6.
fn cluster_with_relayed_record() -> Net {
    let mut net = cluster();
    let records = vec![record_with_version(OUTDATED)];
    send_as(&mut net, 7, 0, &Message::Updates(records));
    net
}

#[test]
fn outdated_session_is_dropped_counted_and_named() {
    let mut net = cluster();
    let sent = net.sent.len();
    send_in_session(&mut net, &[digest(OUTDATED), claim("node-6", SESSION)]);
    assert_eq!(net.sent.len(), sent);
    assert_eq!(net.nodes[&0].counters().version, 2);
    assert_eq!(outdated_peers(&net), ["node-6"]);
    assert!(!is_slot_granted(&net) && member_record(&net, 0, "node-6").is_none());
    net.run(601);
    assert!(outdated_peers(&net).is_empty());
}

#[test]
fn current_and_higher_versions_are_accepted() {
    for version in [FIRST_VERSION, FIRST_VERSION | 1 << 27, 1 << 31] {
        let mut net = cluster();
        send_in_session(&mut net, &[digest(version), claim("node-6", SESSION)]);
        assert_eq!(net.nodes[&0].counters().version, 0);
        assert!(is_slot_granted(&net) && member_record(&net, 0, "node-6").is_some());
    }
}

#[test]
fn relayed_record_is_kept_and_reserves_its_slot() {
    let mut net = cluster_with_relayed_record();
    let member = member_record(&net, 0, "node-6").unwrap();
    assert_eq!(member.state, Liveness::Down);
    send_as(&mut net, 8, 0, &claim("node-8", SESSION));
    assert!(!is_slot_granted(&net));
    net.run(30);
    assert!(member_record(&net, 2, "node-6").is_some());
    assert_eq!(net.nodes[&0].counters().version, 0);
    assert!(outdated_peers(&net).is_empty());
}

#[test]
fn outdated_member_gets_no_seat_and_blocks_no_change() {
    let mut net = cluster_with_relayed_record();
    let refusal = net.nodes[&0].check_electors(&[address(6)], net.time());
    assert_eq!(refusal, Err(Refusal::AbsentElectors(vec![address(6)])));
    assert_eq!(net.nodes[&0].check_rotation(AbsentNodes::Exclude), Ok(()));
    net.command(0, Input::ChangeElectors(vec![address(1)]));
    net.run(12);
    assert_eq!(net.nodes[&2].electors(net.time()).list.number, 1);
}

#[test]
fn warning_ends_when_the_node_is_forgotten() {
    let mut net = cluster_with_relayed_record();
    send_in_session(&mut net, &[claim("node-6", SESSION)]);
    assert_eq!(outdated_peers(&net), ["node-6"]);
    net.command(0, Input::Forget("node-6".into()));
    assert!(outdated_peers(&net).is_empty());
}

/// The upgraded node's peers still have its outdated record, and send that record back to it.
#[test]
fn upgraded_node_is_accepted_with_its_slot() {
    let mut net = cluster_with_relayed_record();
    send_in_session(&mut net, &[digest(OUTDATED)]);
    assert_eq!(outdated_peers(&net), ["node-6"]);
    net.run(30);
    let state = PersistentState {
        instance: 66,
        private_key: Some(private_key(6)),
        session: SESSION,
        claim: Some(Claim {
            slot: SLOT,
            attempt: 1,
        }),
        last_attempt: 1,
        ..PersistentState::default()
    };
    net.disks.insert(6, state);
    net.start(6, &["k"]);
    net.run(15);
    assert!(outdated_peers(&net).is_empty());
    assert_eq!((net.alive(0), net.alive(6)), (4, 4));
    assert_eq!(net.nodes[&6].claim(), ClaimState::Held { slot: SLOT });
    assert_eq!(net.nodes[&0].counters().version, 1);
    assert_eq!(net.nodes[&6].counters().version, 0);
}
