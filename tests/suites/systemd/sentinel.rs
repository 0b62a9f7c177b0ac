//! Tests Redis with three Sentinels, which remember their servers by IP address. Run by
//! `make test-provision`.
use anyhow::ensure;
use lab::systemd::Machine;
use lab::systemd::site::{self, Site};
use lab::{Case, Fabric, Result, cases, wait};

use super::host::TIMEOUT;

/// The containers run the host's Redis.
const RUN: &str = "docker run --detach --restart always --network heddle \
    --volume /usr:/usr:ro --volume /lib:/lib:ro --volume /lib64:/lib64:ro";
const SENTINEL: &str = "sentinel monitor main MASTER 6379 2
sentinel down-after-milliseconds main 2000
sentinel failover-timeout main 5000";

pub fn cases() -> Vec<Case> {
    Case::group(
        "sentinel",
        cases![site::NEEDS; one_master_remains_after_a_reboot],
    )
}

fn one_master_remains_after_a_reboot() -> Result {
    let mut site = Site::on(Fabric::lan()?, 3)?;
    site.expect("--init host1 host2 host3", &["created", "joined", "joined"])?;
    let mut master = String::new();
    for (number, host) in site.hosts.iter().enumerate() {
        // Use fixed MACs. At boot, Docker before version 29 gives the driver no other way to
        // recognise which container is asking for an address.
        let run = |name: &str, last: u8, arguments: &str| {
            host.sh(&format!(
                "{RUN} --name {name} --mac-address 02:00:00:00:0{number}:0{last} busybox {arguments}"
            ))
        };
        // This container is removed below. If the others got new addresses after the reboot, one of
        // them would take its freed address, and the test would notice.
        run("gone", 0, "busybox sleep 600")?;
        let role = match number {
            0 => String::new(),
            _ => format!("--replicaof {master} 6379"),
        };
        run(
            "redis",
            1,
            &format!("redis-server --protected-mode no {role}"),
        )?;
        if number == 0 {
            master = address(host, "redis")?;
        }
        host.write("/srv/sentinel.conf", SENTINEL.replace("MASTER", &master))?;
        let sentinel = "sh -c 'until [ -e sentinel.conf ]; do busybox sleep 0.1; done; exec redis-server sentinel.conf --sentinel'";
        run("sentinel", 2, sentinel)?;
        host.sh("docker cp /srv/sentinel.conf sentinel:/; docker rm --force gone")?;
    }
    for host in &site.hosts {
        wait::until(TIMEOUT, "a Sentinel that knows all others", || {
            host.sh(
                "docker exec sentinel redis-cli -p 26379 info sentinel | grep slaves=2,sentinels=3",
            )
        })?;
    }

    site.hosts[0].power_off()?;
    wait::until(TIMEOUT, "a new master", || {
        expect_one_master(&site.hosts[1..])
    })?;
    site.hosts[0].boot()?;
    wait::until(TIMEOUT, "a single master", || {
        expect_one_master(&site.hosts)
    })?;
    assert_eq!(address(&site.hosts[0], "redis")?, master);
    Ok(())
}

fn expect_one_master(hosts: &[Machine]) -> Result {
    let mut roles = Vec::new();
    for host in hosts {
        roles.push(
            host.sh("docker exec redis redis-cli role | head -n 1 | grep -xE 'master|slave'")?,
        );
    }
    let masters = roles.iter().filter(|role| role.trim() == "master");
    ensure!(masters.count() == 1, "{roles:?}");
    Ok(())
}

fn address(host: &Machine, container: &str) -> Result<String> {
    let format = "{{.NetworkSettings.Networks.heddle.IPAddress}}";
    let output = host.sh(&format!("docker inspect --format '{format}' {container}"))?;
    Ok(output.trim().to_owned())
}
