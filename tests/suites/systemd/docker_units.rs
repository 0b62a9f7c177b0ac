//! The units of Heddle and Docker: each stops without harming the other, and containers survive
//! an upgrade.
use std::fs;

use anyhow::ensure;
use lab::probe::{echo_byte, open_echo};
use lab::releases::{PREVIOUS, V0_3};
use lab::systemd::Machine;
use lab::{Fabric, Result, wait};

use super::host::TIMEOUT;
use super::runtimes::{CURRENT_DOCKER, DOCKER, IMAGE, SYSTEM};
use crate::compatibility::programs::Programs;

const RUN: &str = "docker run --detach --network heddle";

pub fn current_one_and_heddle_stop_independently() -> Result {
    stop_independently(CURRENT_DOCKER)
}

pub fn debians_and_heddle_stop_independently() -> Result {
    stop_independently(SYSTEM)
}

pub fn containers_survive_the_upgrade() -> Result {
    upgrade_from(PREVIOUS)
}

pub fn v0_3_containers_survive_the_upgrade() -> Result {
    upgrade_from(V0_3)
}

fn docker_host(system: &'static str, programs: &Programs) -> Result<(Machine, Fabric)> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let machine = Machine::with_system(system, &fabric, "n1", 1, 11)?;
    machine.sh(IMAGE)?;
    machine.sh(DOCKER)?;
    copy(programs, &machine)?;
    machine.sh("/root/heddle init")?;
    wait::until(TIMEOUT, "the network", || {
        machine.sh("docker network inspect heddle")
    })?;
    Ok((machine, fabric))
}

fn copy(programs: &Programs, machine: &Machine) -> Result {
    machine.write("/root/heddle", fs::read(&programs.heddle)?)?;
    machine.write("/root/heddle-cni", fs::read(&programs.heddle_cni)?)?;
    machine
        .sh("chmod +x /root/heddle /root/heddle-cni")
        .map(drop)
}

fn stop_independently(system: &'static str) -> Result {
    let (machine, _fabric) = docker_host(system, &Programs::current()?)?;
    // The container ignores SIGTERM for longer than the driver's interval.
    machine.sh(&format!(
        "{RUN} --name slow --stop-timeout 12 busybox busybox sleep 600"
    ))?;
    let state = machine.sh("systemctl stop docker; sleep 2; systemctl is-active docker || true")?;
    assert_eq!(state.trim(), "inactive");

    machine.sh("systemctl start docker; docker start slow; docker rename slow renamed")?;
    wait::until(TIMEOUT, "the new name", || {
        machine.sh("heddle pods | grep renamed")
    })?;
    machine.sh("systemctl disable --now heddle")?;
    ensure!(machine.sh("heddle install --uninstall").is_err());
    machine.sh(
        "systemctl is-active heddle-docker; docker restart -t 0 renamed; docker rm -f renamed",
    )?;
    machine
        .sh("heddle install --uninstall; ! systemctl is-active heddle-docker")
        .map(drop)
}

fn upgrade_from(release: &str) -> Result {
    let (machine, fabric) = docker_host(CURRENT_DOCKER, &Programs::of_release(release)?)?;
    machine.sh(&format!(
        "{RUN} --name echo -p 8080:80 busybox busybox nc -ll -p 80 -e busybox cat"
    ))?;
    let connect = || {
        wait::until(TIMEOUT, "the port", || {
            open_echo(fabric.space(), "192.0.1.11:8080".parse()?)
        })
    };
    let view = || machine.sh("docker exec echo sh -c 'ip -o address show scope global; ip route'");
    let connection = connect()?;
    let before = view()?;

    copy(&Programs::current()?, &machine)?;
    machine
        .sh("/root/heddle install --daemon; systemctl daemon-reload; systemctl restart heddle")?;
    wait::until(TIMEOUT, "the new driver", || {
        machine.sh("cmp /root/heddle /proc/$(systemctl show --value -p MainPID heddle-docker)/exe")
    })?;
    machine.sh(&format!(
        "{RUN} --name later -p 8081:80 busybox busybox sleep 600"
    ))?;
    wait::until(TIMEOUT, "a later port", || {
        machine.sh("heddle pods | grep 8081")
    })?;
    echo_byte(&connection)?;
    assert_eq!(view()?, before);
    connect().map(drop)
}
