//! Nodes that are renamed, cloned or moved, and missing electors.

use super::*;

/// A settled cluster whose nodes 0 to 2 are the electors.
fn cluster(size: u8) -> Net {
    let mut net = Net::new();
    (0..size).for_each(|node| net.start(node, &["k"]));
    net.run(15);
    net
}

/// Starts a process at the address of `host`, with the disk of `disk`.
fn start_as(net: &mut Net, host: u8, name: &str, disk: u8) {
    let settings = Settings {
        name: name.into(),
        ..settings(host, &["k"])
    };
    let (gossip, outputs) = Gossip::new(settings, net.disks.get(&disk).cloned(), net.time());
    net.nodes.insert(host, gossip);
    net.carry_out(host, outputs);
}

fn assert_member(net: &Net, node: u8, name: &str, claim: ClaimState) {
    assert_eq!(net.nodes[&node].claim(), claim);
    assert!(net.nodes[&node].may_assign_addresses(net.time()));
    for peer in 0..3 {
        let member = member_record(net, peer, name).unwrap();
        assert_eq!(
            (member.address, member.state),
            (address(node), Liveness::Alive)
        );
    }
}

#[test]
fn renamed_node_keeps_its_slot() {
    // An elector, and another node.
    for node in [0, 3] {
        let mut net = cluster(5);
        let (claim, first) = (net.nodes[&node].claim(), format!("node-{node}"));
        for (former, name) in [(&*first, "renamed"), ("renamed", &*first)] {
            start_as(&mut net, node, name, node);
            net.run(10);
            assert_member(&net, node, name, claim);
            for peer in 0..5 {
                assert_eq!(member_record(&net, peer, former), None, "{peer}");
                assert_eq!(net.alive(peer), 5);
            }
        }
    }
}

#[test]
fn clone_reports_a_name_conflict_and_the_original_is_not_affected() {
    for original in [0, 3] {
        let mut net = cluster(5);
        let (claim, name) = (net.nodes[&original].claim(), format!("node-{original}"));
        start_as(&mut net, 9, &name, original);
        for _ in 0..30 {
            assert!(!net.nodes[&9].may_assign_addresses(net.time()));
            assert_member(&net, original, &name, claim);
            let conflict = net.nodes[&original].name_conflict();
            assert!(matches!(
                conflict,
                None | Some(NameConflict::KeptAgainst(_))
            ));
            net.run(1);
        }
        let told = Some(NameConflict::CloneOf(address(original)));
        assert_eq!(net.nodes[&9].name_conflict(), told);

        // The original reboots.
        net.nodes.remove(&original);
        net.run(60);
        net.start(original, &["k"]);
        net.run(20);
        assert_member(&net, original, &name, claim);

        start_as(&mut net, 9, "clone", 9);
        net.run(10);
        assert_member(&net, original, &name, claim);
        assert_member(&net, 9, "clone", net.nodes[&9].claim());
        assert_ne!(net.nodes[&9].claim(), claim);
        assert_ne!(net.disks[&9].private_key, net.disks[&original].private_key);
    }
}

#[test]
fn clone_without_a_stored_name_and_address_does_not_displace_the_original() {
    for name in ["node-3", "clone"] {
        let mut net = cluster(5);
        let claim = net.nodes[&3].claim();
        let disk = net.disks.get_mut(&3).unwrap();
        (disk.name, disk.address) = (None, None);
        start_as(&mut net, 9, name, 3);
        net.run(30);
        assert_member(&net, 3, "node-3", claim);
        let clone = &net.nodes[&9];
        let is_told = clone.name_conflict() == Some(NameConflict::LostTo(address(3)));
        assert!(is_told || clone.claim() != claim, "{name}");
    }
}

#[test]
fn node_that_restarts_at_another_address_keeps_its_slot() {
    for pause in [0, 60] {
        let mut net = cluster(5);
        let claim = net.nodes.remove(&3).unwrap().claim();
        net.run(pause);
        start_as(&mut net, 9, "node-3", 3);
        net.run(30);
        assert_member(&net, 9, "node-3", claim);
        assert_eq!(net.nodes[&9].name_conflict(), None);
    }
}

#[test]
fn missing_electors_are_known_while_the_claim_is_valid() {
    let mut net = cluster(4);
    for (stopped, has_majority) in [(0, true), (1, false)] {
        net.nodes.remove(&stopped);
        net.run(20);
        let electors = net.nodes[&3].electors(net.time());
        assert_eq!(
            electors.missing,
            (0..=stopped).map(address).collect::<Vec<_>>()
        );
        assert_eq!(electors.have_majority(), has_majority);
        assert!(!electors.is_confirmation_overdue);
    }
    net.run(300);
    assert!(net.nodes[&3].electors(net.time()).is_confirmation_overdue);
    assert!(net.nodes[&3].may_assign_addresses(net.time()));
}
