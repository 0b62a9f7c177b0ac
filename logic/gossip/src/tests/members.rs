//! Nodes that are absent for long, removed, stolen or reinstalled.

use super::*;

const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// A settled cluster whose nodes 0 to 2 are the electors.
fn cluster(size: u8) -> Net {
    cluster_with(size, |_| {})
}

fn cluster_with(size: u8, change: impl Fn(&mut Settings)) -> Net {
    let mut net = Net::new();
    (0..size).for_each(|node| net.start_changed(node, &change));
    net.run(15);
    net
}

impl Net {
    /// Starts a node with another key and no grants. Without an arrival, its disk is empty.
    fn reinstall(&mut self, node: u8, arrival: Option<Arrival>, change: impl Fn(&mut Settings)) {
        self.nodes.remove(&node);
        self.disks.remove(&node);
        if let Some(arrival) = arrival {
            let state = PersistentState {
                instance: 1000 + u64::from(node),
                arrival,
                ..PersistentState::default()
            };
            self.disks.insert(node, state);
        }
        self.start_changed(node, |settings| {
            settings.seed = [100 + node; 32];
            change(settings);
        });
    }

    fn slot(&self, node: u8) -> Option<u32> {
        let may_assign = self.nodes[&node].may_assign_addresses(self.time());
        let claim = self.disks[&node].claim.filter(|_| may_assign);
        claim.map(|claim| claim.slot)
    }

    /// The names of the running electors, as this node knows them.
    fn running_electors(&self, node: u8) -> Vec<String> {
        let electors = self.nodes[&node].electors(self.time());
        assert!(!electors.is_handing_over);
        let nodes = electors.nodes.into_iter();
        let running = nodes.filter(|(address, _)| !electors.missing.contains(address));
        let mut names: Vec<String> = running.filter_map(|(_, name)| name).collect();
        names.sort();
        names
    }

    fn is_removed(&self, node: u8) -> bool {
        let gossip = &self.nodes[&node];
        gossip.is_removed(gossip.record().key)
    }
}

fn only_first_elector(settings: &mut Settings) {
    settings.electors.truncate(1);
}

/// The slot that node 3 uses when it starts alone, a year after the cluster has stopped.
fn slot_after_a_year(mut net: Net) -> Option<u32> {
    net.nodes.clear();
    net.now += YEAR;
    net.start(3, &["k"]);
    net.run(5);
    net.slot(3)
}

#[test]
fn slot_stays_with_its_node_unless_an_elector_lets_grants_expire() {
    let expiry_at = |name: &'static str| {
        move |settings: &mut Settings| settings.keeps_slots = settings.name != name
    };
    let net = cluster_with(5, expiry_at("node-4"));
    let slot = net.slot(3);
    assert!(slot.is_some() && slot_after_a_year(net) == slot);

    let net = cluster_with(5, expiry_at("node-2"));
    assert_eq!(slot_after_a_year(net), None);

    let mut net = cluster_with(5, expiry_at("node-2"));
    net.start(2, &["k"]);
    net.run(75);
    assert_eq!(slot_after_a_year(net), slot);
}

#[test]
fn majority_promises_a_slot_although_an_elector_has_never_run() {
    let mut net = Net::new();
    for node in [0, 1, 3] {
        net.start(node, &["k"]);
    }
    net.run(15);
    let slot = net.slot(3);
    assert!(slot.is_some() && slot_after_a_year(net) == slot);
}

#[test]
fn slot_that_was_taken_away_is_granted_last() {
    let five_slots = |settings: &mut Settings| settings.slots = 5;
    let mut net = cluster_with(4, five_slots);
    let taken_away = net.slot(3);
    net.nodes.remove(&3);
    net.command(0, Input::Forget("node-3".into()));
    // By its name, it would choose that slot.
    net.reinstall(3, Some(Arrival::Joined), five_slots);
    net.run(10);
    assert!(net.slot(3).is_some() && net.slot(3) != taken_away);
    net.start_changed(4, five_slots);
    net.run(10);
    assert_eq!(net.slot(4), taken_away);
}

#[test]
fn forgotten_node_stays_removed() {
    for is_running in [true, false] {
        let mut net = cluster(4);
        if !is_running {
            net.nodes.remove(&3);
        }
        // Node 2 misses the command.
        net.nodes.remove(&2);
        net.command(0, Input::Forget("node-3".into()));
        net.run(20);
        for node in [3, 2, 0, 3] {
            net.start(node, &["k"]);
            net.run(2);
        }
        net.run(30);
        assert!((0..3).all(|node| member_record(&net, node, "node-3").is_none()));
        assert!(net.is_removed(3) && net.slot(3).is_none());
    }
}

/// A state file may have a tombstone without a removal.
#[test]
fn stored_tombstone_is_not_replaced_by_an_older_record() {
    let mut net = cluster(4);
    net.nodes.remove(&3);
    net.nodes.remove(&0);
    let mut known = net.disks.get_mut(&0).unwrap().known.iter_mut();
    let record = known.find(|it| it.node.name == "node-3").unwrap();
    record.forgotten = true;
    net.start(0, &["k"]);
    net.run(60);
    assert!((0..3).all(|node| member_record(&net, node, "node-3").is_none()));
}

#[test]
fn outage_start_time_survives_a_restart() {
    let mut net = cluster(4);
    net.nodes.remove(&3);
    net.run(60);
    let since = |net: &Net| member_record(net, 0, "node-3").unwrap().down_since;
    let first = since(&net);
    net.start(0, &["k"]);
    net.run(30);
    assert!(first.is_some() && since(&net) == first);
    net.start(3, &["k"]);
    net.run(10);
    assert_eq!(since(&net), None);
}

#[test]
fn rotated_key_reaches_an_absent_node_but_not_a_stolen_one() {
    let mut net = cluster(6);
    let (stolen, absent) = (2, 4);
    let copy = net.disks[&stolen].clone();
    net.nodes.remove(&absent);
    net.run(20);
    // Node 3 misses the removal, and would answer the stolen node.
    let uninformed = net.nodes.remove(&3).unwrap();
    net.command(0, Input::Forget("node-2".into()));
    net.nodes.insert(3, uninformed);
    net.rotate(0, AbsentNodes::Defer);
    let key = copy.private_key.as_ref().unwrap().public();
    for host in 10..20 {
        for (_, member) in net.nodes.iter().filter(|(node, _)| **node < 10) {
            assert!(member.keyring().step().is_none() || member.is_removed(key));
        }
        // The thief restores the disk, at one address after the other.
        net.disks.insert(host, copy.clone());
        net.start_changed(host, |settings| settings.name = "node-2".into());
        net.run(1);
    }
    assert_eq!(*net.nodes[&0].rotation_progress(), RotationProgress::Done);
    net.start(absent, &["k"]);
    net.run(20);
    for (node, gossip) in &net.nodes {
        let is_member = *node < 10 && *node != stolen;
        let has_key = gossip.keyring().keys().contains(&Key::from_random([0; 32]));
        assert_eq!(has_key, is_member, "node {node}");
        assert!(!is_member || net.alive(*node) == 5 && gossip.nodes().count() == 5);
    }
    // The former key admits no new identity either.
    net.start(30, &["k"]);
    net.run(20);
    assert_eq!((net.alive(0), net.alive(30)), (5, 1));
}

#[test]
fn reinstalled_elector_gets_its_seat_back_with_all_grants() {
    for (name, arrival) in [
        ("node-2", Some(Arrival::Lost)),
        ("node-2", None),
        ("other", Some(Arrival::Joined)),
    ] {
        let mut net = cluster(4);
        let absent = net.slot(3).unwrap();
        net.nodes.remove(&3);
        net.reinstall(2, arrival, |settings| settings.name = name.into());
        net.run(40);
        assert_eq!(net.running_electors(0), ["node-0", "node-1", name]);
        assert!(net.slot(2).is_some());
        let mut grants = net.disks[&2].grants.iter();
        assert!(grants.any(|grant| grant.slot == absent && grant.is_kept));
    }
}

#[test]
fn host_that_joins_at_the_address_of_an_unused_seat_gets_it() {
    let mut net = cluster(2);
    net.reinstall(2, Some(Arrival::Joined), |_| {});
    net.run(20);
    assert!(net.nodes[&2].electors(net.time()).includes_this_node);
    assert_eq!(net.disks[&2].grants.len(), 3);
}

#[test]
fn only_elector_without_its_state_founds_no_cluster() {
    let mut net = cluster_with(3, only_first_elector);
    let slots = [net.slot(1), net.slot(2)];
    net.nodes.clear();
    net.reinstall(0, Some(Arrival::Lost), only_first_elector);
    net.run(60);
    assert_eq!(net.slot(0), None);
    net.start_changed(1, only_first_elector);
    net.run(40);
    net.start_changed(2, only_first_elector);
    net.run(40);
    assert_eq!([net.slot(1), net.slot(2)], slots);
    assert!(net.slot(0).is_some() && !slots.contains(&net.slot(0)));
    assert_eq!(net.running_electors(0), ["node-0", "node-1", "node-2"]);
}

/// Only its configuration was restored, so it starts as a founder.
#[test]
fn founder_steps_back_when_it_hears_of_its_predecessor() {
    let mut net = cluster_with(2, only_first_elector);
    let former = net.slot(0);
    net.reinstall(0, None, only_first_elector);
    net.run(40);
    assert_eq!(net.nodes[&0].arrival(), Arrival::Lost);
    assert!(net.slot(0).is_some() && net.slot(0) != former);
    assert_eq!(net.running_electors(0), ["node-1"]);
}

#[test]
fn token_replaces_a_node_only_if_it_does_not_answer() {
    let mut net = cluster(4);
    let newcomer = Newcomer {
        name: "node-3".into(),
        address: Some(address(9).ip()),
        naming: crate::Naming::Chosen,
    };
    for (expected, members) in [(Predecessor::Running, 4), (Predecessor::Gone, 3)] {
        net.command(0, Input::Examine(newcomer.clone()));
        net.run(6);
        let predecessor = net.nodes[&0].predecessor(&newcomer, net.time());
        assert_eq!(predecessor, Some(expected));
        net.command(0, Input::Admit(newcomer.clone()));
        net.run(1);
        assert_eq!(net.nodes[&1].nodes().count(), members);
        net.nodes.remove(&3);
    }
}

#[test]
fn host_name_replaces_a_silent_node_only_at_its_address() {
    let mut net = cluster(4);
    net.nodes.remove(&3);
    for (host, expected, members) in [(9, Predecessor::Namesake, 4), (3, Predecessor::Gone, 3)] {
        let ip = address(host).ip();
        let naming = crate::Naming::HostName {
            source: ip,
            local: ip,
        };
        let newcomer = Newcomer {
            name: "node-3".into(),
            address: Some(ip),
            naming,
        };
        net.command(0, Input::Examine(newcomer.clone()));
        net.run(6);
        assert_eq!(
            net.nodes[&0].predecessor(&newcomer, net.time()),
            Some(expected)
        );
        net.command(0, Input::Admit(newcomer));
        net.run(1);
        assert_eq!(net.nodes[&1].nodes().count(), members);
    }
}

#[test]
fn elector_with_a_restored_backup_grants_no_published_slot() {
    let two_slots = |settings: &mut Settings| {
        only_first_elector(settings);
        settings.slots = 2;
    };
    let mut net = cluster_with(2, two_slots);
    net.nodes.clear();
    let grants = &mut net.disks.get_mut(&0).unwrap().grants;
    grants.retain(|grant| grant.owner != "node-1");
    net.start_changed(0, two_slots);
    net.start_changed(2, two_slots);
    net.run(60);
    assert_eq!(net.nodes[&2].claim(), ClaimState::Exhausted);
}
