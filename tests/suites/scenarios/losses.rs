//! Faults that destroy data: single files, the gossip state, a whole disk, or a host.

use anyhow::Context;
use lab::Result;

use super::Outcome;
use super::faults::{power_off, resume};
use super::operations::{can_lose_host, can_rotate_key, try_to_join};
use super::workload::{random_spec, try_container};
use super::world::{Departure, Host, STATE_DIR, Standing, World};

pub const MANUAL_NAMES: &str = "manual-names.json";
/// The operator's copy of that file.
pub const BACKUP: &str = "/var/lib/names.backup";
/// The files without which a host remains a member.
const FILES: [&str; 6] = [
    MANUAL_NAMES,
    MANUAL_NAMES,
    "names.json",
    "node.json",
    "sysctls.json",
    "tokens.json",
];

/// A file is deleted or truncated while no daemon runs.
pub fn lose_file(world: &mut World) -> Result<Outcome> {
    let is_intact = |host: &Host| host.is_working() && !host.has_damaged_names;
    let Some(index) = world.pick(is_intact) else {
        return Ok(Outcome::Postponed);
    };
    let host = &mut world.hosts[index];
    host.machine.stop(true)?;
    let present = host.machine.sh(&format!("ls {STATE_DIR}"))?;
    let files = FILES
        .into_iter()
        .filter(|file| present.lines().any(|it| it == *file));
    let file = world.random.choose(files).unwrap_or(MANUAL_NAMES);
    let script = if world.random.one_in(2) {
        if file == MANUAL_NAMES {
            forget_name_changes(host);
        }
        format!("rm -f {STATE_DIR}/{file}")
    } else {
        host.has_damaged_names = file == MANUAL_NAMES;
        format!("cp {STATE_DIR}/{file} {BACKUP}; truncate -s 10 {STATE_DIR}/{file}")
    };
    host.machine.sh(&script)?;
    let name = host.name();
    world.note(format!("{name} gets SIGKILL, then {script}"));
    resume(world, index)?;
    Ok(Outcome::Done)
}

fn forget_name_changes(host: &mut Host) {
    host.added_names.clear();
    host.has_damaged_names = false;
    for container in &mut host.containers {
        container.is_hidden = false;
    }
}

/// The host loses `gossip.json` or all of its state, and is asked for a container at once.
pub fn lose_gossip_state(world: &mut World) -> Result<Outcome> {
    let Some(index) = world
        .pick(Host::is_working)
        .filter(|_| !world.has_lost_state)
    else {
        return Ok(Outcome::Postponed);
    };
    world.has_lost_state = true;
    if world.random.one_in(2) {
        power_off(world, index)?;
        world.hosts[index].machine.boot()?;
    } else {
        world.hosts[index].machine.stop(true)?;
    }
    let host = &mut world.hosts[index];
    host.standing = Standing::Amnesic;
    // It has to resume its range only if it still has containers.
    host.cidrs.clear();
    let script = if world.random.one_in(2) {
        format!("rm {STATE_DIR}/gossip.json")
    } else {
        forget_name_changes(host);
        format!("rm -r {STATE_DIR}")
    };
    host.machine.sh(&script)?;
    let name = host.name();
    world.note(format!("{name} has no daemon, then {script}"));
    resume(world, index)?;
    let spec = random_spec(world, index);
    try_container(world, index, &spec)?;
    Ok(Outcome::Done)
}

/// The host gets an empty disk, keeps its name, its address or both, and runs `heddle join`.
pub fn reinstall(world: &mut World) -> Result<Outcome> {
    let Some(index) = world
        .pick(Host::is_settled)
        .filter(|_| !world.has_lost_state)
    else {
        return Ok(Outcome::Postponed);
    };
    world.has_lost_state = true;
    let mut machine = world.hosts.remove(index).machine;
    world.note(format!("{} is reinstalled", machine.name()));
    if machine.is_on() {
        machine.power_off()?;
    }
    machine.replace_disk();
    match world.random.below(3) {
        0 => machine.move_to(world.unused_place())?,
        1 => {
            let renamed = world.new_machine(machine.place());
            world.departed.push((machine, Departure::Erased));
            machine = renamed;
        }
        _ => {}
    }
    machine.boot()?;
    world.hosts.insert(index, Host::new(machine));
    try_to_join(world, index);
    Ok(Outcome::Done)
}

/// A host fails, and the operator gives it up.
pub fn lose_host(world: &mut World) -> Result<Outcome> {
    let Some(index) = world
        .pick(Host::is_settled)
        .filter(|_| can_lose_host(world))
    else {
        return Ok(Outcome::Postponed);
    };
    world.has_lost_state = true;
    let mut machine = world.hosts.remove(index).machine;
    world.note(format!("{} dies", machine.name()));
    if machine.is_on() {
        machine.power_off()?;
    }
    world.departed.push((machine, Departure::Dead));
    Ok(Outcome::Done)
}

/// A thief keeps a host running, possibly at another address.
pub fn steal_host(world: &mut World) -> Result<Outcome> {
    let is_possible = can_lose_host(world) && can_rotate_key(world);
    let Some(index) = world.pick(Host::is_working).filter(|_| is_possible) else {
        return Ok(Outcome::Postponed);
    };
    world.has_lost_state = true;
    let mut machine = world.hosts.remove(index).machine;
    if world.random.one_in(2) {
        machine.move_to(world.unused_place())?;
    }
    let name = machine.name();
    world.note(format!(
        "{name} is stolen, and runs at {:?}",
        machine.place()
    ));
    let departure = match lock_out(world, name) {
        Ok(()) => Departure::LockedOut,
        Err(error) => {
            world.note(format!("{name} is not locked out yet: {error:#}"));
            Departure::Stolen
        }
    };
    world.departed.push((machine, departure));
    Ok(Outcome::Done)
}

pub fn lock_out(world: &mut World, name: &str) -> Result {
    let index = world.pick(Host::is_working).context("no host works")?;
    world.hosts[index].heddle(&format!("forget --stolen {name}"))?;
    let text = format!("{} has locked out {name}", world.hosts[index].name());
    world.note(text);
    Ok(())
}
