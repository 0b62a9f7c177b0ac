//! `heddle config set`, `get` and `unset`.

use anyhow::ensure;
use lab::Result;
use lab::inspect::sh;
use lab::overlay::{Internet, PROGRAM};

use super::{expect_traffic, hosts};

const SHOW_FILE: &str = "cd /etc/heddle; stat -c '%i %y' heddle.toml; cat heddle.toml";

pub fn change_is_applied_or_leaves_the_file() -> Result {
    let [n1, mut n2] = hosts("")?;
    let member = n2.member()?;
    n2.sh("cd /etc/heddle; chgrp 4 heddle.toml; chmod 640 heddle.toml")?;
    let output = member.heddle("config set routing vxlan").ok()?;
    ensure!(
        output.contains("\napplied") && output.contains("all other hosts"),
        "{output}"
    );
    assert_eq!(member.heddle("config get routing").ok()?, "vxlan\n");
    n1.member()?.heddle("config set routing vxlan").ok()?;
    assert_eq!(member.wait_ready(1)?["peers"]["n1"]["path"], "vxlan");
    assert_eq!(n2.sh("stat -c '%a %g' /etc/heddle/heddle.toml")?, "640 4\n");

    let before = n2.sh(SHOW_FILE)?;
    for (words, code, text) in [
        ("set routing vxlan", 0, "unchanged"),
        ("unset metrics_port", 0, "unchanged"),
        ("get metrics_port", 1, ""),
        ("get keys", 0, "(redacted)"),
        ("get vin", 78, "unknown key"),
        ("set rooting auto", 78, "did you mean"),
        ("set routing fast", 78, "\"fast\""),
        ("set vni -1", 78, "\"vni\""),
        ("set etcd_user - etcd_password -", 2, "only one value"),
        ("set keys hunter2", 78, "too short"),
        ("set vxlan_port 4790", 78, "heddle config set --force"),
    ] {
        let output = member.heddle(&format!("config {words}")).output()?;
        let all = output.stdout + &output.stderr;
        ensure!(
            output.status.code() == Some(code) && all.contains(text) && !all.contains("hunter2"),
            "{words}: {all}"
        );
        assert_eq!(n2.sh(SHOW_FILE)?, before, "{words}");
    }
    let output = n2.sh(&format!(
        "sed -i '1i grace_seconds = 400' /etc/heddle/heddle.toml; kill -HUP {}
        {PROGRAM} config set http 203.0.113.9:80 2>&1",
        member.pid()?
    ))?;
    ensure!(
        output.contains("\napplied") && output.contains("cannot open TCP port 80"),
        "{output}"
    );
    expect_traffic(&n1, &n2, "web")?;

    n2.member_mut()?.stop(false)?;
    let member = n2.member()?;
    ensure!(
        member
            .heddle("config unset routing")
            .ok()?
            .contains("not applied")
    );
    ensure!(member.heddle("config set node_prefix_v4 23").ok().is_err());
    member
        .heddle("config set --force node_prefix_v4 23")
        .ok()
        .map(drop)
}

pub fn unset_warns_of_its_consequences() -> Result {
    let [host] = hosts("")?;
    let unset = || {
        host.member()?
            .heddle("config unset direct_access names")
            .output()
    };
    let output = unset()?;
    ensure!(
        output.status.success()
            && !output.stderr.contains("direct_access")
            && output.stderr.contains("no longer resolve")
            && !output.stdout.contains("firewalld"),
        "{output:?}"
    );
    let repeated = unset()?;
    ensure!(
        repeated.status.success() && repeated.stderr.is_empty(),
        "{repeated:?}"
    );
    Ok(())
}

pub fn failed_change_leaves_the_file_and_the_firewall() -> Result {
    let [host] = hosts("")?;
    host.sh(
        r"mkdir -p /etc/ufw /run/fake; echo ENABLED=yes >/etc/ufw/ufw.conf; touch /etc/ufw/user.rules /run/calls
        printf '#!/bin/sh\necho $* >>/run/calls; exit 1\n' >/run/fake/ufw; chmod +x /run/fake/ufw",
    )?;
    let content = || host.sh("cat /etc/heddle/heddle.toml");
    let before = content()?;
    let change = format!("! PATH=/run/fake:$PATH {PROGRAM} config set direct_access 10.8.0.0/24");
    let output = host.sh(&format!(
        "unshare --mount sh -ec 'mount -o bind,ro /etc/heddle /etc/heddle; {change}' 2>&1"
    ))?;
    ensure!(output.contains("writable mount"), "{output}");
    assert_eq!(host.sh("cat /run/calls")?, "");

    let output = host.sh(&format!("{change} 2>&1"))?;
    ensure!(output.contains("--no-firewall"), "{output}");
    assert_eq!(content()?, before);
    Ok(())
}

pub fn stopped_node_refuses_unsafe_changes_under_any_file_path() -> Result {
    let [mut host] = hosts("")?;
    host.stop(false)?;
    let member = host.member()?;
    let is_refused = |words: &str| -> Result<bool> {
        Ok(member.heddle(words).output()?.status.code() == Some(78))
    };
    member
        .heddle("config set flow_history true --run-dir /run/other")
        .ok()?;
    let output = member
        .heddle("config set routing vxlan")
        .env("HEDDLE_DIRECT_ROUTING", "auto")
        .output()?;
    ensure!(output.stderr.contains("overrides it"), "{output:?}");

    host.sh("cd /etc/heddle; ln -s heddle.toml link.toml; cp heddle.toml copy.toml")?;
    let change = "config set node_prefix_v4 23 --config /etc/heddle";
    ensure!(is_refused(&format!("{change}/link.toml"))?);
    ensure!(!is_refused(&format!("{change}/copy.toml"))?);
    host.sh("cd /etc/heddle; mv heddle.toml moved.toml")?;
    ensure!(is_refused(&format!("{change}/moved.toml"))?);
    Ok(())
}

pub fn concurrent_changes_before_init_are_all_kept() -> Result {
    let internet = Internet::new()?;
    let mut host = internet.server("n1", 11)?;
    let changes = [
        ("gossip_port", "7945"),
        ("multicast", "true"),
        ("grace_seconds", "77"),
    ];
    let commands = changes.map(|(key, value)| format!("{PROGRAM} config set {key} {value} &"));
    sh(host.node.space(), &format!("{} wait", commands.concat()))?;
    host.init("")?;
    for (key, value) in changes {
        assert_eq!(
            host.heddle(&format!("config get {key}")).ok()?.trim(),
            value
        );
    }
    Ok(())
}

pub fn kubernetes_node_is_referred_to_the_chart() -> Result {
    let internet = Internet::new()?;
    let host = internet.server("n1", 11)?;
    sh(
        host.node.space(),
        "mkdir /etc/heddle; echo \"membership = 'kubernetes'\" >/etc/heddle/heddle.toml",
    )?;
    let output = host.heddle("config set routing vxlan").output()?;
    ensure!(
        !output.status.success() && output.stderr.contains("helm upgrade"),
        "{output:?}"
    );
    Ok(())
}
