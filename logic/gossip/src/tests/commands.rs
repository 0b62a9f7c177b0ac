//! Changes of the electors and of the key by command, and nodes that leave.

use super::*;

/// The nodes 0 to 4, of which 0 to 2 are the electors.
fn cluster() -> Net {
    let mut net = Net::new();
    (0..5).for_each(|node| net.start(node, &["k"]));
    net.run(3);
    (0..5).for_each(|node| net.command(node, Input::Flush));
    net
}

impl Net {
    pub(super) fn rotate(&mut self, node: u8, absent: AbsentNodes) {
        self.command(node, Input::RotateKey(Key::from_random([node; 32]), absent));
    }

    /// The keys, which must be the same on all running nodes.
    fn common_keys(&self) -> &[Key] {
        let keys = self.nodes[&0].keyring().keys();
        assert!(self.nodes.values().all(|it| it.keyring().keys() == keys));
        keys
    }
}

#[test]
fn absent_owner_keeps_its_slot_when_all_electors_are_replaced() {
    let mut net = cluster();
    let slot = net.disks[&4].claim.unwrap().slot;
    net.nodes.remove(&4);
    net.command(1, Input::ChangeElectors(vec![address(3)]));
    net.run(3);
    assert!(!net.nodes[&1].electors(net.time()).is_handing_over);
    assert!(
        net.nodes
            .values()
            .all(|it| it.may_assign_addresses(net.time()))
    );
    assert_eq!(net.disks[&3].grants.len(), 5);
    // None of the configured electors runs when it returns.
    net.nodes.retain(|node, _| *node == 3);
    net.start(4, &["k"]);
    net.run(15);
    let electors = net.nodes[&4].electors(net.time());
    assert_eq!(electors.list.addresses, [address(3)]);
    assert_eq!(
        net.disks[&3].grants.iter().map(|it| it.session).max(),
        Some(net.disks[&4].session)
    );
    assert_eq!(net.nodes[&4].claim(), ClaimState::Held { slot });
}

#[test]
fn new_node_with_the_old_list_gets_a_slot() {
    let mut net = cluster();
    net.command(0, Input::ChangeElectors(vec![address(3), address(4)]));
    net.run(3);
    net.start(5, &["k"]);
    net.run(3);
    assert!(net.nodes[&5].may_assign_addresses(net.time()));
    assert_eq!(net.disks[&4].grants.len(), 6);
}

#[test]
fn changes_that_would_stop_the_cluster_are_refused() {
    let mut net = cluster();
    net.nodes.remove(&2);
    net.nodes.remove(&4);
    // Before failure detection notices it.
    net.command(3, Input::ChangeElectors(vec![address(4)]));
    net.run(20);
    assert_eq!(net.nodes[&3].electors(net.time()).list.number, 0);
    let check = |net: &Net, nodes: &[u8]| {
        let addresses: Vec<_> = nodes.iter().copied().map(address).collect();
        net.nodes[&3].check_electors(&addresses, net.time())
    };
    let absent = |node| Err(Refusal::AbsentElectors(vec![address(node)]));
    assert_eq!(check(&net, &[0, 1, 2, 3]), Ok(()));
    assert_eq!(check(&net, &[0, 1, 4]), absent(4));
    assert_eq!(check(&net, &[0, 2]), absent(2));
    assert_eq!(check(&net, &[0, 0]), Err(Refusal::Count));
    net.nodes.remove(&1);
    net.run(15);
    assert!(matches!(check(&net, &[3]), Err(Refusal::NoMajority(_))));
}

#[test]
fn concurrent_rotations_end_with_one_key_and_lose_no_datagram() {
    let mut net = cluster();
    (1..3).for_each(|node| net.rotate(node, AbsentNodes::Wait));
    net.run(5);
    assert!(matches!(net.common_keys(), [key] if key.reveal().len() == 64));
    for node in 1..3 {
        assert_eq!(
            *net.nodes[&node].rotation_progress(),
            RotationProgress::Done
        );
    }
    assert!(net.nodes.values().all(|it| it.counters().rejected() == 0));
    net.start(4, &["k"]);
    net.start(5, &["k"]);
    net.run(10);
    assert_eq!((net.alive(4), net.alive(5)), (5, 1));
}

#[test]
fn interrupted_rotation_is_finished_on_another_node() {
    let mut net = cluster();
    net.nodes.remove(&4);
    net.rotate(1, AbsentNodes::Wait);
    net.run(20);
    let absent = vec!["node-4".to_owned()];
    let progress = RotationProgress::Stalled(absent.clone());
    assert_eq!(*net.nodes[&1].rotation_progress(), progress);
    let refusal = net.nodes[&2].check_rotation(AbsentNodes::Wait);
    assert_eq!(refusal, Err(Refusal::AbsentNodes(absent)));
    net.start(4, &["k"]);
    net.run(10);
    net.rotate(2, AbsentNodes::Wait);
    net.run(5);
    assert_eq!(net.common_keys(), [Key::from_random([1; 32])]);
}

#[test]
fn excluded_node_returns_with_the_key_in_its_configuration() {
    let mut net = cluster();
    net.nodes.remove(&4);
    net.rotate(1, AbsentNodes::Exclude);
    net.run(20);
    let key = net.common_keys()[0].clone();
    net.start(4, &[key.reveal()]);
    net.run(15);
    // A new node knows no earlier rotation, so its first generation is not higher.
    net.rotate(2, AbsentNodes::Wait);
    net.run(5);
    let key = net.common_keys()[0].clone();
    net.start(5, &[key.reveal()]);
    net.run(5);
    net.rotate(5, AbsentNodes::Wait);
    net.run(5);
    assert_eq!(net.common_keys(), [Key::from_random([5; 32])]);
    assert_eq!(net.alive(4), 6);
}

#[test]
fn only_the_receiver_can_unmask_a_key() {
    let [a, b, c] = [1, 2, 3].map(private_key);
    let masked = a.mask(b.public(), 7, b"secret").unwrap();
    assert_eq!(b.mask(a.public(), 7, &masked).unwrap(), b"secret");
    assert_ne!(c.mask(a.public(), 7, &masked).unwrap(), b"secret");
    assert_eq!(a.mask(PublicKey::UNKNOWN, 7, b"secret"), None);
}

#[test]
fn retired_node_is_forgotten_at_once() {
    let mut net = cluster();
    net.command(4, Input::Retire);
    assert!(!net.nodes[&4].may_assign_addresses(net.time()));
    assert_eq!((net.disks[&4].claim, net.disks[&0].grants.len()), (None, 4));
    net.run(20);
    assert!((0..4).all(|node| net.nodes[&node].nodes().count() == 4));
}

#[test]
fn exiting_node_withdraws_its_request_but_keeps_a_held_slot() {
    let has_grant = |net: &Net| {
        let name = &net.nodes[&3].record().node.name;
        net.disks[&0].grants.iter().any(|it| it.owner == *name)
    };
    let mut net = cluster();
    assert!(has_grant(&net));

    // One elector is no majority, so the request stays pending.
    net = Net::new();
    [0, 3].into_iter().for_each(|node| net.start(node, &["k"]));
    net.run(3);
    assert!(has_grant(&net));
    net.command(3, Input::Flush);
    net.run(0);
    assert!(!has_grant(&net));
}
