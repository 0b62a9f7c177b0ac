//! Provisioning tools run the same command on all hosts at once, and more than once.

use std::collections::BTreeSet;
use std::thread;

use anyhow::{Context, ensure};
use lab::overlay::{Machine, PROGRAM};
use lab::releases::PREVIOUS;
use lab::{Fabric, Result};
use serde_json::Value;

use super::mistakes::AS_NAMESAKE;
use super::{cidrs, expect_traffic, hosts, place};
use lab::releases::Programs;

pub fn ten_namesakes_join_and_leave_at_once() -> Result {
    let mut machines = provision(10, 0)?;
    on_all(&machines, "leave")?;
    for machine in &mut machines {
        machine.release_daemon()?;
        assert_eq!(machine.sh("find /var/lib/cni ! -type d")?, "");
    }
    Ok(())
}

pub fn namesakes_of_two_releases_get_their_own_ranges() -> Result {
    provision(10, 4).map(drop)
}

/// Joins `count` hosts to a first host. The joining hosts all have the same hostname, and `older`
/// of them run the previous release. They then repeat the join command, and all hosts reboot while
/// they have a container.
fn provision(count: usize, older: usize) -> Result<Vec<Machine>> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    let boot = |machine: &mut Machine, index: usize| -> Result {
        machine.boot()?;
        if (1..=older).contains(&index) {
            Programs::of_release(PREVIOUS)?.install(machine.member()?)?;
        }
        Ok(())
    };
    let mut machines = Vec::new();
    for index in 0..=count {
        let mut machine = Machine::new(&fabric, &format!("n{index}"), place(11 + index as u8));
        boot(&mut machine, index)?;
        machines.push(machine);
    }
    machines[0].member_mut()?.init("")?;
    let join = format!(
        "join --no-install {}",
        machines[0].member()?.heddle("token create").ok()?
    );
    on_all(&machines[1..], &join)?;
    for machine in &mut machines[1..] {
        machine.member_mut()?.start_by(&AS_NAMESAKE)?;
    }
    let ranges = |machines: &[Machine]| -> Result<Vec<Value>> {
        machines
            .iter()
            .map(|machine| cidrs(machine, count))
            .collect()
    };
    let before = ranges(&machines)?;
    let distinct: BTreeSet<_> = before.iter().map(Value::to_string).collect();
    assert_eq!(distinct.len(), machines.len());

    on_all(&machines[1..], &join)?;
    for machine in &mut machines {
        machine
            .member()?
            .add_pod_with_args("web", "IgnoreUnknown=1;K8S_POD_NAME=web")?;
        machine.stop(false)?;
        // The keeper of the DNS sockets still runs this file, so the next boot could not write it.
        machine.member()?.node.remove_program(PROGRAM)?;
        machine.power_off()?;
    }
    for (index, machine) in machines.iter_mut().enumerate() {
        boot(machine, index)?;
        machine.member_mut()?.start_by(&AS_NAMESAKE)?;
    }
    assert_eq!(ranges(&machines)?, before);
    Ok(machines)
}

fn on_all(machines: &[Machine], words: &str) -> Result {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for machine in machines {
            let node = machine.member()?.node.clone();
            threads.push(scope.spawn(move || {
                node.command("env")
                    .args(AS_NAMESAKE)
                    .arg(PROGRAM)
                    .args(words.split_whitespace())
                    .ok()
            }));
        }
        for thread in threads {
            thread.join().ok().context("a command has panicked")??;
        }
        Ok(())
    })
}

/// The name of a host that has left goes to a new host, which is off when the first one returns.
pub fn generated_name_evicts_no_host() -> Result {
    let mut machines = provision(3, 0)?;
    machines[1..].sort_by_key(|machine| machine.sh("grep ^node_name /etc/heddle/heddle.toml").ok());
    let join = format!(
        "join --no-install {}",
        machines[0].member()?.heddle("token create").ok()?
    );
    on_all(&machines[2..], "leave")?;
    machines[0].member()?.wait_ready(1)?;
    let successor = &mut machines[3];
    successor.release_daemon()?;
    successor.member()?.heddle("config unset node_name").ok()?;
    on_all(std::slice::from_ref(successor), &join)?;
    successor.member_mut()?.start_by(&AS_NAMESAKE)?;
    assert_eq!(successor.member()?.wait_ready(2)?["node"], "raspberrypi-2");
    successor.power_off()?;

    machines[2].release_daemon()?;
    on_all(&machines[2..3], &join)?;
    assert_eq!(
        machines[2].member()?.heddle("config get node_name").ok()?,
        "raspberrypi-3\n"
    );
    Ok(())
}

pub fn outdated_issuer_changes_no_working_host() -> Result {
    let [mut n1, n2, n3] = hosts("")?;
    n1.member()?
        .heddle("config set --force probe_port 7999")
        .ok()?;
    n1.member_mut()?.stop(false)?;
    n1.member_mut()?.start()?;
    n1.member()?
        .wait_for("readiness", |status| status["ready"] == true)?;
    let member = n2.member()?;
    member.wait_for("the loss of n1", |status| {
        status["peers"]["n1"]["state"] == "unreachable"
    })?;
    let output = member
        .heddle(&member.join_command(n1.member()?)?)
        .output()?;
    ensure!(
        output.status.success()
            && output
                .stderr
                .contains("config set --force probe_port '7999'"),
        "{output:?}"
    );
    assert_eq!(member.heddle("config get probe_port").ok()?, "7947\n");
    expect_traffic(&n2, &n3, "web")
}

pub fn last_host_leaves_after_the_others_are_gone() -> Result {
    let [n1, mut n2] = hosts("")?;
    let member = n1.member()?;
    member.heddle("config set grace_seconds 1").ok()?;
    n2.power_off()?;
    member.wait_for("the end of the routes", |status| {
        status["peers"]["n2"]["path"] == "none"
    })?;
    member.heddle("leave").ok().map(drop)
}
