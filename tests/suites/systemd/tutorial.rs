//! A laptop and two machines with the current Docker follow the tutorial for hosts:
//! `make test-provision`.
use anyhow::ensure;
use lab::systemd::Machine;
use lab::systemd::docker::docker_machine;
use lab::systemd::site::{self, Site};
use lab::{Case, Fabric, Result, tutorial};

use crate::systemd::runtimes::CURRENT_DOCKER;
use lab::releases::Programs;

/// Prints what is left of Heddle.
const REMAINS: &str = "find /etc /opt /root /run /usr /var/lib -name '*heddle*'
{ docker network ls; ip -brief link; nft list ruleset; } | grep -e heddle -e cbr0 || true";

pub fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "tutorial::containers_of_two_hosts_are_connected",
            containers_of_two_hosts_are_connected,
        )
        .needs(site::NEEDS),
    ]
}

fn containers_of_two_hosts_are_connected() -> Result {
    let site = Site::new(2)?;
    let mut token = String::new();
    tutorial::follow(tutorial::HOSTS, |step| {
        let script = step.script().replace("TOKEN", &token);
        let Some(name) = &step.host else {
            return Ok(site.run(&script, &[])?.stdout);
        };
        let host = site.host(name)?;
        // The section for hosts without SSH begins with clean hosts, and copies the binaries.
        if step.command.contains("./heddle") {
            let remains = host.sh(REMAINS)?;
            ensure!(remains.is_empty(), "{remains}");
            Programs::current()?.copy_to(host, "/root")?;
        }
        let output = host.sh(&format!("cd\n{script}"))?;
        if let Some(printed) = tutorial::token(&output) {
            printed.clone_into(&mut token);
        }
        Ok(output)
    })?;
    site.expect_containers_to_connect()
}

/// A machine with Docker, and with the binaries in /root.
pub fn prepared_machine(fabric: &Fabric, name: &str, switch: u8, host: u8) -> Result<Machine> {
    let machine = docker_machine(CURRENT_DOCKER, fabric, name, switch, host)?;
    Programs::current()?.copy_to(&machine, "/root")?;
    Ok(machine)
}
