//! Two machines with the current Docker follow the tutorial for hosts: `make test-runtimes`.
use std::fs;

use anyhow::{Context, ensure};
use lab::systemd::Machine;
use lab::{Case, Fabric, Need, Result, find, tutorial};

use crate::systemd::runtimes::{CURRENT_DOCKER, DOCKER, IMAGE};

/// No registry is reachable, so the image `busybox` is made here. sudo complains if it cannot
/// resolve the host's name.
const PREPARATION: &str = r#"
systemctl enable --now dbus.socket systemd-resolved
ln -s busybox /root/image/bin/wget
echo "127.0.1.1 $(hostname)" >>/etc/hosts"#;
/// Prints what is left of Heddle.
const REMAINS: &str = "find /etc /opt /root /run /usr /var/lib -name '*heddle*'
{ docker network ls; ip -brief link; nft list ruleset; } | grep -e heddle -e cbr0 || true";

pub fn cases() -> Vec<Case> {
    let needs = [Need::Variable(CURRENT_DOCKER), Need::Link("vxlan")];
    vec![
        Case::new(
            "tutorial::containers_of_two_hosts_are_connected",
            containers_of_two_hosts_are_connected,
        )
        .needs(needs),
    ]
}

fn containers_of_two_hosts_are_connected() -> Result {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    fabric.switch(2)?;
    let host1 = prepared_machine(&fabric, "host1", 1, 11)?;
    let host2 = prepared_machine(&fabric, "host2", 2, 12)?;
    let mut token = String::new();
    tutorial::follow(tutorial::HOSTS, |step| {
        let machine = match step.host.as_deref().context("the prompt names no host")? {
            "host1" => &host1,
            _ => &host2,
        };
        let script = step.script().replace("TOKEN", &token);
        let output = machine.sh(&format!("cd\n{script}"))?;
        if let Some(printed) = tutorial::token(&output) {
            printed.clone_into(&mut token);
        }
        Ok(output)
    })?;
    for machine in [host1, host2] {
        let remains = machine.sh(REMAINS)?;
        ensure!(remains.is_empty(), "{remains}");
    }
    Ok(())
}

/// A machine as the section "Before you start" leaves it.
pub fn prepared_machine(fabric: &Fabric, name: &str, switch: u8, host: u8) -> Result<Machine> {
    let machine = Machine::with_system(CURRENT_DOCKER, fabric, name, switch, host)?;
    machine.sh(&[IMAGE, PREPARATION, DOCKER].join("\n"))?;
    machine.write("/root/heddle", fs::read(find::heddle()?)?)?;
    machine.write("/root/heddle-cni", fs::read(find::heddle_cni()?)?)?;
    machine.sh("chmod +x /root/heddle /root/heddle-cni")?;
    Ok(machine)
}
