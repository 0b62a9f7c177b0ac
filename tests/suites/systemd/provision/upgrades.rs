//! Tests upgrades from the previous release, failed upgrades, and rollbacks.
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::probe::{LossMeter, UdpEcho};
use lab::releases::PREVIOUS;
use lab::systemd::Machine;
use lab::systemd::site::{Site, results};
use lab::{Result, Space, tutorial, wait};
use serde_json::{Value, json};

use super::HOSTS;
use crate::systemd::host::TIMEOUT;
use lab::releases::Programs;

const INTERVAL: Duration = Duration::from_millis(10);
/// From its next start, the daemon receives nothing from its peers.
const CUT_OFF: &str = "[Service]
ExecStartPre=+/usr/sbin/nft 'table inet cut { chain in { type filter hook input priority -10; meta l4proto udp drop; }; }'
";
const DROP_IN: &str = "/etc/systemd/system/heddle.service.d/cut.conf";

/// Fails if the guard `missing_rules` is left, which the previous release could not open.
const NO_GUARD: &str =
    r#"test -z "$(nft list tables | grep heddle_gate; ip link show cbr0 | grep heddle-gate)""#;

/// Drop-ins for heddle.service that make the service fail if its binary ends in "bad". Each is
/// paired with the expected error. The first keeps the daemon from starting, and the second kills
/// it soon after it has started.
const CRASHES: [(&str, &str); 2] = [
    (
        "[Service]
SyslogIdentifier=heddle
ExecStartPre=/bin/sh -c '! tail -c 4 /usr/local/bin/heddle | grep -qa bad || ! echo \"<3>no luck\"'",
        "does not start (no luck)",
    ),
    (
        "[Service]
ExecStartPost=/bin/sh -c '! tail -c 4 /usr/local/bin/heddle | grep -qa bad || { sleep 3; kill -9 $MAINPID; } &'",
        "exits after its start",
    ),
];

/// Sends datagrams from a container on each host to a container on the next host, and measures the
/// loss.
pub struct Traffic {
    meters: Vec<LossMeter>,
    _containers: Vec<(Space, UdpEcho)>,
}

impl Traffic {
    pub fn start(site: &Site) -> Result<Self> {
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
        Ok(Self {
            meters,
            _containers: containers,
        })
    }

    pub fn expect_no_loss(self) -> Result {
        for meter in self.meters {
            let loss = meter.stop()?;
            ensure!(loss.lost.is_empty(), "{loss:?}");
        }
        Ok(())
    }
}

pub fn crashing_build_is_rolled_back_or_replaced() -> Result {
    let site = previous_cluster()?;
    let first = &site.hosts[0];
    let traffic = Traffic::start(&site)?;
    site.laptop
        .sh("cd /home/ops; cp -r dist bad; echo bad >>bad/heddle")?;
    let installed = "sha256sum /usr/local/bin/heddle /opt/cni/bin/heddle-cni /etc/heddle/heddle.toml \
        /etc/systemd/system/heddle*.service /proc/$(systemctl show --value -p MainPID heddle)/exe | cut -c -64";
    // The first round rolls back to the previous release.
    for (drop_in, cause) in CRASHES {
        first.write(DROP_IN, drop_in)?;
        let (before, others) = (first.sh(installed)?, site.states()?.split_off(1));
        if drop_in == CRASHES[1].0 {
            first.sh("systemctl stop heddle")?;
        }
        let output = site.run(&format!("bad/heddle provision {HOSTS}"), &[])?;
        assert_eq!(
            results(&output),
            ["failed", "not tried", "not tried"],
            "{output:#?}"
        );
        assert!(output.stderr.contains(cause), "{output:#?}");
        assert!(output.stderr.contains("the previous binaries run again"));
        assert_eq!(first.sh(installed)?, before);
        if drop_in == CRASHES[0].0 {
            first.sh(NO_GUARD)?;
        }
        assert_eq!(site.states()?[1..], others);
        first.sh("docker exec web0 wget -qO- web1
            docker run --rm --network heddle busybox wget -qO- web2")?;
        site.expect_no_uploads()?;
        site.expect(HOSTS, &["upgraded"; 3])?;
        site.rebuild()?;
    }

    first.write(DROP_IN, CRASHES[0].0)?;
    first.sh(
        "cd /usr/local/bin; cp heddle bad; echo bad >>bad; mv bad heddle
        systemctl daemon-reload; ! systemctl restart heddle",
    )?;
    site.expect("host2 host1", &["upgraded"; 2])?;
    first.sh("systemctl kill --kill-whom main --signal STOP heddle")?;
    site.expect("host2 host1", &["unchanged", "upgraded"])?;
    traffic.expect_no_loss()
}

pub fn hosts_return_to_the_previous_release() -> Result {
    let site = Site::new(2)?;
    Programs::of_release(PREVIOUS)?.copy_to(&site.laptop, "/home/ops/old")?;
    let init = "--init --network back:internal --network pg:5432 host1 host2";
    site.expect(init, &["created", "joined"])?;
    let downgrade = "--downgrade --binaries old host1 host2";
    assert!(
        site.refusal("--binaries old host1 host2")?
            .contains("--downgrade")
    );

    let traffic = Traffic::start(&site)?;
    let only_this_release = format!(
        "[Service]\nExecStartPre=/bin/sh -c '/usr/local/bin/heddle --version | grep -F {}'",
        env!("CARGO_PKG_VERSION")
    );
    site.hosts[0].write(DROP_IN, only_this_release)?;
    let output = site.provision(downgrade)?;
    assert_eq!(results(&output), ["failed", "not tried"], "{output:#?}");
    site.expect("host1 host2", &["unchanged"; 2])?;
    site.hosts[0].sh(&format!("rm {DROP_IN}"))?;

    site.expect(downgrade, &["downgraded"; 2])?;
    site.expect(downgrade, &["unchanged"; 2])?;
    for host in &site.hosts {
        assert!(
            !host
                .sh("heddle version")?
                .contains(env!("CARGO_PKG_VERSION"))
        );
        host.sh(NO_GUARD)?;
        host.sh("for name in back pg; do docker run --rm --network $name busybox sh -c :; done")?;
    }
    site.expect("host1 host2", &["upgraded"; 2])?;
    traffic.expect_no_loss()
}

pub fn previous_release_loses_no_packet() -> Result {
    let site = previous_cluster()?;
    let traffic = Traffic::start(&site)?;
    let output = site.provision("host1")?;
    assert_eq!(results(&output), ["upgraded"], "{output:#?}");
    let mut lines = output.stderr.lines();
    let unlisted = lines.find(|line| line.starts_with("host1: host3 "));
    let is_old = |line: &str| !line.ends_with(env!("CARGO_PKG_VERSION"));
    assert!(unlisted.is_some_and(is_old), "{output:#?}");
    site.expect(HOSTS, &["unchanged", "upgraded", "upgraded"])?;
    traffic.expect_no_loss()?;
    // A container that was created under the previous release gets its address back after a
    // restart, even if another container has started in between.
    site.hosts[0].sh(
        "address() { docker inspect -f '{{.NetworkSettings.Networks.heddle.IPAddress}}' web0; }
        before=$(address); docker stop -t 0 web0; docker run --rm --network heddle busybox sh -c :
        docker start web0; test $(address) = $before",
    )?;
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

/// The nodes forward multicast, which cannot be encrypted, so they cannot start WireGuard even if
/// the kernel has it.
pub fn public_hosts_need_tunnels_or_trusted_networks() -> Result {
    let mut site = Site::new(2)?;
    site.make_public()?;
    create_previous_cluster(&site, "--multicast --trusted-network 192.0.0.0/8")?;
    let first = &site.hosts[0];
    Programs::current()?.copy_to(first, "/root/new")?;
    let before = site.states()?;
    let mut upgrade = first.command("/root/new/heddle")?;
    let private = "--trusted-network=10.0.0.0/8";
    let local = upgrade.args(["upgrade", private]).output()?.stderr;
    assert_eq!(site.states()?, before);
    for refusal in [local, site.refusal(&format!("{private} host1 host2"))?] {
        for part in ["192.0.1.11", "multicast"] {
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

/// Checks that `heddle facts` lists the obstacles to starting WireGuard.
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
        Programs::of_release(PREVIOUS)?.copy_to(host, "/root/old")?;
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
