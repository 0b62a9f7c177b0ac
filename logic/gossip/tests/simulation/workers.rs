//! Workers with one host name join and vanish, one at a time, while partitions make seats pass.
//! There is one slot for each host, so a new elector that lacked a grant would give it out again.

use std::time::Duration;

use gossip::{Arrival, Input, Machine, Naming, Newcomer, PersistentState, Predecessor};
use rand::seq::IteratorRandom;
use rand::{Rng, RngExt};

use crate::commands::is_agreed;
use crate::faults::describe;
use crate::world::{Cluster, Instant, Network, SECOND, World};

const HOSTS: usize = 7;
const FIRST_HOSTS: usize = 4;
const GRACE: Instant = 2 * SECOND;

/// Runs one seed. Returns the number of lists that were chosen during partitions.
pub fn run(seed: u64) -> u64 {
    let mut world = with_server(seed);
    let mut changes = 0;
    for host in 1..HOSTS {
        if host >= FIRST_HOSTS {
            changes += partition(&mut world);
            let electors = electors(&world);
            let workers = electors.into_iter().filter(|host| *host != 0);
            let victim = workers.choose(&mut world.rng).unwrap();
            world.crash(victim);
        }
        join(&mut world, host);
    }
    // No host was removed, and each returns to its slot, which `World` checks for a second owner.
    let slots = |world: &World| -> Vec<_> {
        let claims = world
            .hosts
            .iter()
            .map(|host| host.disk.as_ref().unwrap().claim);
        claims.map(|claim| claim.map(|claim| claim.slot)).collect()
    };
    let before = slots(&world);
    for host in 0..HOSTS {
        if world.hosts[host].machine.is_none() {
            world.start(host);
        }
    }
    settle(&mut world);
    assert_eq!(slots(&world), before);
    assert_eq!(server(&world).nodes().count(), HOSTS);
    changes
}

/// Two electors are serviced in turn. The first one is back in time for the second one's seat.
pub fn service_electors(seed: u64) {
    let mut world = with_server(seed);
    (1..HOSTS).for_each(|host| join(&mut world, host));
    assert_eq!(electors(&world), [0, 1, 2]);
    for host in [2, 1] {
        world.crash(host);
        settle(&mut world);
        world.start(host);
        world.run(world.now + 10 * SECOND, |_| false);
    }
    assert_eq!(electors(&world)[..2], [0, 2]);
}

/// Some or all hosts do what `heddle leave` does, at the same time. The others keep a quorum.
pub fn leave_at_once(seed: u64) {
    let mut world = with_server(seed);
    (1..HOSTS).for_each(|host| join(&mut world, host));
    let count = world.rng.random_range(2..=HOSTS);
    let mut leaving: Vec<usize> = (0..count).collect();
    let deadline = world.now + 60 * SECOND;
    let mut resignations = [0; HOSTS];
    while let Some(host) = leaving.iter().copied().choose(&mut world.rng) {
        let machine = world.hosts[host].machine.as_ref().unwrap();
        let is_alone = machine.nodes().count() == 1;
        if is_alone || machine.check_retirement(world.time(host)).is_ok() {
            world.input(host, Input::Retire);
            leaving.retain(|other| *other != host);
        } else if !machine.electors(world.time(host)).is_handing_over
            && world.now >= resignations[host]
        {
            world.input(host, Input::Resign);
            resignations[host] = world.now + 3 * SECOND;
        }
        let pause = world.rng.random_range(0..SECOND / 100);
        world.run(world.now + pause, |_| false);
        assert!(world.now < deadline, "{leaving:?}: {}", describe(&world));
    }
    world.run(world.now + 30 * SECOND, |_| false);
    for host in count..HOSTS {
        let electors = world.hosts[host]
            .machine
            .as_ref()
            .unwrap()
            .electors(world.time(host));
        assert!(
            electors.missing.is_empty() && !electors.is_handing_over,
            "{electors:?}"
        );
    }
}

fn with_server(seed: u64) -> World {
    let cluster = Cluster {
        electors: 1,
        slots: HOSTS as u32,
        quarantine: Duration::from_secs(3600),
    };
    let mut world = World::new(seed, HOSTS, cluster);
    world.keeps_slots = true;
    world.has_automatic_electors = true;
    world.grace = Duration::from_micros(GRACE);
    world.start(0);
    world
}

/// The one permanent host, which issues the token.
fn server(world: &World) -> &Machine {
    world.hosts[0].machine.as_ref().unwrap()
}

fn electors(world: &World) -> Vec<usize> {
    let seats = server(world).electors(world.time(0)).list.addresses;
    (0..HOSTS)
        .filter(|host| seats.contains(&world.hosts[*host].address))
        .collect()
}

fn join(world: &mut World, host: usize) {
    let ip = world.hosts[host].address.ip();
    for suffix in 1.. {
        let naming = Naming::HostName {
            source: ip,
            local: ip,
        };
        let newcomer = Newcomer {
            name: format!("worker-{suffix}"),
            address: Some(ip),
            naming,
        };
        world.input(0, Input::Examine(newcomer.clone()));
        let predecessor = server(world).predecessor(&newcomer, world.time(0));
        if predecessor != Some(Predecessor::Namesake) {
            assert_eq!(predecessor, Some(Predecessor::None));
            world.hosts[host].name.clone_from(&newcomer.name);
            world.input(0, Input::Admit(newcomer));
            break;
        }
    }
    world.hosts[host].disk = Some(PersistentState {
        instance: world.rng.next_u64(),
        arrival: Arrival::Joined,
        ..PersistentState::default()
    });
    world.start(host);
    settle(world);
}

/// Cuts off random hosts twice, on a bad network. Returns the number of lists that were chosen.
fn partition(world: &mut World) -> u64 {
    let newest = |world: &World| {
        let disks = world.hosts.iter().flat_map(|host| &host.disk);
        disks.map(|disk| disk.election.list.number).max().unwrap()
    };
    let before = newest(world);
    world.network = Network {
        loss: 0.05,
        repeat: 0.05,
        delay: SECOND / 10,
    };
    for _ in 0..2 {
        for host in &mut world.hosts {
            host.side = world.rng.random_bool(0.25).into();
        }
        let duration = world.rng.random_range(GRACE..10 * GRACE);
        world.run(world.now + duration, |_| false);
    }
    let changes = newest(world) - before;
    world.network = Network::GOOD;
    world.hosts.iter_mut().for_each(|host| host.side = 0);
    settle(world);
    changes
}

/// Until all running hosts have a slot, and agree on electors that run.
fn settle(world: &mut World) {
    let deadline = world.now + 200 * SECOND;
    loop {
        world.run(world.now + SECOND, |_| false);
        let running: Vec<_> = (0..HOSTS)
            .filter(|host| world.hosts[*host].machine.is_some())
            .collect();
        let electors = electors(world);
        if running
            .iter()
            .all(|host| world.assigns_from(*host).is_some())
            && electors.len() == if running.len() < 3 { 1 } else { 3 }
            && electors.iter().all(|host| running.contains(host))
            && is_agreed(world)
        {
            return;
        }
        assert!(world.now < deadline, "{electors:?}: {}", describe(world));
    }
}
