//! `heddle upgrade` and `heddle uninstall` on hosts without a package.
use std::fs;
use std::net::SocketAddr;

use anyhow::{Context, ensure};
use lab::probe::{LossMeter, UdpEcho, ping_within};
use lab::releases::PREVIOUS;
use lab::systemd::Machine;
use lab::systemd::docker::{DOCKER, IMAGE};
use lab::{Fabric, Result, inspect, tutorial, wait};

use super::host::{CONFIG, TIMEOUT};
use super::runtimes::CURRENT_DOCKER;
use lab::releases::Programs;

const UPGRADE: &str = "/root/new/heddle upgrade";
/// Changes whenever a service restarts.
const INVOCATIONS: &str = "systemctl show --property=InvocationID heddle heddle-docker";
const REINSTALL_OLD: &str =
    "/root/old/heddle install --daemon; systemctl daemon-reload; systemctl restart heddle";
/// Stands for a release that cuts the node off from n2 when it starts.
const BREAK_AT_START: &str = r#"[Service]
ExecStartPre=+/usr/sbin/nft "add table inet cut; add chain inet cut in { type filter hook prerouting priority -400; }; add rule inet cut in ether type ip iifname eth0 drop; add rule inet cut in ether type ip6 iifname eth0 drop"
"#;
/// The plugin directory of Debian's containerd.
const PLUGINS: &str = "/usr/lib/cni/heddle-cni";
const BASELINE: &str = "/var/lib/heddle/upgrade.json";
const DROP_IN: &str = "/etc/systemd/system/heddle.service.d/test.conf";

/// n1 runs Docker. n3 is switched off while the others are upgraded.
pub fn cluster_is_upgraded_under_traffic_and_uninstalled() -> Result {
    let fabric = fabric()?;
    let mut hosts = cluster(&fabric, PREVIOUS, 3)?;
    hosts[0].sh(IMAGE)?;
    hosts[0].sh(DOCKER)?;
    wait::until(TIMEOUT, "a container", || {
        hosts[0].sh("docker run --rm --network heddle busybox busybox true")
    })?;
    hosts[2].power_off()?;
    for host in &hosts[..2] {
        host.sh("ip netns add web; heddle cnitool add heddle /run/netns/web")?;
        wait::until(TIMEOUT, "the absent peer", || {
            host.sh("heddle peers | grep '^n3 .* down'")
        })?;
    }
    upgrade_under_traffic(&hosts[0], &hosts[1])?;
    hosts[2].boot()?;
    hosts[2].sh(UPGRADE)?;

    let before = hosts[0].sh(INVOCATIONS)?;
    expect_refusal(&hosts[0], "heddle uninstall", "it still has containers")?;
    assert_eq!(hosts[0].sh(INVOCATIONS)?, before);
    for host in &hosts[..2] {
        host.sh("heddle cnitool del heddle /run/netns/web; ip netns delete web")?;
    }
    uninstall(&hosts[0])?;
    hosts[0].sh("! docker network ls | grep heddle")?;
    wait::until(TIMEOUT, "the departure", || {
        hosts[1].sh("test $(heddle nodes | grep -c '^n[0-9]') = 2")
    })?;
    hosts[1..].iter().try_for_each(uninstall)
}

fn upgrade_under_traffic(first: &Machine, second: &Machine) -> Result {
    let (client, server) = (first.netns("web")?, second.netns("web")?);
    let addresses = inspect::addresses(&server, "eth0")?;
    let (address, _) = addresses[0].split_once('/').context("no prefix length")?;
    ping_within(&client, address.parse()?, TIMEOUT)?;
    let echo = UdpEcho::start(&server, SocketAddr::new(address.parse()?, 0))?;
    let meter = LossMeter::start(&client, echo.address())?;
    for host in [first, second] {
        let dns_sockets = || host.sh("ss -Hltune sport = 7954 | grep -o 'ino:[0-9]*' | sort");
        let sockets = dns_sockets()?;
        let output = host.sh(UPGRADE)?;
        ensure!(output.contains("connected to 1 of 2 peers"), "{output}");
        expect_upgraded(host)?;
        ensure!(!sockets.is_empty() && dns_sockets()? == sockets);

        let before = host.sh(INVOCATIONS)?;
        for command in [UPGRADE, "heddle upgrade"] {
            ensure!(host.sh(command)?.starts_with("unchanged: "));
        }
        assert_eq!(host.sh(INVOCATIONS)?, before);
    }
    let loss = meter.stop()?;
    ensure!(loss.lost.is_empty(), "{loss:?}");
    first.sh("docker run --rm --network heddle busybox busybox true")?;
    Ok(())
}

pub fn lost_peer_fails_every_run_until_it_returns() -> Result {
    let fabric = fabric()?;
    let hosts = cluster(&fabric, PREVIOUS, 2)?;
    let host = &hosts[0];
    let impatient = format!("{UPGRADE} --wait 2");
    let break_upgrade = || {
        host.write(DROP_IN, BREAK_AT_START)?;
        expect_refusal(host, &impatient, "n1 no longer reaches n2")?;
        host.sh(&format!("rm {DROP_IN}; systemctl daemon-reload"))
    };
    break_upgrade()?;
    let before = host.sh(INVOCATIONS)?;
    expect_refusal(host, &impatient, "n1 no longer reaches n2")?;
    host.sh("nft delete table inet cut")?;
    let output = host.sh(UPGRADE)?;
    ensure!(output.contains("connected to 1 of 1 peer"), "{output}");
    assert_eq!(host.sh(INVOCATIONS)?, before);
    expect_upgraded(host)?;

    host.sh(REINSTALL_OLD)?;
    break_upgrade()?;
    host.sh(&format!("{UPGRADE} --no-peer-check"))?;
    expect_upgraded(host)
}

/// n2 stays off for longer than `grace_seconds`, so n1 removes its route to n2.
pub fn unfinished_upgrade_requires_a_peer_until_it_is_forgotten() -> Result {
    let fabric = fabric()?;
    let mut hosts = cluster(&fabric, PREVIOUS, 2)?;
    hosts[0].sh("heddle config set grace_seconds 1")?;
    hosts[1].power_off()?;
    let host = &hosts[0];
    host.write(BASELINE, r#"{"ready":true,"peers":["n2"]}"#)?;
    let impatient = format!("{UPGRADE} --wait 5");
    expect_refusal(host, &impatient, "n1 no longer reaches n2")?;
    wait::until(TIMEOUT, "the end of the grace period", || {
        host.sh("heddle nodes | grep '^n2 .* none$'")
    })?;
    expect_refusal(host, &impatient, "n1 no longer reaches n2")?;

    host.sh("heddle forget --force n2")?;
    wait::until(TIMEOUT, "the upgrade", || host.sh(&impatient))?;
    expect_upgraded(host)
}

/// To imitate an unsupported release, the test replaces the installed binary with a script.
pub fn unsupported_release_is_upgraded_only_without_containers() -> Result {
    let fabric = fabric()?;
    let host = machine(&fabric, PREVIOUS, 1)?;
    host.sh("/root/old/heddle init
        ip netns add web; heddle cnitool add heddle /run/netns/web
        rm /usr/local/bin/heddle")?;
    host.write("/usr/local/bin/heddle", "#!/bin/sh\necho heddle 0.6.0\n")?;
    host.sh("chmod +x /usr/local/bin/heddle")?;
    let before = host.sh(INVOCATIONS)?;
    for arguments in ["upgrade", "upgrade --force", "install --daemon", "init"] {
        let command = format!("/root/new/heddle {arguments}");
        expect_refusal(&host, &command, "has Heddle 0.6.0 and running containers")?;
    }
    host.sh(&format!(
        "cmp /root/old/heddle-cni {PLUGINS}; test ! -e {BASELINE}"
    ))?;
    assert_eq!(host.sh(INVOCATIONS)?, before);

    // The container ends without a DEL, so its lease stays.
    host.sh("ip netns delete web; ls /var/lib/cni/networks/heddle/10.*")?;
    wait::until(TIMEOUT, "the end of the veth pair", || {
        host.sh("! ip -brief link | grep '^veth'")
    })?;
    host.sh(UPGRADE)?;
    expect_upgraded(&host)
}

/// The host has another prefix than the default.
pub fn killed_upgrade_is_finished_by_the_next_run() -> Result {
    let fabric = fabric()?;
    let host = machine(&fabric, PREVIOUS, 1)?;
    let install = "/root/old/heddle install --daemon --prefix /opt/h";
    host.sh(&format!("{install}; /opt/h/bin/heddle init"))?;
    for stage in [
        &format!("test -e {BASELINE}"),
        &format!("cmp -s /root/new/heddle-cni {PLUGINS}"),
        "cmp -s /root/new/heddle /opt/h/bin/heddle",
        "test ! -e /proc/$daemon",
    ] {
        host.sh(&format!(
            "{install}; systemctl daemon-reload; systemctl restart heddle
            daemon=$(systemctl show --value -p MainPID heddle)
            {UPGRADE} &
            until {stage}; do kill -0 $! || {stage}; sleep 0.01; done
            kill -KILL $! || true
            wait"
        ))?;
        host.sh(UPGRADE).context(stage.to_owned())?;
        expect_upgraded(&host).context(stage.to_owned())?;
    }
    host.sh("test ! -e /usr/local/bin/heddle; /root/new/heddle uninstall")?;
    expect_no_remains(&host)
}

/// The newer release, the package and the pod are imitations.
pub fn refused_upgrade_changes_nothing() -> Result {
    let fabric = fabric()?;
    let host = machine(&fabric, PREVIOUS, 1)?;
    expect_refusal(&host, UPGRADE, "this host has no daemon")?;
    host.sh("mkdir /usr/lib/heddle; touch /usr/bin/heddle /usr/lib/heddle/heddle-cni")?;
    for command in [UPGRADE, "/root/new/heddle uninstall"] {
        expect_refusal(&host, command, "with apt-get or rpm")?;
    }
    host.sh("rm -r /usr/bin/heddle /usr/lib/heddle; /root/old/heddle init")?;

    host.write(
        DROP_IN,
        "[Service]\nEnvironment=KUBERNETES_SERVICE_HOST=lab\n",
    )?;
    host.sh("systemctl daemon-reload; systemctl restart heddle")?;
    for command in [UPGRADE, "/root/new/heddle uninstall"] {
        expect_refusal(&host, command, "runs in a Kubernetes pod")?;
    }
    host.sh(&format!("rm {DROP_IN}; {REINSTALL_OLD}"))?;

    let before = host.sh(INVOCATIONS)?;
    host.sh(&format!("cp {CONFIG} /root; sed -i '1i typo = 1' {CONFIG}"))?;
    expect_refusal(&host, UPGRADE, "typo")?;
    host.sh(&format!(
        "cp /root/heddle.toml {CONFIG}; ln /root/new/heddle /root"
    ))?;
    expect_refusal(&host, "/root/heddle upgrade", "copy both new binaries")?;
    host.sh("cmp /root/old/heddle /usr/local/bin/heddle; rm /usr/local/bin/heddle")?;
    host.write("/usr/local/bin/heddle", "#!/bin/sh\necho heddle 99.0.0\n")?;
    host.sh("chmod +x /usr/local/bin/heddle")?;
    expect_refusal(&host, UPGRADE, "Heddle 99.0.0, which is newer")?;
    host.sh(&format!("cmp /root/old/heddle-cni {PLUGINS}"))?;
    assert_eq!(host.sh(INVOCATIONS)?, before);

    host.sh(&format!("{UPGRADE} --force"))?;
    expect_upgraded(&host)
}

pub fn daemon_outside_the_unit_is_neither_started_nor_stopped() -> Result {
    let fabric = fabric()?;
    let host = machine(&fabric, PREVIOUS, 1)?;
    host.sh("/root/old/heddle init; systemctl stop heddle")?;
    // Simulate the file that a failed upgrade leaves behind.
    host.write(BASELINE, r#"{"ready":true,"peers":[]}"#)?;
    let output = host.sh(UPGRADE)?;
    ensure!(output.contains("was not started"), "{output}");
    host.sh("cmp /root/new/heddle /usr/local/bin/heddle; ! systemctl is-active heddle")?;
    host.sh(&format!("test ! -e {BASELINE}"))?;
    expect_upgraded_service(&host, "heddle-docker")?;

    host.sh("/root/old/heddle install --daemon; systemd-run --unit own heddle daemon")?;
    host.sh("heddle status --wait 60")?;
    for _ in 0..2 {
        expect_refusal(&host, UPGRADE, "restart `heddle daemon`")?;
    }
    host.sh(&format!(
        "systemctl restart own; heddle status --wait 60; {UPGRADE}"
    ))?;
    expect_upgraded_service(&host, "own")?;

    host.sh("systemctl stop own")?;
    expect_refusal(&host, "heddle uninstall", "heddle uninstall --force")?;
    host.sh("systemd-run --unit supervised -p Restart=always -p RestartSec=2 heddle daemon")?;
    host.sh("heddle status --wait 60")?;
    expect_refusal(
        &host,
        "heddle uninstall",
        "stop and disable `heddle daemon`",
    )?;
    host.sh(&format!(
        "systemctl stop supervised; heddle uninstall --keep-config; rm {CONFIG}; rmdir /etc/heddle"
    ))?;
    expect_no_remains(&host)
}

/// n1 has another prefix, a second plugin directory, and a unit that names another configuration.
pub fn operators_changes_survive_upgrade_and_uninstall() -> Result {
    let fabric = fabric()?;
    let (host, peer) = (
        machine(&fabric, PREVIOUS, 1)?,
        machine(&fabric, PREVIOUS, 2)?,
    );
    host.sh("/root/old/heddle install --daemon --prefix /opt/h
        /root/old/heddle install --bin-dir /usr/libexec/cni
        /opt/h/bin/heddle init")?;
    let token = host.sh("/opt/h/bin/heddle token create")?;
    peer.sh(&format!("/root/old/heddle join {}", token.trim()))?;
    host.sh(&format!(
        "mv {CONFIG} /etc/own.toml
        sed -i '/^ExecStart=/s|$| --config /etc/own.toml|' /etc/systemd/system/heddle.service
        systemctl daemon-reload; systemctl restart heddle"
    ))?;
    host.sh(&format!("{UPGRADE} --config /etc/own.toml"))?;
    expect_upgraded(&host)?;
    host.sh("cmp /root/new/heddle-cni /usr/libexec/cni/heddle-cni
        cmp /root/new/heddle-cni /usr/libexec/cni/bridge
        grep -q own.toml /etc/systemd/system/heddle.service")?;
    expect_refusal(&host, "/root/new/heddle uninstall", "with --config")?;

    peer.sh("rm -r /usr/lib/cni; heddle config set masquerade_exclude 10.8.0.0/24")?;
    let output = peer.sh(&format!("{UPGRADE} 2>&1"))?;
    ensure!(output.contains("install --bin-dir DIR"), "{output}");
    let output = peer.sh("heddle uninstall")?;
    ensure!(output.contains("has your own settings"), "{output}");
    peer.sh(&format!("grep -q 10.8.0.0/24 {CONFIG}")).map(drop)
}

pub fn init_is_brief_unless_it_is_verbose() -> Result {
    let fabric = fabric()?;
    let host = machine(&fabric, PREVIOUS, 1)?;
    let output = host.sh("/root/new/heddle init")?;
    ensure!(output.lines().count() <= 16, "{output}");
    ensure!(output.contains("\n    echo heddle1_"), "{output}");

    uninstall(&host)?;
    let output = host.sh("/root/new/heddle init --verbose --no-token")?;
    ensure!(
        output.contains("installed /usr/local/bin/heddle\n"),
        "{output}"
    );
    ensure!(!output.contains("heddle1_"), "{output}");
    assert_eq!(host.sh("heddle token list --json")?.trim(), "[]");
    Ok(())
}

fn fabric() -> Result<Fabric> {
    let fabric = Fabric::new()?;
    fabric.switch(1)?;
    Ok(fabric)
}

/// A machine with the binaries of a release in /root/old, and the current ones in /root/new.
fn machine(fabric: &Fabric, release: &str, number: u8) -> Result<Machine> {
    let name = format!("n{number}");
    let machine = Machine::with_system(CURRENT_DOCKER, fabric, &name, 1, 10 + number)?;
    for (directory, programs) in [
        ("/root/old", Programs::of_release(release)?),
        ("/root/new", Programs::current()?),
    ] {
        machine.write(&format!("{directory}/heddle"), fs::read(programs.heddle)?)?;
        let plugins = fs::read(programs.heddle_cni)?;
        machine.write(&format!("{directory}/heddle-cni"), plugins)?;
    }
    machine.sh("chmod +x /root/old/* /root/new/*")?;
    Ok(machine)
}

fn cluster(fabric: &Fabric, release: &str, size: u8) -> Result<Vec<Machine>> {
    let hosts = (1..=size).map(|number| machine(fabric, release, number));
    let hosts = hosts.collect::<Result<Vec<_>>>()?;
    let output = hosts[0].sh("/root/old/heddle init")?;
    let token = tutorial::token(&output).context("no token")?;
    for host in &hosts[1..] {
        host.sh(&format!("/root/old/heddle join {token}"))?;
    }
    wait::until(TIMEOUT, "the peers", || hosts[0].sh("heddle peers"))?;
    if size == 3 {
        wait::until(TIMEOUT, "three electors", || {
            hosts[2].sh("test $(heddle electors | grep -c ' up$') = 3")
        })?;
    }
    Ok(hosts)
}

fn expect_refusal(host: &Machine, command: &str, cause: &str) -> Result {
    let output = host.command("sh")?.args(["-ec", command]).output()?;
    ensure!(
        !output.status.success() && output.stderr.contains(cause),
        "{command}: {output:?}"
    );
    Ok(())
}

fn expect_upgraded(host: &Machine) -> Result {
    expect_upgraded_service(host, "heddle")?;
    expect_upgraded_service(host, "heddle-docker")?;
    host.sh(&format!(
        "cmp /root/new/heddle-cni {PLUGINS}; test ! -e {BASELINE}"
    ))?;
    Ok(())
}

fn expect_upgraded_service(host: &Machine, unit: &str) -> Result {
    let running = format!("/proc/$(systemctl show --value -p MainPID {unit})/exe");
    host.sh(&format!("cmp /root/new/heddle {running}"))
        .map(drop)
}

fn uninstall(host: &Machine) -> Result {
    let output = host.sh("heddle uninstall")?;
    ensure!(
        output.ends_with("has left the cluster\nHeddle is uninstalled\n"),
        "{output}"
    );
    expect_no_remains(host)?;
    ensure!(
        host.sh("/root/new/heddle uninstall")?
            .starts_with("nothing to remove")
    );
    Ok(())
}

fn expect_no_remains(host: &Machine) -> Result {
    let remains = host.sh("find /etc /opt /run /usr /var/lib -name '*heddle*'
        systemctl list-units --all --no-legend 'heddle*'
        grep -s heddle /proc/[0-9]*/comm || true
        ip -brief link | grep -v '^lo \\|^eth0@\\|^docker0 ' || true
        ip route show table all protocol 176
        nft list ruleset | grep -i heddle || true")?;
    ensure!(remains.is_empty(), "{remains}");
    Ok(())
}
