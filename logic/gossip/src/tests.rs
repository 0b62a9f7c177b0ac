//! Tests of the whole protocol: nodes that exchange datagrams in memory.

mod commands;
mod hostile_member;
mod identity;
mod lines;
mod members;
mod migration;
mod nat;
mod outdated;
mod rest;
mod trust;
mod untrusted_input;
mod wire_format;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnetwork::IpNetwork;
use proptest::prelude::*;

use super::*;

const PORT: u16 = 6784;

fn address(node: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node], PORT))
}

fn settings(node: u8, keys: &[&str]) -> Settings {
    Settings {
        name: format!("node-{node}"),
        listen_port: PORT,
        endpoints: vec![address(node).ip()],
        vtep_mac: [2, 0, 0, 0, 0, node],
        pod_cidrs: Vec::new(),
        tunnel_keys: None,
        is_trusting: false,
        reach: Reach::Local,
        discovers_address: false,
        has_automatic_electors: false,
        grace: Duration::from_secs(300),
        electors: vec![address(0), address(1), address(2)],
        written_electors: Vec::new(),
        cluster: "test".into(),
        keys: keys
            .iter()
            .map(|key| Key::from_secret(key.as_bytes()))
            .collect(),
        slots: 16,
        quarantine: Settings::QUARANTINE,
        keeps_slots: true,
        seed: [node; 32],
    }
}

/// The private key of a node that these tests simulate.
fn private_key(node: u8) -> PrivateKey {
    PrivateKey::new([node; 32])
}

/// A datagram from a node that these tests simulate.
fn opened(node: u8, payload: &[u8]) -> seal::Opened {
    seal::Opened {
        sender: format!("node-{node}"),
        session: 0,
        key: private_key(node).public(),
        payload: payload.to_vec(),
    }
}

/// Nodes with a network that delivers datagrams immediately.
struct Net {
    nodes: BTreeMap<u8, Gossip>,
    disks: BTreeMap<u8, PersistentState>,
    now: Duration,
    /// All datagrams sent so far: source, destination, content.
    sent: Vec<(SocketAddr, SocketAddr, Vec<u8>)>,
}

impl Net {
    fn new() -> Self {
        Self {
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            now: Duration::ZERO,
            sent: Vec::new(),
        }
    }

    fn time(&self) -> Time {
        Time {
            monotonic: self.now,
            wall: Duration::from_secs(1_790_000_000) + self.now,
        }
    }

    fn start(&mut self, node: u8, keys: &[&str]) {
        self.start_with(node, settings(node, keys));
    }

    fn start_changed(&mut self, node: u8, change: impl Fn(&mut Settings)) {
        let mut settings = settings(node, &["k"]);
        change(&mut settings);
        self.start_with(node, settings);
    }

    fn start_with(&mut self, node: u8, settings: Settings) {
        let (gossip, outputs) = Gossip::new(settings, self.disks.get(&node).cloned(), self.time());
        self.nodes.insert(node, gossip);
        self.carry_out(node, outputs);
    }

    fn command(&mut self, node: u8, input: Input) {
        let now = self.time();
        let outputs = self.nodes.get_mut(&node).unwrap().handle(input, now);
        self.carry_out(node, outputs);
    }

    fn carry_out(&mut self, node: u8, outputs: Vec<Output>) {
        let mut sent = Vec::new();
        for output in outputs {
            match output {
                Output::Send { to, bytes, .. } => sent.push((address(node), to, bytes)),
                Output::Store(stored) => drop(self.disks.insert(node, *stored)),
                Output::Changed => {}
            }
        }
        for (from, to, bytes) in sent {
            self.sent.push((from, to, bytes.clone()));
            let now = self.time();
            // The seat of a replaced elector has a transit address.
            let Some(to) = (0..=255).find(|node| address(*node) == to) else {
                continue;
            };
            if let Some(gossip) = self.nodes.get_mut(&to) {
                let outputs = gossip.handle(Input::Datagram { from, bytes }, now);
                self.carry_out(to, outputs);
            }
        }
    }

    fn run(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while let Some((node, at)) = self
            .nodes
            .iter()
            .map(|(node, gossip)| (*node, gossip.next_tick()))
            .min_by_key(|next| next.1)
            && at <= end
        {
            self.now = self.now.max(at);
            let now = self.time();
            let outputs = self.nodes.get_mut(&node).unwrap().handle(Input::Tick, now);
            self.carry_out(node, outputs);
        }
        self.now = end;
    }

    fn alive(&self, node: u8) -> usize {
        self.nodes[&node]
            .nodes()
            .filter(|member| member.state == Liveness::Alive)
            .count()
    }
}

#[test]
fn nodes_discover_each_other_and_own_different_slots() {
    let mut net = Net::new();
    (0..3).for_each(|node| net.start(node, &["k"]));
    net.run(5);
    let mut slots = Vec::new();
    for node in 0..3 {
        assert_eq!(net.alive(node), 3);
        let ClaimState::Held { slot } = net.nodes[&node].claim() else {
            panic!()
        };
        assert!(net.nodes[&node].may_assign_addresses(net.time()));
        slots.push(slot);
    }
    slots.sort_unstable();
    slots.dedup();
    assert_eq!(slots.len(), 3);
    // Every datagram fits into the minimum MTU of IPv6, and none contains a name in clear text.
    for (.., bytes) in &net.sent {
        assert!(bytes.len() <= 1280 - 48);
        assert!(!bytes.windows(5).any(|part| part == b"node-"));
    }
}

#[test]
fn leaving_node_is_down_for_its_peers_and_keeps_its_slot() {
    let mut net = Net::new();
    (0..3).for_each(|node| net.start(node, &["k"]));
    net.run(5);
    let claim = net.disks[&2].claim;
    assert!(claim.is_some());
    net.command(2, Input::Leave);
    net.nodes.remove(&2);
    net.run(3);
    assert_eq!((net.alive(0), net.alive(1)), (2, 2));
    // It restarts without a reachable elector and may assign addresses immediately.
    (0..2).for_each(|node| drop(net.nodes.remove(&node)));
    net.start(2, &["k"]);
    assert_eq!(
        net.nodes[&2].claim(),
        ClaimState::Held {
            slot: claim.unwrap().slot
        }
    );
}

#[test]
fn nodes_with_different_keys_ignore_each_other() {
    let mut net = Net::new();
    net.start(0, &["k"]);
    net.start(1, &["k", "new"]);
    net.start(2, &["other"]);
    net.run(5);
    assert_eq!((net.alive(0), net.alive(1), net.alive(2)), (2, 2, 1));
    assert!(net.nodes[&0].counters().wrong_key > 0);
    assert!(matches!(
        net.nodes[&2].claim(),
        ClaimState::Searching {
            slot: Some(_),
            tried: 0
        }
    ));
}

#[test]
fn replayed_datagrams_have_no_effect() {
    let mut net = Net::new();
    (0..3).for_each(|node| net.start(node, &["k"]));
    net.run(5);
    let (sent, now) = (net.sent.clone(), net.time());
    for (from, _, bytes) in sent {
        for node in 0..3 {
            let gossip = net.nodes.get_mut(&node).unwrap();
            let before = gossip.counters();
            let to_others = from == address(node);
            let outputs = gossip.handle(
                Input::Datagram {
                    from,
                    bytes: bytes.clone(),
                },
                now,
            );
            // A datagram that was sent to another node is not a replay here.
            let after = gossip.counters();
            assert!(
                to_others
                    || after.replay > before.replay
                    || outputs
                        .iter()
                        .all(|output| !matches!(output, Output::Store(_)))
            );
        }
    }
    assert_eq!(net.alive(0), 3);
}

/// The node that was there first keeps the name, until it is gone.
#[test]
fn second_node_with_a_name_waits_for_the_first() {
    let mut net = Net::new();
    (0..5).for_each(|node| net.start(node, &["k"]));
    net.run(3);
    net.start_changed(9, |settings| settings.name = "node-4".into());
    net.run(10);
    assert_eq!(
        net.nodes[&9].name_conflict(),
        Some(NameConflict::LostTo(address(4)))
    );
    assert_eq!(net.nodes[&0].name_conflict(), None);
    let known = |net: &Net| member_record(net, 0, "node-4").unwrap().address;
    assert_eq!((known(&net), net.alive(9)), (address(4), 1));

    net.nodes.remove(&4);
    net.run(60);
    assert_eq!((known(&net), net.alive(9)), (address(9), 5));
    net.run(60);
    assert_eq!(net.nodes[&9].name_conflict(), None);
}

fn member_record(net: &Net, at: u8, name: &str) -> Option<Member> {
    net.nodes[&at]
        .nodes()
        .find(|member| member.node.name == name)
        .cloned()
}

/// Sends a message as the member `sender`, from its own address.
fn send_as(net: &mut Net, sender: u8, to: u8, message: &wire::Message) {
    send_in_name(net, sender, &format!("node-{sender}"), to, message);
}

/// Sends a message from the address and with the private key of `sender`.
fn send_in_name(net: &mut Net, sender: u8, name: &str, to: u8, message: &wire::Message) {
    // The session number is the time.
    net.run(1);
    let keys = [Key::from_secret(b"k")];
    let mut seal = seal::Seal::new(&keys, "test", name.into(), private_key(sender));
    seal.set_session(net.time().wall.as_micros() as u64);
    let bytes = seal
        .seal(&message.encode().unwrap(), address(to).ip())
        .unwrap();
    let from = address(sender);
    net.command(to, Input::Datagram { from, bytes });
}

/// A record that the simulated node `signer` has signed.
fn record(name: &str, endpoint: u8, session: u64, signer: u8) -> Record {
    let mut record = Record {
        node: Node {
            name: name.into(),
            endpoints: vec![address(endpoint).ip()],
            vtep_mac: [2, 0, 0, 0, 0, 66],
            pod_cidrs: Vec::new(),
            tunnel_keys: None,
            is_trusting: false,
        },
        address: address(endpoint),
        instance: 66,
        session,
        version: record::FIRST_VERSION,
        generation: session,
        slot: None,
        forgotten: false,
        key: private_key(signer).public(),
        signature: signature::Signature::default(),
    };
    record.sign(&private_key(signer));
    record
}

#[test]
fn member_cannot_claim_the_address_of_another_node() {
    let mut net = Net::new();
    (0..2).for_each(|node| net.start(node, &["k"]));
    net.run(3);
    let session = net.time().wall.as_micros() as u64;
    for (endpoint, is_accepted) in [(1, false), (6, true)] {
        let updates = wire::Message::Updates(vec![record("node-6", endpoint, session, 6)]);
        send_as(&mut net, 6, 0, &updates);
        assert_eq!(member_record(&net, 0, "node-6").is_some(), is_accepted);
    }
}

/// Session numbers only increase, so a record with the highest one would exclude the node
/// permanently.
#[test]
fn tombstone_with_a_future_session_is_ignored() {
    let mut net = Net::new();
    (0..3).for_each(|node| net.start(node, &["k"]));
    net.run(3);
    let mut tombstone = record("node-2", 2, u64::MAX, 6).tombstone();
    let updates = wire::Message::Updates(vec![tombstone.clone()]);
    send_as(&mut net, 6, 0, &updates);
    assert!(member_record(&net, 0, "node-2").is_some());
    // The tombstone is also ignored if it comes from the state file.
    tombstone.generation = 0;
    net.disks.get_mut(&0).unwrap().known = vec![tombstone];
    net.start(0, &["k"]);
    net.run(3);
    assert_eq!(net.alive(0), 3);
}

/// The clock was ahead before the reinstallation, so the old session number is higher than the new
/// one.
#[test]
fn reinstalled_node_with_a_corrected_clock_joins() {
    let mut net = Net::new();
    (0..3).for_each(|node| net.start(node, &["k"]));
    net.run(3);
    net.nodes.remove(&2);
    net.disks.get_mut(&2).unwrap().session += 3_600_000_000;
    net.start(2, &["k"]);
    net.run(3);
    net.nodes.remove(&2);
    net.disks.remove(&2);
    net.start(2, &["k"]);
    net.run(20);
    assert_eq!(net.nodes[&2].name_conflict(), None);
    assert_eq!((net.alive(0), net.alive(2)), (3, 3));
}

#[test]
fn replay_with_a_forged_source_address_is_not_answered_there() {
    let mut net = Net::new();
    (0..2).for_each(|node| net.start(node, &["k"]));
    net.run(3);
    let sent = net.sent.clone();
    net.start(0, &["k"]);
    let now = net.time();
    for (_, to, bytes) in sent.into_iter().filter(|(_, to, _)| *to == address(0)) {
        let from = address(9);
        let gossip = net.nodes.get_mut(&0).unwrap();
        for output in gossip.handle(Input::Datagram { from, bytes }, now) {
            assert!(
                !matches!(output, Output::Send { to, .. } if to == from),
                "{to}"
            );
        }
    }
}

#[test]
fn elector_stores_a_grant_before_it_answers() {
    let mut net = Net::new();
    net.start(0, &["k"]);
    let (mut asker, outputs) = Machine::new(settings(1, &["k"]), None, net.time());
    drop(outputs);
    let (mut elector, _) = Machine::new(settings(0, &["k"]), None, net.time());
    let mut at = net.time();
    let mut grants = 0;
    for _ in 0..20 {
        at.monotonic = asker.next_tick();
        for output in asker.handle(Input::Tick, at) {
            let Output::Send { to, bytes, .. } = output else {
                continue;
            };
            if to != address(0) {
                continue;
            }
            let asked = matches!(wire::Message::decode(&bytes), Ok(wire::Message::Claim(_)));
            let outputs = elector.receive(address(1), opened(1, &bytes), at);
            let first = |is: fn(&Output) -> bool| outputs.iter().position(is);
            if asked && grants == 0 {
                let stored = first(
                    |output| matches!(output, Output::Store(stored) if stored.grants.len() == 1),
                );
                let answered = first(|output| {
                    matches!(output, Output::Send { bytes, .. }
                        if matches!(wire::Message::decode(bytes), Ok(wire::Message::Answer { granted: true, .. })))
                });
                assert!(stored.unwrap() < answered.unwrap());
                grants += 1;
            }
        }
    }
    assert_eq!(grants, 1);
}

proptest! {
    /// A faulty member, or one with a later version of the same protocol number.
    #[test]
    fn modified_messages_do_not_panic(position in 0usize..400, value: u8) {
        let now = Net::new().time();
        let (mut machine, _) = Machine::new(settings(0, &["k"]), None, now);
        let (mut other, outputs) = Machine::new(settings(1, &["k"]), None, now);
        let mut later = now;
        later.monotonic = Duration::from_secs(1);
        for output in outputs.into_iter().chain(other.handle(Input::Tick, later)) {
            if let Output::Send { mut bytes, .. } = output {
                let position = position % bytes.len();
                bytes[position] = value;
                machine.receive(address(1), opened(1, &bytes), now);
            }
        }
    }
}

/// Peers delete their routes to a node whose record has no CIDRs.
#[test]
fn first_record_of_a_restarted_node_has_its_cidrs() {
    let mut net = Net::new();
    (0..3).for_each(|node| net.start(node, &["k"]));
    net.run(10);
    let cidr: IpNetwork = "10.32.0.0/24".parse().unwrap();
    net.start_changed(0, |settings| settings.pod_cidrs = vec![cidr]);
    net.run(1);
    let mut known = net.nodes[&1].nodes();
    let restarted = known.find(|member| member.node.name == "node-0").unwrap();
    assert_eq!(restarted.node.pod_cidrs, [cidr]);
}

#[test]
fn all_known_nodes_get_a_replaced_wireguard_key_at_once() {
    let mut net = Net::new();
    (0..12).for_each(|node| net.start(node, &["key"]));
    net.run(30);
    let keys = Some(TunnelKeys::default());
    net.command(5, Input::SetTunnelKeys(keys));
    for gossip in net.nodes.values() {
        assert!(gossip.nodes().any(|member| member.node.tunnel_keys == keys));
    }
}

#[test]
fn all_known_nodes_get_a_new_wireguard_key_at_the_start() {
    let mut net = Net::new();
    (0..12).for_each(|node| net.start(node, &["key"]));
    net.run(30);
    let tunnel_keys = Some(TunnelKeys::default());
    let settings = Settings {
        tunnel_keys,
        ..settings(5, &["key"])
    };
    let (_, outputs) = Gossip::new(settings, net.disks.get(&5).cloned(), net.time());
    net.nodes.remove(&5);
    net.carry_out(5, outputs);
    for gossip in net.nodes.values() {
        assert!(
            gossip
                .nodes()
                .any(|member| member.node.tunnel_keys == tunnel_keys)
        );
    }
}
