//! Machines with the current Docker run the files in `examples/`, as their guides say:
//! `make test-runtimes`.

mod shop;
mod wireguard;

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, ensure};
use lab::systemd::Machine;
use lab::systemd::docker::{DOCKER, IMAGE};
use lab::tutorial::{self, Step};
use lab::{Case, Fabric, Need, Result, cases, find};

use crate::systemd::examples;
use crate::systemd::host::{DEB, Host, RELEASE};

/// The variable with the directory of the system, which `tests/fresh.sh examples` creates.
const SYSTEM: &str = "HEDDLE_EXAMPLES";
const RESOLVED: &str = "systemctl enable --now dbus.socket systemd-resolved";

pub fn cases() -> Vec<Case> {
    cases![
        [Need::Variable(SYSTEM), Need::Variable(RELEASE), Need::Link("vxlan")];
        examples::shop::deployment_loses_no_request,
        examples::shop::application_survives_the_loss_of_a_host,
        examples::shop::proxy_publishes_only_its_sites,
        examples::shop::floating_address_follows_a_working_proxy,
        examples::wireguard::laptop_reaches_only_the_chosen_networks,
    ]
}

/// Where `host2` is.
#[derive(Clone, Copy)]
enum Layout {
    /// At 192.0.1.12.
    OneLan,
    /// At 192.0.2.12.
    Routed,
}

/// The tutorial's cluster, with `host1` at 192.0.1.11. The machine `laptop` is not a member.
struct Site {
    host1: Host,
    host2: Host,
    laptop: Machine,
    fabric: Fabric,
    /// The argument of the last `cd` on each machine.
    directories: BTreeMap<String, String>,
}

impl Site {
    /// Both hosts get the folder of an example, and stand-ins for the images that it names.
    fn new(example: &str, layout: Layout) -> Result<Site> {
        let fabric = Fabric::new()?;
        fabric.switch(1)?;
        fabric.switch(2)?;
        let machine = |name, switch, number| -> Result<Machine> {
            let machine = Machine::with_system(SYSTEM, &fabric, name, switch, number)?;
            machine.sh(RESOLVED)?;
            Ok(machine)
        };
        let host = |name, switch, number| {
            let machine = machine(name, switch, number)?;
            machine.sh(&[IMAGE, DOCKER].join("\n"))?;
            copy(&machine, "examples", example)?;
            copy(&machine, "tests", "stand-ins")?;
            machine.sh(&format!("/root/stand-ins/import.sh /root/{example}"))?;
            Host::new(machine, DEB)
        };
        let host1 = host("host1", 1, 11)?;
        let host2 = match layout {
            Layout::OneLan => host("host2", 1, 12)?,
            Layout::Routed => host("host2", 2, 12)?,
        };
        let laptop = machine("laptop", 2, 13)?;
        let output = host1.sh("heddle init")?;
        let token = tutorial::token(&output).with_context(|| output.clone())?;
        host2.sh(&format!("echo {token} | heddle join -"))?;
        Ok(Site {
            host1,
            host2,
            laptop,
            fabric,
            directories: BTreeMap::new(),
        })
    }

    /// Runs a command of a guide on the machine in its prompt, and returns the output.
    fn run(&mut self, step: &Step) -> Result<String> {
        let name = step.host.clone().context("the prompt names no machine")?;
        let machine = match name.as_str() {
            "host1" => &self.host1.machine,
            "host2" => &self.host2.machine,
            _ => &self.laptop,
        };
        let directory = self.directories.entry(name).or_default();
        let output = machine.sh(&format!("cd /root/{directory}\n{}", step.script()))?;
        if let Some(argument) = step.command.strip_prefix("cd ") {
            argument.clone_into(directory);
        }
        Ok(output)
    }
}

/// Copies a folder of the repository to the machine's `/root`, with its permissions.
#[allow(clippy::disallowed_methods, reason = "tar only reads the repository")]
fn copy(machine: &Machine, parent: &str, folder: &str) -> Result {
    let mut tar = Command::new("tar");
    tar.current_dir(find::workspace().join(parent));
    let archive = tar.args(["--create", folder]).output()?;
    ensure!(archive.status.success(), "{archive:?}");
    machine.write("/root/folder.tar", archive.stdout)?;
    machine.sh("tar -C /root -xf /root/folder.tar").map(drop)
}

/// Switches a host off and on.
fn reboot(host: &mut Host) -> Result {
    host.machine.power_off()?;
    host.machine.boot()
}
