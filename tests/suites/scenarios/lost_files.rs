//! One host after a power failure, and with unreadable files.

use anyhow::{Context, bail, ensure};
use lab::{Result, wait};
use serde_json::Value;

use super::losses::{BACKUP, MANUAL_NAMES};
use super::oracle::doctors_complaints;
use super::world::{Host, STATE_DIR, TIMEOUT, World};
use crate::names::metrics;
use lab::releases::Programs;

/// Files that the daemon writes again by itself.
const REWRITTEN: [&str; 3] = ["names.json", "node.json", "sysctls.json"];

pub fn nothing_needs_gc_after_a_power_loss() -> Result {
    World::new(0)?.run("power-loss", |world| {
        world.found(1, &Programs::current()?)?;
        let specs = ["old", "unwritten", "restarted"].map(|name| world.new_spec(name));
        for spec in &specs {
            world.start_container(0, spec)?;
        }
        let host = &mut world.hosts[0];
        let unwritten = host.containers[1].addresses[0];
        let kept = host.containers[2].addresses.clone();
        host.containers.clear();
        host.machine.sh(&format!(
            "cd /var/lib/cni/networks/heddle; : >{unwritten}; touch -d yesterday *"
        ))?;
        host.machine.power_off()?;
        host.machine.boot()?;
        host.start_daemon()?;
        // As a path in /proc does, that of an old container leads to another namespace.
        let _other = host.member()?.node.pod(&specs[0].id)?;
        expect_doctor_to_pass(host)?;

        world.start_container(0, &specs[2])?;
        let host = &mut world.hosts[0];
        ensure!(host.containers[0].addresses == kept);
        expect_doctor_to_pass(host)?;
        let pods: Vec<Value> = serde_json::from_str(&host.heddle("pods -o json")?)?;
        ensure!(pods.len() == 1, "{pods:?}");
        let metrics = metrics(host.member()?)?;
        let count = "heddle_leases{family=\"ipv4\"} 1\n";
        ensure!(metrics.contains(count), "{metrics}");

        host.containers.remove(0).delete()?;
        host.heddle("leave")?;
        host.machine.sh("test ! -e /var/lib/cni/networks/heddle")?;
        Ok(())
    })
}

pub fn unreadable_files_are_never_overwritten() -> Result {
    World::new(0)?.run("unreadable-files", |world| {
        world.found(1, &Programs::current()?)?;
        let spec = world.new_spec("web");
        world.start_container(0, &spec)?;
        let host = &mut world.hosts[0];
        let address = host.containers[0].addresses[0];
        host.heddle(&format!("names add wiki {address}"))?;
        host.machine.stop(false)?;
        let files = REWRITTEN.join(" ");
        host.machine.sh(&format!(
            "cd {STATE_DIR}; cp {MANUAL_NAMES} {BACKUP}
             for file in {files} {MANUAL_NAMES}; do echo \"half of $file\" >$file; done
             echo 0 >/proc/sys/net/ipv4/conf/eth0/forwarding"
        ))?;
        host.start_daemon()?;
        for file in REWRITTEN {
            let script = format!(
                "cd {STATE_DIR}; grep -x 'half of {file}' {file}.damaged; grep -q '{{' {file}"
            );
            wait::until(TIMEOUT, file, || host.machine.sh(&script))?;
        }

        let add = format!("names add mail {address}");
        let refusal = host.heddle(&add).err().context("the name is accepted")?;
        ensure!(refusal.to_string().contains("restore the file"), "{refusal}");
        let complaints = doctors_complaints(host)?.context("doctor passes")?;
        ensure!(complaints.contains(MANUAL_NAMES), "{complaints}");
        host.machine.sh(&format!(
            "cd {STATE_DIR}; grep -x 'half of {MANUAL_NAMES}' {MANUAL_NAMES}; mv {BACKUP} {MANUAL_NAMES}"
        ))?;
        expect_doctor_to_pass(host)?;
        host.heddle(&add)?;
        let names = host.heddle("names")?;
        ensure!(names.contains("wiki") && names.contains("mail"), "{names}");
        Ok(())
    })
}

fn expect_doctor_to_pass(host: &Host) -> Result {
    wait::until(TIMEOUT, "success of doctor", || {
        match doctors_complaints(host)? {
            Some(complaints) => bail!("{complaints}"),
            None => Ok(()),
        }
    })
}
