//! Runs with random faults in which hosts change their addresses, some are behind NAT, and
//! operators force new electors on any side of a partition. There are fewer slots than nodes, so
//! that the sides give the same slots away.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use gossip::Input;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{Rng, RngExt, SeedableRng};

use crate::commands::is_agreed;
use crate::faults::{Faults, describe, is_complete};
use crate::world::{Cluster, SECOND, World, address};

/// Result of a run.
#[derive(Default, Debug)]
pub struct Summary {
    pub moves: u64,
    pub recoveries: u64,
    /// Whether two sides of a partition have used the same slot.
    pub had_conflict: bool,
}

pub fn run(seed: u64) -> Summary {
    let mut world = cluster(seed);
    let hosts = world.hosts.len();
    let mut faults = Faults::new(&mut world).keeping_disks();
    (0..hosts).for_each(|host| world.start(host));
    converge(&mut world);
    (0..hosts).for_each(|host| world.input(host, Input::Flush));
    let mut summary = Summary::default();
    let end = world.now + 40 * SECOND;
    while world.now < end {
        let host = world.rng.random_range(0..hosts);
        match world.rng.random_range(0..10) {
            // If all hosts moved while they cannot talk, only DNS could bring them together.
            0..=2 if host != ANCHOR => {
                change_address(&mut world, host);
                summary.moves += 1;
            }
            3..=4 => summary.recoveries += u64::from(force_electors(&mut world, host)),
            5..=6 => {
                (0..hosts).for_each(|host| world.hosts[host].side = world.rng.random_range(0..2))
            }
            _ => faults.inject(&mut world),
        }
        let longest = [SECOND / 2, 3 * SECOND, 15 * SECOND][world.rng.random_range(0..3)];
        let pause = world.rng.random_range(0..longest);
        world.run(world.now + pause, |_| false);
        summary.had_conflict |= has_conflict(&world);
    }
    faults.end(&mut world);
    converge(&mut world);
    assert!(!has_conflict(&world), "{}", describe(&world));
    summary
}

/// The host that keeps its address.
const ANCHOR: usize = 1;

/// Three ordinary hosts, and others behind routers that all have the same private range.
fn cluster(seed: u64) -> World {
    let mut rng = SmallRng::seed_from_u64(seed);
    let hosts = rng.random_range(5..=6);
    let cluster = Cluster {
        electors: [1, 3][rng.random_range(0..2)],
        slots: rng.random_range(3..hosts as u32),
        quarantine: Duration::from_secs(6),
    };
    let mut world = World::new(rng.next_u64(), hosts, cluster);
    world.has_automatic_electors = rng.random();
    for host in &mut world.hosts[3..] {
        (host.private, host.is_hidden) = (Some([192, 168, 1, 10].into()), rng.random_bool(0.7));
    }
    world
}

/// The pool is small, so hosts often get the former address of another one.
fn change_address(world: &mut World, number: usize) {
    let pool = (0..world.hosts.len() + 2).map(address);
    let free = pool.filter(|address| world.hosts.iter().all(|host| host.address != *address));
    let new = free.choose(&mut world.rng).unwrap();
    let host = &mut world.hosts[number];
    host.address = new;
    host.dialed.clear();
    if host.private.is_none() {
        world.input(
            number,
            Input::SetEndpoints {
                endpoints: vec![new.ip()],
                is_trusting: false,
            },
        );
    }
}

/// With the checks of the command, but also while the majority runs. Returns whether it was carried
/// out.
fn force_electors(world: &mut World, host: usize) -> bool {
    let Some(machine) = &world.hosts[host].machine else {
        return false;
    };
    let addresses = machine.nodes().map(|member| member.address);
    let candidates = addresses.filter(|address| machine.check_forced_electors(&[*address]).is_ok());
    let count = world.rng.random_range(1..=3);
    let electors: Vec<SocketAddr> = candidates.sample(&mut world.rng, count);
    let is_accepted = machine.check_forced_electors(&electors).is_ok();
    if is_accepted {
        world.input(host, Input::ForceElectors(electors));
    }
    is_accepted
}

fn has_conflict(world: &World) -> bool {
    let mut slots = BTreeSet::new();
    (0..world.hosts.len())
        .filter_map(|host| world.assigns_from(host))
        .any(|slot| !slots.insert(slot))
}

fn converge(world: &mut World) {
    let deadline = world.now + 300 * SECOND;
    while !(is_complete(world) && is_agreed(world)) {
        assert!(world.now < deadline, "no recovery: {}", describe(world));
        world.run(world.now + SECOND / 2, |_| false);
    }
}
