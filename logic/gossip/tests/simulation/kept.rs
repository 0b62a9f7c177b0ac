//! Simulates clusters in which slots do not expire. Some nodes start out configured to let grants
//! expire, commands change the electors, and hosts are cut off for many quarantine periods. Then
//! electors are reinstalled while an owner is absent. There are fewer slots than nodes, so if an
//! owner loses its slot, another node takes the slot at once.

use std::time::Duration;

use feature_types::members::count_changes;
use gossip::{Arrival, ClaimState, Input, Naming, Newcomer, PersistentState};
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{Rng, RngExt, SeedableRng};

use crate::commands::{change_electors, is_agreed};
use crate::faults::{Faults, describe, is_complete};
use crate::world::{Cluster, Instant, SECOND, World};

const QUARANTINE: Instant = 6 * SECOND;

/// Result of a run.
#[derive(Default, Debug)]
pub struct Summary {
    /// Observations of owners that assign addresses although no majority confirms their claim.
    pub alone: u64,
    /// Observations of fenced owners.
    pub fenced: u64,
    /// Lists that were chosen.
    pub changes: u64,
    /// Lists that were forced after a reinstallation.
    pub recoveries: u64,
}

struct Run {
    world: World,
    faults: Faults,
    /// The slot that the electors have promised to each host.
    promised: Vec<Option<u32>>,
    summary: Summary,
}

pub fn run(seed: u64) -> Summary {
    let mut run = Run::new(seed);
    let end = run.world.now + 50 * SECOND;
    while run.world.now < end {
        run.disturb();
        let longest = [SECOND / 2, 2 * SECOND, 3 * QUARANTINE][run.world.rng.random_range(0..3)];
        let pause = run.world.rng.random_range(0..longest);
        run.advance(pause);
    }
    run.faults.end(&mut run.world);
    for host in 0..run.world.hosts.len() {
        run.end_expiry(host);
    }
    run.converge();
    run.summary.changes = count_changes(run.list_number()).1;
    run.reinstall_while_an_owner_is_absent();
    run.summary.recoveries = count_changes(run.list_number()).0;
    run.summary
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let hosts = rng.random_range(5..=6);
        let cluster = Cluster {
            electors: [1, 3, 3][rng.random_range(0..3)],
            slots: rng.random_range(3..hosts as u32),
            quarantine: Duration::from_micros(QUARANTINE),
        };
        let mut world = World::new(rng.next_u64(), hosts, cluster);
        world.keeps_slots = true;
        let share_with_expiry = [0.0, 0.3, 0.8][rng.random_range(0..3)];
        let faults = Faults::new(&mut world).keeping_disks();
        for host in 0..hosts {
            world.hosts[host].has_expiry = rng.random_bool(share_with_expiry);
            world.start(host);
        }
        Self {
            world,
            faults,
            promised: vec![None; hosts],
            summary: Summary::default(),
        }
    }

    fn disturb(&mut self) {
        let host = self.world.rng.random_range(0..self.world.hosts.len());
        match self.world.rng.random_range(0..10) {
            0..=1 => change_electors(&mut self.world),
            2..=3 => self.end_expiry(host),
            4 => self.world.hosts[host].side = 99,
            5 => self.faults.end(&mut self.world),
            _ => self.faults.inject(&mut self.world),
        }
    }

    fn end_expiry(&mut self, host: usize) {
        if self.world.hosts[host].has_expiry {
            self.world.crash(host);
            self.world.hosts[host].has_expiry = false;
            self.world.start(host);
        }
    }

    /// Replaces the disks of one or two hosts, usually electors. A token announces some of them.
    fn reinstall_while_an_owner_is_absent(&mut self) {
        let hosts = 0..self.world.hosts.len();
        let owners = hosts.clone().filter(|host| self.promised[*host].is_some());
        let absent = owners.choose(&mut self.world.rng).unwrap();
        hosts
            .clone()
            .for_each(|host| self.world.input(host, Input::Flush));
        self.world.hosts[absent].side = 99;
        let mut others: Vec<usize> = hosts.filter(|host| *host != absent).collect();
        others.sort_by_key(|host| !self.is_elector(*host));
        let issuer = *others.last().unwrap();
        others.truncate(self.world.rng.random_range(1..=2));
        for host in &others {
            self.world.crash(*host);
            self.world.hosts[*host].disk = None;
            self.promised[*host] = None;
        }
        for host in others {
            self.reinstall(host, issuer);
        }
        self.advance(5 * QUARANTINE);
        assert_eq!(self.world.assigns_from(absent), self.promised[absent]);
        self.world.hosts[absent].side = 0;
        self.converge();
    }

    fn reinstall(&mut self, host: usize, issuer: usize) {
        let mut arrival = Arrival::Lost;
        if self.world.rng.random() {
            let newcomer = Newcomer {
                name: self.world.hosts[host].name.clone(),
                address: Some(self.world.hosts[host].address.ip()),
                naming: Naming::Chosen,
            };
            self.world.input(issuer, Input::Examine(newcomer.clone()));
            self.advance(8 * SECOND);
            self.world.input(issuer, Input::Admit(newcomer));
            arrival = Arrival::Joined;
        }
        self.world.hosts[host].disk = Some(PersistentState {
            instance: self.world.rng.next_u64(),
            arrival,
            ..PersistentState::default()
        });
        self.world.start(host);
    }

    /// Until all nodes agree, and all owners have a promise.
    fn converge(&mut self) {
        let deadline = self.world.now + 200 * SECOND;
        loop {
            self.advance(SECOND / 2);
            let promises = self.promised.iter().flatten().count();
            let has_all_promises = promises == self.world.cluster.slots as usize;
            if has_all_promises && is_complete(&self.world) && is_agreed(&self.world) {
                return;
            }
            let world = &self.world;
            assert!(world.now < deadline, "no recovery: {}", describe(world));
        }
    }

    /// Advances the simulation by `time`, and checks that no host has lost a promised slot.
    fn advance(&mut self, time: Instant) {
        self.world.run(self.world.now + time, |_| false);
        for (number, host) in self.world.hosts.iter().enumerate() {
            let Some(disk) = &host.disk else { continue };
            let slot = disk.claim.map(|claim| claim.slot);
            if disk.is_claim_kept && self.promised[number].is_none() {
                self.promised[number] = slot;
            }
            let is_lost = self.promised[number].is_some() && self.promised[number] != slot;
            assert!(!is_lost, "{}: {}", host.name, describe(&self.world));
            let Some(machine) = &host.machine else {
                continue;
            };
            let electors = machine.electors(self.world.time(number));
            let is_alone = electors.keep_own_slot && electors.is_confirmation_overdue;
            assert!(!is_alone || machine.may_assign_addresses(self.world.time(number)));
            self.summary.alone += u64::from(is_alone);
            self.summary.fenced += u64::from(matches!(machine.claim(), ClaimState::Fenced { .. }));
        }
    }

    fn is_elector(&self, host: usize) -> bool {
        let machine = self.world.hosts[host].machine.as_ref().unwrap();
        machine.electors(self.world.time(host)).includes_this_node
    }

    fn list_number(&self) -> u64 {
        let disk = self.world.hosts[0].disk.as_ref().unwrap();
        disk.election.list.number
    }
}
