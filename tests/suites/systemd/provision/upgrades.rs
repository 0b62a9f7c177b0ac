//! Upgrades from the previous release.
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::probe::{LossMeter, UdpEcho};
use lab::releases::PREVIOUS;
use lab::systemd::Machine;
use lab::{Result, tutorial, wait};
use serde_json::{Value, json};

use super::HOSTS;
use super::site::{Site, results};
use crate::compatibility::programs::Programs;
use crate::systemd::host::TIMEOUT;
use crate::systemd::tutorial::copy_binaries;

const INTERVAL: Duration = Duration::from_millis(10);
/// From its next start, the daemon receives nothing from its peers.
const CUT_OFF: &str = "[Service]
ExecStartPre=+/usr/sbin/nft 'table inet cut { chain in { type filter hook input priority -10; meta l4proto udp drop; }; }'
";
const DROP_IN: &str = "/etc/systemd/system/heddle.service.d/cut.conf";

pub fn previous_release_loses_no_packet() -> Result {
    let site = previous_cluster()?;
    site.expect_containers_to_connect()?;
    let mut containers = Vec::new();
    for (index, host) in site.hosts.iter().enumerate() {
        let address = host.sh(&format!(
            "ip netns attach web $(docker inspect -f '{{{{.State.Pid}}}}' web{index})
            docker inspect -f '{{{{.NetworkSettings.Networks.heddle.IPAddress}}}}' web{index}"
        ))?;
        let address: IpAddr = address.trim().parse()?;
        let space = host.netns("web")?;
        let echo = UdpEcho::start(&space, (address, 0).into())?;
        containers.push((space, echo));
    }
    let mut meters = Vec::new();
    for (index, (space, _)) in containers.iter().enumerate() {
        let (_, echo) = &containers[(index + 1) % containers.len()];
        let mut meter = LossMeter::start_at(INTERVAL, space, echo.address())?;
        meter.wait_for_echo()?;
        meters.push(meter);
    }

    let output = site.provision("host1")?;
    assert_eq!(results(&output), ["upgraded"], "{output:#?}");
    let mut lines = output.stderr.lines();
    let unlisted = lines.find(|line| line.starts_with("host1: host3 "));
    let is_old = |line: &str| !line.ends_with(env!("CARGO_PKG_VERSION"));
    assert!(unlisted.is_some_and(is_old), "{output:#?}");
    site.expect(HOSTS, &["unchanged", "upgraded", "upgraded"])?;
    for meter in meters {
        let loss = meter.stop()?;
        ensure!(loss.lost.is_empty(), "{loss:?}");
    }
    for host in &site.hosts {
        host.sh("for unit in heddle heddle-docker; do
            cmp /usr/local/bin/heddle /proc/$(systemctl show --value -p MainPID $unit)/exe; done")?;
        ensure!(
            host.sh("cmp /root/old/heddle /usr/local/bin/heddle")
                .is_err()
        );
    }
    Ok(())
}

pub fn host_without_peers_stops_each_run() -> Result {
    let site = previous_cluster()?;
    let first = &site.hosts[0];
    site.hosts[2]
        .sh("cp /etc/heddle/heddle.toml /root; sed -i '1i mtu = \"x\"' /etc/heddle/heddle.toml")?;
    let refusal = site.refusal(HOSTS)?;
    assert!(
        refusal.contains("host3: ") && refusal.contains("mtu"),
        "{refusal}"
    );
    site.hosts[2].sh("cp /root/heddle.toml /etc/heddle")?;

    first.write(DROP_IN, CUT_OFF)?;
    let before = site.states()?;
    // In the second run, the broken host has the new binaries already, and is listed last.
    for (hosts, expected) in [
        (HOSTS, ["failed", "not tried", "not tried"]),
        ("host3 host2 host1", ["not tried", "not tried", "failed"]),
    ] {
        let output = site.provision(&format!("--wait 10 {hosts}"))?;
        assert_eq!(results(&output), expected, "{output:#?}");
        assert_eq!(output.status.code(), Some(1));
        assert!(output.stderr.contains("heddle: host1: cannot upgrade: "));
        assert_eq!(site.states()?[1..], before[1..]);
        site.expect_no_uploads()?;
    }

    first.sh(&format!("rm {DROP_IN}; nft delete table inet cut"))?;
    site.expect(HOSTS, &["upgraded"; 3])
}

/// The nodes forward multicast, so they cannot start tunnels on any kernel.
pub fn public_hosts_need_tunnels_or_trusted_networks() -> Result {
    let mut site = Site::new(2)?;
    site.make_public()?;
    create_previous_cluster(&site, "--multicast")?;
    let first = &site.hosts[0];
    copy_binaries(&Programs::current()?, first, "/root/new")?;
    let before = site.states()?;
    let mut upgrade = first.command("/root/new/heddle")?;
    let local = upgrade.arg("upgrade").output()?.stderr;
    assert_eq!(site.states()?, before);
    for refusal in [local, site.refusal("host1 host2")?] {
        for part in ["192.0.1.11", "multicast", "--trusted-network CIDR"] {
            assert!(refusal.contains(part), "{refusal}");
        }
    }

    for (list, result) in [
        ("192.0.0.0/16", "upgraded"),
        ("192.0.0.0/16", "unchanged"),
        ("192.0.0.0/22", "reconfigured"),
    ] {
        let command = format!("HEDDLE_TRUSTED_NETWORKS=[{list}] dist/heddle provision host1 host2");
        let output = site.run(&command, &[])?;
        assert_eq!(results(&output), [result; 2], "{output:#?}");
        for host in &site.hosts {
            let status: Value = serde_json::from_str(&host.sh("heddle status --json")?)?;
            assert_eq!(status["trust"]["networks"], json!([list]));
        }
    }
    expect_local_obstacles(first)
}

/// The facts have the obstacles that `heddle upgrade` reports on a kernel with WireGuard.
fn expect_local_obstacles(host: &Machine) -> Result {
    let obstacle = || -> Result<String> {
        let facts: Value = serde_json::from_str(&host.sh("heddle facts --json")?)?;
        Ok(facts["cluster"]["tunnel_obstacle"].to_string())
    };
    assert_eq!(obstacle()?, "null");
    host.sh("ip link set eth0 mtu 1335")?;
    let mtu = obstacle()?;
    assert!(mtu.contains("raise that MTU to 1340"), "{mtu}");
    host.sh("systemd-run systemd-socket-activate --datagram --listen 7950 true")?;
    wait::until(TIMEOUT, "the port's holder", || {
        let port = obstacle()?;
        ensure!(port.contains("UDP port 7950"), "{port}");
        Ok(())
    })
}

fn previous_cluster() -> Result<Site> {
    let site = Site::new(3)?;
    create_previous_cluster(&site, "")?;
    Ok(site)
}

fn create_previous_cluster(site: &Site, options: &str) -> Result {
    for host in &site.hosts {
        copy_binaries(&Programs::of_release(PREVIOUS)?, host, "/root/old")?;
    }
    let output = site.hosts[0].sh(&format!("/root/old/heddle init {options}"))?;
    let token = tutorial::token(&output).context("no token")?;
    for host in &site.hosts[1..] {
        host.sh(&format!("/root/old/heddle join {token}"))?;
    }
    wait::until(TIMEOUT, "all paths", || {
        site.hosts[0].sh("heddle cluster status")
    })?;
    Ok(())
}
