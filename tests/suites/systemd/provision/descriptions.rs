//! `heddle provision` with `--set`, `--network` and `--encrypt`, and the repairs that each run
//! makes.
use anyhow::ensure;
use lab::systemd::Machine;
use lab::systemd::site::{Site, results};
use lab::{Result, wait};

use super::HOSTS;
use super::upgrades::Traffic;
use crate::systemd::host::TIMEOUT;
use crate::systemd::runtimes::PODMAN;

const LINE: &str = "--init --set metrics_port=9612 --set prefer_ipv4=false --set gossip_port=7945 \
    --network back:internal --network pg:5432 host1 host2 host3";
const DAMAGE: &str = "docker network rm pg
systemctl disable --now heddle-docker
ufw allow ssh; ufw --force enable";
/// The commands that run a container.
const RUNTIMES: [&str; 2] = [
    "docker run --rm --network NETWORK busybox",
    "podman run --rm --network NETWORK --rootfs /root/image",
];
/// A server that answers on two ports.
const SERVER: &str = "docker run --detach --name db --network pg busybox \
    sh -c 'echo db >index.html; httpd -p 5432; httpd -f'";

pub fn one_line_creates_and_repairs_a_cluster() -> Result {
    let site = Site::new(3)?;
    let [first, second, third] = &site.hosts[..] else {
        unreachable!()
    };
    add_podman(third)?;
    site.expect(LINE, &["created", "joined", "joined"])?;
    for host in &site.hosts {
        let values = host.sh(
            "for key in metrics_port prefer_ipv4 gossip_port; do heddle config get $key; done
            docker network inspect --format '{{.Driver}} {{.Internal}} {{.Options.ports}}' back pg",
        )?;
        assert_eq!(
            values,
            "9612\nfalse\n7945\nheddle true <no value>\nheddle false 5432\n"
        );
    }
    let before = site.states()?;
    site.expect(LINE, &["unchanged"; 3])?;
    site.expect(HOSTS, &["unchanged"; 3])?;
    assert_eq!(site.states()?, before);

    second.sh(DAMAGE)?;
    third.sh("systemctl disable --now heddle; podman network rm back")?;
    let damaged = site.states()?;
    let output = site.provision(&format!("--dry-run {LINE}"))?;
    assert_eq!(
        results(&output),
        ["unchanged", "would be repaired", "would be repaired"]
    );
    for line in [
        "host2: would create the network pg:5432 for Docker",
        "host2: would start heddle-docker.service",
        "host2: would open Heddle's ports in ufw",
        "host3: would enable heddle.service",
        "host3: would create the network back:internal for podman",
        "host3: BAD daemon: ",
    ] {
        assert!(output.stderr.contains(line), "{line}: {output:#?}");
    }
    assert_eq!(site.states()?, damaged);
    site.expect(LINE, &["unchanged", "repaired", "repaired"])?;
    site.expect(LINE, &["unchanged"; 3])?;
    assert_eq!(site.states()?[0], before[0]);

    // Docker and podman must see the same network, and its port list must survive a firewall
    // reload.
    second.sh(SERVER)?;
    second.sh("ufw reload")?;
    for host in &site.hosts {
        for verb in ["delete", "list"] {
            let command = format!("nft {verb} table inet heddle_networks");
            wait::until(TIMEOUT, "the table", || host.sh(&command))?;
        }
    }
    for (host, runtime) in [first, third].into_iter().zip(RUNTIMES) {
        let fetch = format!(
            "{} busybox timeout 2 wget -qO-",
            runtime.replace("NETWORK", "pg")
        );
        let page = wait::until(TIMEOUT, "the page", || host.sh(&format!("{fetch} db:5432")))?;
        assert_eq!(page, "db\n");
        assert!(host.sh(&format!("{fetch} db:80")).is_err());
    }

    site.expect(
        &format!("--set routing=vxlan {HOSTS}"),
        &["reconfigured"; 3],
    )?;
    first.sh("test $(heddle config get metrics_port) = 9612")?;
    Ok(())
}

pub fn differing_networks_and_partial_changes_are_refused() -> Result {
    let site = Site::new(2)?;
    let [first, second] = &site.hosts[..] else {
        unreachable!()
    };
    site.expect("--init host1 host2", &["created", "joined"])?;
    let created = second.sh("heddle networks create pg:5432,53/udp")?;
    assert_eq!(created, "created the network pg:5432:53/udp for Docker\n");
    second.sh(
        "heddle networks create pg:53/udp:5432 | grep unchanged; docker network create plain",
    )?;
    for (arguments, cause) in [
        (
            "--network pg host1 host2",
            "network pg is pg:5432:53/udp, not pg:",
        ),
        (
            "--network plain host1 host2",
            "network plain has another driver",
        ),
        ("--set routing=vxlan host1", "also list host2"),
        ("--set metrics_port=high host1 host2", "metrics_port"),
        (
            "--set probe_port=7000 host1 host2",
            "would cut containers off",
        ),
        ("--set keys=secret host1 host2", "it is a secret"),
        ("--set node_name=web host1", "belongs to one host"),
    ] {
        let refusal = site.refusal(arguments)?;
        assert!(refusal.contains(cause), "{arguments}: {refusal}");
    }

    // `provision` adds no firewall rules if the administrator has already allowed the traffic, or
    // with `--no-firewall`.
    first.sh(
        "ufw allow ssh; ufw allow from 192.168.2.11; ufw allow from 10.32.0.0/12
        ufw default allow routed; ufw --force enable",
    )?;
    site.expect("host1 host2", &["unchanged"; 2])?;
    first.sh("ufw delete allow from 192.168.2.11")?;
    let output = site.provision("--no-firewall --wait 1 host1 host2")?;
    assert!(output.stderr.contains("ufw allow "), "{output:#?}");
    first.sh("! ufw show added | grep heddle")?;

    // A dry run must not start Docker through its socket unit, and a real run fails if Docker is
    // down.
    second.sh("systemctl stop docker")?;
    site.provision("--dry-run --no-firewall --network shop host2")?;
    second.sh("! systemctl is-active docker && systemctl stop docker.socket")?;
    let output = site.provision("--network shop host2")?;
    assert_eq!(results(&output), ["failed"], "{output:#?}");
    Ok(())
}

pub fn hosts_with_a_read_only_usr_work() -> Result {
    let site = Site::new(2)?;
    let [first, second] = &site.hosts[..] else {
        unreachable!()
    };
    add_podman(first)?;
    second.sh(
        "systemctl disable --now docker.socket docker; rm /usr/sbin/dockerd /usr/bin/containerd",
    )?;
    // conda-forge's podman reads its own etc directory, so link the drop-ins there.
    first.sh("ln -s /etc/containers/containers.conf.d /opt/podman5/etc/containers")?;
    first.sh("mount --bind /usr /usr; mount -o remount,bind,ro /usr")?;
    let output = site.provision("--init --network shop host1 host2")?;
    ensure!(output.status.success(), "{output:#?}");
    for note in [
        "host1: note path: root's PATH lacks the binary, so use /opt/bin/heddle",
        "host2: note runtimes: there is no container runtime",
    ] {
        assert!(output.stderr.contains(note), "{note}: {output:#?}");
    }
    for runtime in RUNTIMES {
        first.sh(&format!("{} sh -c :", runtime.replace("NETWORK", "shop")))?;
    }

    site.rebuild()?;
    site.expect("--network shop host1 host2", &["upgraded"; 2])?;
    site.expect("--network shop host1 host2", &["unchanged"; 2])?;
    second.sh("heddle leave")?;
    let remains = first.sh(
        "podman network rm shop >/dev/null; /opt/bin/heddle uninstall >/dev/null
        find /etc /opt -name '*heddle*'",
    )?;
    assert_eq!(remains, "");
    Ok(())
}

pub fn running_cluster_is_encrypted_without_loss() -> Result {
    let mut site = Site::new(2)?;
    site.make_public()?;
    let line = "--wait 300 --trusted-network 192.0.0.0/16 host1 host2";
    site.expect(&format!("--init {line}"), &["created", "joined"])?;
    assert!(site.refusal("--encrypt host1")?.contains("also list host2"));

    let traffic = Traffic::start(&site)?;
    site.expect("--encrypt --wait 300 host1 host2", &["reconfigured"; 2])?;
    traffic.expect_no_loss()?;
    for host in &site.hosts {
        host.sh("heddle peers | grep wireguard; test $(heddle config get encryption) = required")?;
    }
    for host in &site.hosts {
        assert_eq!(host.sh("heddle config get trusted_networks")?.trim(), "[]");
    }
    site.expect("--encrypt host1 host2", &["unchanged"; 2])
}

/// Installs podman 5 beside Docker.
fn add_podman(host: &Machine) -> Result {
    host.sh(&PODMAN.replace("rm /usr/sbin/dockerd", ""))
        .map(drop)
}
