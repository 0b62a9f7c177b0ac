//! The steps of the operator. During a fault, a command may fail; the model follows its exit code.

use anyhow::ensure;
use lab::{Result, wait};
use nix::sys::signal::Signal;

use super::Outcome;
use super::workload::{random_spec, try_container};
use super::world::{Departure, Host, Standing, TIMEOUT, World};
use lab::releases::Programs;

const CONFIG: &str = "/etc/heddle/heddle.toml";
/// The cluster keeps enough hosts for three electors.
pub const MIN_HOSTS: usize = 3;
const MAX_HOSTS: usize = 5;
/// Settings that may differ between the hosts of a cluster.
const SETTINGS: [(&str, &str); 6] = [
    ("fast_path", "false"),
    ("flow_history", "true"),
    ("grace_seconds", "2"),
    ("max_connections_per_pod", "5000"),
    ("multicast", "true"),
    ("masquerade_exclude", r#"["198.51.100.0/24"]"#),
];

pub fn join_new_host(world: &mut World) -> Result<Outcome> {
    if world.hosts.len() >= MAX_HOSTS {
        return Ok(Outcome::Postponed);
    }
    let index = world.add_host(&Programs::current()?)?;
    try_to_join(world, index);
    Ok(Outcome::Done)
}

/// After a failure, the healing repeats the command.
pub fn try_to_join(world: &mut World, index: usize) {
    let name = world.hosts[index].name();
    let Some(issuer) = world.pick(Host::is_working) else {
        return world.note(format!("{name} waits for a token"));
    };
    if let Err(error) = world.join(index, issuer) {
        world.note(format!("{name} cannot join yet: {error:#}"));
    }
}

pub fn leave(world: &mut World) -> Result<Outcome> {
    let index = world.pick(Host::is_working);
    let Some(index) = index.filter(|_| can_lose_host(world)) else {
        return Ok(Outcome::Postponed);
    };
    let name = world.hosts[index].name();
    world.note(format!("{name} deletes its containers and leaves"));
    let host = &mut world.hosts[index];
    for container in host.containers.drain(..) {
        container.delete()?;
    }
    match host.heddle("leave") {
        Ok(_) => {
            let mut machine = world.hosts.remove(index).machine;
            machine.release_daemon()?;
            machine.power_off()?;
            world.departed.push((machine, Departure::Erased));
            world.has_lost_state = true;
        }
        Err(error) => world.note(format!("{name} stays: {error:#}")),
    }
    Ok(Outcome::Done)
}

pub fn can_lose_host(world: &World) -> bool {
    let settled = world.hosts.iter().filter(|host| host.is_settled());
    !world.has_lost_state && settled.count() > MIN_HOSTS
}

/// The manual forbids it while a host joins.
pub fn can_rotate_key(world: &World) -> bool {
    let mut hosts = world.hosts.iter();
    hosts.all(|host| host.standing != Standing::Joining)
}

pub fn rotate_key(world: &mut World) -> Result<Outcome> {
    let index = world.pick(Host::is_working);
    let Some(index) = index.filter(|_| can_rotate_key(world)) else {
        return Ok(Outcome::Postponed);
    };
    let name = world.hosts[index].name();
    world.note(format!("{name} rotates the gossip key"));
    if let Err(error) = world.hosts[index].heddle("gossip-key rotate") {
        world.note(format!("the rotation has failed: {error:#}"));
    }
    Ok(Outcome::Done)
}

/// First with a typing error, which the daemon has to survive.
pub fn reload(world: &mut World) -> Result<Outcome> {
    let Some(index) = world.pick(Host::is_working) else {
        return Ok(Outcome::Postponed);
    };
    let (key, value) = SETTINGS[world.random.below(SETTINGS.len())];
    let name = world.hosts[index].name();
    world.note(format!("{name} reloads with {key} = {value}"));
    let host = &world.hosts[index];
    for (value, messages) in [
        ("mistake", &["was not reloaded"][..]),
        (value, &["reloading the", "has not changed"][..]),
    ] {
        set(host, key, value)?;
        let member = host.member()?;
        let known = member.log().len();
        member.running()?.signal(Signal::SIGHUP)?;
        wait::until(TIMEOUT, messages[0], || {
            let log = member.log().split_off(known);
            ensure!(messages.iter().any(|text| log.contains(text)), "{log}");
            Ok(())
        })?;
    }
    host.wait_for_daemon()?;
    Ok(Outcome::Done)
}

fn set(host: &Host, key: &str, value: &str) -> Result {
    let script = format!(
        "umask 077; {{ echo '{key} = {value}'; grep -v '^{key} *=' {CONFIG}; }} >{CONFIG}.new; mv {CONFIG}.new {CONFIG}"
    );
    host.machine.sh(&script).map(drop)
}

/// A copy of a running host boots, is recognised, and gets its own name. The manual requires that
/// the original answers it.
pub fn clone_host(world: &mut World) -> Result<Outcome> {
    let is_possible = !world.is_partitioned && !world.has_moved && world.hosts.len() < MAX_HOSTS;
    let is_intact = |host: &Host| host.is_working() && !host.has_damaged_names;
    let Some(original) = world.pick(is_intact).filter(|_| is_possible) else {
        return Ok(Outcome::Postponed);
    };
    world.hosts[original]
        .member()?
        .wait_for("the original", |status| status["ready"] == true)?;
    let index = world.add_host(&Programs::current()?)?;
    let name = world.hosts[index].name();
    world.note(format!(
        "{name} is a clone of {}",
        world.hosts[original].name()
    ));
    let machine = &world.hosts[index].machine;
    machine.copy_disk_of(&world.hosts[original].machine)?;
    let clone = &mut world.hosts[index];
    clone.standing = Standing::Joining;
    clone.start_daemon()?;
    clone
        .member()?
        .wait_for("the problem of a clone", |status| {
            status["problems"].to_string().contains("clone")
        })?;
    let spec = random_spec(world, index);
    try_container(world, index, &spec)?;

    world.note(format!("{name} gets its own name"));
    let clone = &mut world.hosts[index];
    clone.machine.stop(false)?;
    set(clone, "node_name", &format!("\"{name}\""))?;
    clone.start_daemon()?;
    Ok(Outcome::Done)
}
