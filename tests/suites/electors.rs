//! `heddle electors` and `heddle gossip-key` in a running cluster. The protocol under faults is
//! tested in `logic/gossip/tests/simulation`.
use std::thread;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, GOSSIP_KEY, Member, NEEDS, gossip_config};
use lab::probe::ping;
use lab::{Case, Need, Result, cases, wait};
use serde_json::{Value, json};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS;
        one_command_changes_electors_while_a_node_is_absent,
        one_command_replaces_the_key: [Need::Program("tar")],
    ]
}

fn one_command_changes_electors_while_a_node_is_absent() -> Result {
    let mut cluster = start(cluster()?)?;
    let before = cidrs(&cluster)?;
    let [n1, n2, n3] = &mut cluster.members[..] else {
        unreachable!()
    };
    let status = n3.status()?;
    ensure!(status["notes"].to_string().contains("heddle electors set"));
    n3.wait_for("a status without warnings", |it| {
        it["warnings"] == json!([])
    })?;
    refused(n2, "electors add n4", "\"n4\" is not a node")?;
    refused(n2, "electors add 192.0.1.99", "is not a node")?;
    refused(n2, "electors remove n1", "1 to 6 different electors")?;
    refused(n2, "electors set n2 192.0.1.12", "different electors")?;

    // The old elector may be switched off as soon as the command has returned.
    n3.stop(true)?;
    let output = n1.heddle("electors set n2").ok()?;
    ensure!(
        output.contains("this list (version 1) is applied"),
        "{output}"
    );
    n1.stop(true)?;
    let state = sh(n2.node.space(), "cat /var/lib/heddle/gossip.json")?;
    let state: Value = state.parse()?;
    ensure!(state["grants"].to_string().contains("\"n3\""));
    n3.start()?;
    wait_for_list(n3, &["n2"])?;

    // Of two concurrent commands, each takes effect or says that it has not.
    n1.start()?;
    wait_for_list(n1, &["n2"])?;
    for member in [&*n1, n2, n3] {
        member.wait_ready(2)?;
    }
    let commands = [(&*n1, "n1"), (&*n3, "n3")];
    let outputs = thread::scope(|scope| {
        let add = |(member, name): (&Member, &str)| {
            member.heddle(&format!("electors add {name}")).output()
        };
        commands
            .map(|it| scope.spawn(move || add(it)))
            .map(|it| it.join())
    });
    for ((member, name), output) in commands.into_iter().zip(outputs) {
        let output = output.ok().context("panic")??;
        let is_elector = list(member)?.iter().any(|elector| elector == name);
        ensure!(is_elector || !output.status.success(), "{output:?}");
        wait::until(wait::TIMEOUT, "the repeated command", || {
            member.heddle(&format!("electors add {name}")).ok()
        })?;
    }
    wait_for_list(n2, &["n1", "n2", "n3"])?;

    // An edit of the file counts if it is a step of the manual procedure.
    edit(n3, "electors", &["192.0.2.13"])?;
    n3.wait_for("the warning", |status| {
        status["warnings"].to_string().contains("is ignored")
    })?;
    wait_for_list(n3, &["n1", "n2", "n3"])?;
    edit(n3, "electors", &["192.0.1.12", "192.0.2.13"])?;
    wait_for_list(n3, &["n2", "n3"])?;
    ensure!(cidrs(&cluster)? == before);
    Ok(())
}

fn one_command_replaces_the_key() -> Result {
    let mut cluster = start(cluster()?)?;
    let pods = cluster.pods()?;
    ensure!(key(&cluster.members[0])? == GOSSIP_KEY);
    cluster.members[1].heddle("gossip-key rotate").ok()?;
    let second = key(&cluster.members[1])?;
    ensure!(second.len() == 64, "{second}");
    for member in &cluster.members {
        ensure!(key(member)? == second && !member.log().contains(&second));
        let status = member.wait_ready(2)?;
        ensure!(!status.to_string().contains("unknown key"), "{status:#}");
    }
    ping(pods[0].pod.space(), pods[2].addresses[0])?;

    let [n1, n2, n3] = &mut cluster.members[..] else {
        unreachable!()
    };
    // The file still has the first key. A report hides the second one wherever it appears.
    n2.stop(true)?;
    n2.start()?;
    n3.stop(true)?;
    let space = n2.node.space();
    let mode = sh(space, "stat -c %a /var/lib/heddle/gossip.json")?;
    ensure!(mode.trim() == "600", "{mode}");
    sh(space, &format!("ip link set lo alias {second}"))?;
    n2.heddle("report /var/lib/heddle").ok()?;
    let report = sh(space, "tar -xOf /var/lib/heddle/heddle-report-*.tar")?;
    ensure!(report.contains("alias") && !report.contains(&second));

    n1.wait_for("the failure of n3", |status| {
        let peers = &status["peers"];
        peers["n3"]["state"] == "down" && peers["n2"]["state"] == "established"
    })?;
    refused(n1, "gossip-key rotate", "n3: start the daemon there")?;
    ensure!(key(n1)? == second);
    n1.heddle("gossip-key rotate --force").ok()?;
    let third = key(n1)?;
    ensure!(third != second && key(n2)? == third && key(n3)? == second);
    n3.start()?;
    n1.wait_for("the excluded node", |status| {
        status["warnings"].to_string().contains("gossip-key show")
    })?;
    edit(n3, "keys", &[&third])?;
    cluster.ready()
}

/// n1 is the only elector.
fn cluster() -> Result<Cluster> {
    Cluster::new(&gossip_config(&["192.0.1.11"], ""))
}

fn start(mut cluster: Cluster) -> Result<Cluster> {
    cluster.start()?;
    cluster.ready()?;
    Ok(cluster)
}

fn cidrs(cluster: &Cluster) -> Result<Vec<Value>> {
    let cidrs = |member: &Member| Ok(member.wait_ready(2)?["pod_cidrs"].clone());
    cluster.members.iter().map(cidrs).collect()
}

fn refused(member: &Member, command: &str, reason: &str) -> Result {
    let output = member.heddle(command).output()?;
    let is_refused = output.status.code() == Some(1) && output.stderr.contains(reason);
    ensure!(is_refused, "{command}: {output:?}");
    Ok(())
}

/// The sorted names of the electors.
fn list(member: &Member) -> Result<Vec<String>> {
    let status: Value = member.heddle("electors -o json").ok()?.parse()?;
    let electors = status["electors"].as_array().into_iter().flatten();
    let mut names: Vec<String> = electors
        .filter_map(|elector| elector["node"].as_str().map(str::to_owned))
        .collect();
    names.sort();
    Ok(names)
}

pub fn wait_for_list(member: &Member, expected: &[&str]) -> Result {
    let waited = wait::until(wait::TIMEOUT, "the list of electors", || {
        let names = list(member)?;
        ensure!(names == expected, "{names:?}");
        Ok(())
    });
    waited.map(drop)
}

fn key(member: &Member) -> Result<String> {
    Ok(member.heddle("gossip-key show").ok()?.trim().to_owned())
}

/// Replaces a list in the configuration, and restarts the daemon.
fn edit(member: &mut Member, key: &str, values: &[&str]) -> Result {
    let script = format!("sed -i 's/^{key} .*/{key} = {values:?}/' /etc/heddle/heddle.toml");
    sh(member.node.space(), &script)?;
    member.stop(false)?;
    member.start()
}
