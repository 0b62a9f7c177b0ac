//! Injects faults and checks that the first problem that `heddle doctor` or `heddle trace` reports
//! is the cause.
mod faults;

use std::fs;

use anyhow::{Context, ensure};
use lab::drill::{Asked, names};
use lab::inspect::sh;
use lab::overlay::{Cluster, GOSSIP_KEY, Member, gossip_config};
use lab::wait::TIMEOUT;
use lab::{Result, wait};

use self::faults::{FAULTS, Fault, Location};
use crate::overlay::observability::on_terminal;

const TERMINAL_WIDTH: usize = 80;

pub fn first_problem_is_the_injected_fault() -> Result {
    let mut cluster = Cluster::fixed("")?;
    cluster.pods()?;
    cluster.members[0].add_pod("beside")?;
    wait_until_healthy(&cluster)?;
    for fault in &FAULTS {
        expect_diagnosis(&cluster, fault).context(fault.name)?;
    }

    cluster.members[2].stop(true)?;
    wait_for_problem(
        &cluster.members[0],
        "a stopped daemon on another node",
        "n3: unreachable: the node responds at 192.0.2.13, but no daemon is running",
        "systemctl start heddle on n3",
    )?;
    cluster.members[0].stop(true)?;
    wait_for_problem(
        &cluster.members[0],
        "a stopped daemon on this node",
        "no daemon answers at /run/heddle/heddle.sock",
        "run `heddle daemon`",
    )
}

/// Injects a fault, waits until it is reported, reverts it, and waits until no problem is reported.
fn expect_diagnosis(cluster: &Cluster, fault: &Fault) -> Result {
    let member = &cluster.members[0];
    let space = match fault.location {
        Location::Node | Location::StoppedNode => member.node.space(),
        Location::Underlay => cluster.fabric.space(),
    };
    member.pause(fault.location == Location::StoppedNode)?;
    sh(space, fault.inject)?;
    let problem = wait::until(TIMEOUT, "problem", || {
        let problem = fault.command.mark(member)?;
        let text = problem.as_ref().map(|problem| problem.text.as_str());
        let is_reported = text.is_some_and(|text| text.contains(fault.text));
        ensure!(is_reported, "{problem:#?}");
        Ok(problem)
    })?;
    names(fault.name, fault.command, problem, fault.text, fault.remedy)?;
    sh(space, fault.revert)?;
    member.pause(false)?;
    wait::until(TIMEOUT, "healthy node", || {
        expect_no_problem(member, Asked::Doctor)?;
        expect_no_problem(member, fault.command)
    })
}

fn wait_until_healthy(cluster: &Cluster) -> Result {
    wait::until(TIMEOUT, "healthy cluster", || {
        let mut members = cluster.members.iter();
        members.try_for_each(|member| expect_no_problem(member, Asked::Doctor))
    })
}

fn expect_no_problem(member: &Member, command: Asked) -> Result {
    let problem = command.mark(member)?;
    ensure!(problem.is_none(), "{}: {problem:#?}", member.node.name());
    Ok(())
}

/// Waits until `heddle doctor` reports a fault first.
fn wait_for_problem(member: &Member, fault: &str, text: &str, remedy: &str) -> Result {
    // Gossip with an unknown key is reported for a minute, before other problems.
    wait::until(TIMEOUT * 2, fault, || {
        let problem = Asked::Doctor.mark(member)?;
        names(fault, Asked::Doctor, problem, text, remedy)
    })
}

/// No output line is longer than a terminal, except where its last word is long, such as a command
/// to copy.
pub fn lines_fit_a_terminal() -> Result {
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[0];
    sh(
        member.node.space(),
        "sysctl -qw net.ipv4.conf.all.rp_filter=1",
    )?;
    for command in [
        "status",
        "peers",
        "events",
        "doctor",
        "trace node 10.32.3.1",
        "check",
    ] {
        let output = on_terminal(member, command, TERMINAL_WIDTH)?;
        let is_too_long = |line: &&str| {
            let last_word = line.rsplit(' ').next().unwrap_or_default();
            line.chars().count() > TERMINAL_WIDTH && last_word.len() < TERMINAL_WIDTH / 2
        };
        let line = output.lines().find(is_too_long);
        ensure!(line.is_none(), "heddle {command}: {line:?}");
        ensure!(!output.is_empty(), "heddle {command} has no output");
    }
    Ok(())
}

/// A node with another gossip key, and one with other ranges.
pub fn gossip_faults_are_reported_first() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], ""))?;
    cluster.start()?;
    cluster.ready()?;
    wait_until_healthy(&cluster)?;
    let config_file = "/etc/heddle/heddle.toml";
    let other_key = "the secret of another cluster";
    restart_with(&mut cluster.members[2], config_file, |text| {
        Ok(text.replace(GOSSIP_KEY, other_key))
    })?;
    wait_for_problem(
        &cluster.members[0],
        "another gossip key",
        "cannot decrypt gossip from n3 at 192.0.2.13: unknown key",
        "the same \"keys\"",
    )?;
    restart_with(&mut cluster.members[2], config_file, |text| {
        Ok(text.replace(other_key, GOSSIP_KEY) + "node_prefix_v4 = 23\n")
    })?;
    wait_for_problem(
        &cluster.members[0],
        "other ranges",
        "gossip from n3 at 192.0.2.13 is meant for other ranges",
        "\"node_prefix_v4\"",
    )
}

/// Stops the daemon, changes a file, and starts the daemon.
fn restart_with(
    member: &mut Member,
    file: &str,
    change: impl Fn(String) -> Result<String> + Sync,
) -> Result {
    member.stop(true)?;
    member.node.run(|| -> Result {
        let text = change(fs::read_to_string(file)?)?;
        Ok(fs::write(file, text)?)
    })?;
    member.start()
}
