//! Ordinary mistakes, none of which costs a host.

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Internet, Member, PROGRAM};
use lab::{Result, wait};

use super::{cidrs, expect_traffic, hosts, power_on, wait_for_problem};

const FILE: &str = "/etc/heddle/heddle.toml";
pub const AS_NAMESAKE: [&str; 6] = [
    "unshare",
    "--uts",
    "sh",
    "-ec",
    "hostname raspberrypi; exec \"$@\"",
    "sh",
];

pub fn duplicate_hostname_gets_a_suffix() -> Result {
    let internet = Internet::new()?;
    let mut first = internet.server("n1", 11)?;
    first.init("")?;
    let token = first.heddle("token create").ok()?;
    let mut namesakes = Vec::new();
    for (number, name) in [(12, "raspberrypi"), (13, "raspberrypi-2")] {
        let mut host = internet.server(&format!("n{number}"), number)?;
        let output = host
            .node
            .command("env")
            .args(AS_NAMESAKE)
            .args([PROGRAM, "join", "--no-install", &token])
            .ok()?;
        assert_eq!(output.contains(&format!("joins as {name}")), number == 13);
        host.start_by(&AS_NAMESAKE)?;
        let status = host.wait_for(name, |status| {
            status["ready"] == true && status["node"] == name
        })?;
        first.wait_for(name, |own| {
            own["peers"][name]["pod_cidrs"] == status["pod_cidrs"]
        })?;
        host.stop(true)?;
        namesakes.push((host, status));
    }
    namesakes
        .iter_mut()
        .try_for_each(|(host, _)| host.start_by(&AS_NAMESAKE))?;
    for (host, before) in &namesakes {
        assert_eq!(host.wait_ready(2)?["pod_cidrs"], before["pod_cidrs"]);
    }
    Ok(())
}

/// The first host is admitted, but never starts its daemon.
pub fn replacement_of_a_failed_host_is_told_how_to_get_its_name() -> Result {
    let internet = Internet::new()?;
    let mut first = internet.server("n1", 11)?;
    first.init("")?;
    let token = first.heddle("token create").ok()?;
    let run = |host: &Member, words: &str| {
        let mut command = host.node.command("env");
        command.args(AS_NAMESAKE).arg(PROGRAM);
        command.args(words.split_whitespace()).ok()
    };
    let join = format!("join --no-install {token}");
    run(&internet.server("n2", 12)?, &join)?;

    let mut replacement = internet.server("n3", 13)?;
    let output = run(&replacement, &join)?;
    let advice = "run `heddle leave`, then join with --node-name raspberrypi\n";
    ensure!(output.contains(advice), "{output}");
    run(&replacement, "leave --force")?;
    wait::until(wait::TIMEOUT, "the end of the reservation", || {
        run(&replacement, &format!("{join} --node-name raspberrypi"))
    })?;
    replacement.start_by(&AS_NAMESAKE)?;
    assert_eq!(replacement.wait_ready(1)?["node"], "raspberrypi");
    Ok(())
}

pub fn join_repairs_a_refused_edit() -> Result {
    let [n1, mut n2] = hosts("")?;
    let (before, file) = (cidrs(&n2, 1)?, n2.sh(&format!("cat {FILE}"))?);
    let token = n1.member()?.heddle("token create --uses 1").ok()?;
    let join = |seconds: u8| format!("join --no-install --wait {seconds} {token}");
    // This spends no use.
    n2.member()?.heddle(&join(60)).ok()?;

    n2.sh(&format!(
        "sed -i 's/^node_prefix_v4 = 24/node_prefix_v4 = 23/' {FILE}"
    ))?;
    let report = n2.member()?.heddle("doctor").output()?.stdout;
    ensure!(report.contains("node_prefix_v4"), "{report}");
    n2.stop(false)?;
    n2.power_off()?;
    power_on(&mut n2)?;
    wait_for_problem(&n2, "node_prefix_v4")?;

    n2.member()?.heddle(&join(1)).ok()?;
    n2.release_daemon()?;
    n2.member_mut()?.start()?;
    assert_eq!(
        (cidrs(&n2, 1)?, n2.sh(&format!("cat {FILE}"))?),
        (before, file)
    );
    expect_traffic(&n1, &n2, "web")?;

    drop(n1);
    n2.member()?.wait_for("a lost peer", |status| {
        status["peers"]["n1"]["state"] == "down"
    })?;
    let report = n2.member()?.heddle("doctor -o wide").output()?.stdout;
    ensure!(!report.contains("heddle forget"), "{report}");
    Ok(())
}

pub fn join_repairs_an_unfinished_attempt_without_lowering_encryption() -> Result {
    let internet = Internet::new()?;
    let (mut first, mut second) = (internet.server("n1", 11)?, internet.server("n2", 12)?);
    first.init("")?;
    second.heddle(&second.join_command(&first)?).ok()?;
    wait::until(wait::TIMEOUT, "a new key", || {
        first.heddle("gossip-key rotate").ok()
    })?;
    let edit = |host: &Member, script| sh(host.node.space(), &format!("sed -i '{script}' {FILE}"));
    edit(&second, r#"1i encryption = "required""#)?;
    let output = second.heddle(&second.join_command(&first)?).output()?;
    ensure!(
        output.stderr.contains("config set --force encryption"),
        "{output:?}"
    );
    // The setting must be unchanged, even if `join` has failed because the kernel lacks WireGuard.
    sh(
        second.node.space(),
        &format!("grep '^encryption.*required' {FILE}"),
    )?;
    edit(&second, "/^encryption/d")?;
    second.heddle(&second.join_command(&first)?).ok()?;
    second.start()?;
    second.wait_ready(1).map(drop)
}

pub fn init_avoids_the_site() -> Result {
    let internet = Internet::new()?;
    let mut host = internet.server("n1", 11)?;
    let space = host.node.space().clone();
    sh(&space, "echo nameserver 10.40.0.2 >/etc/resolv.conf")?;
    let login = "10.50.0.2 50000 192.0.1.11 22";
    let output = host
        .heddle("init --no-install")
        .env("SSH_CONNECTION", login)
        .ok()?;
    ensure!(output.contains("range is 10.64.0.0/12"), "{output}");
    sh(
        &space,
        &format!("! grep -E '^(masquerade|state_dir) ' {FILE}"),
    )?;

    sh(
        &space,
        "echo nameserver fd00:32:0:ffff::2 >/etc/resolv.conf",
    )?;
    host.start()?;
    host.wait_ready(0)?;
    let report = host.heddle("doctor -o wide").output()?.stdout;
    ensure!(report.contains("name server fd00:32:0:ffff::2"), "{report}");
    Ok(())
}
