//! Many projects on shared hosts.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::docker::IMAGE;
use lab::failure::ensure_fails_with;
use lab::guide::blocks;
use lab::overlay::PROGRAM;
use lab::probe::{TcpEcho, exchange};
use lab::{Result, wait};
use serde_json::{Value, json};

use super::programs::{network, service, web_server};
use super::site::{Host, Site};
use crate::networks::containers::SILENCE;

const PROJECT: &str = "shop";

fn idle() -> Value {
    service("exec sleep 9999", &[])
}

fn wait_for_name(host: &Host, name: &str) -> Result {
    wait::until(wait::TIMEOUT, name, || {
        let names = host.docker.command(PROGRAM, "names").ok()?;
        ensure!(names.contains(name), "{names}");
        Ok(())
    })
}

pub fn second_empty_database_is_refused() -> Result {
    let site = Site::new(2)?;
    let [first, second] = &site.hosts[..] else {
        unreachable!()
    };
    let mut app = idle();
    app["depends_on"] = json!(["db"]);
    let services = json!({"app": app, "db": service("exec sleep 9999", &["data:/data"])});
    let file =
        json!({"services": services, "networks": {"default": network()}, "volumes": {"data": {}}});
    site.write(PROJECT, "compose.yaml", &file.to_string())?;
    first.compose(PROJECT, "up --detach app")?;
    wait_for_name(second, "shop-db-1")?;
    for _ in ["with a new volume", "with the empty one"] {
        ensure_fails_with(
            second.compose(PROJECT, "up --detach app"),
            "already runs on n1",
        )?;
        second.compose(PROJECT, "down")?;
    }
    // A restored volume is not new, and what has run is never refused.
    second.compose(PROJECT, "create app")?;
    thread::sleep(Duration::from_secs(4));
    second.docker.run(&format!(
        "run --rm --network none --volume shop_data:/data {IMAGE} busybox touch /data/restored"
    ))?;
    second.compose(PROJECT, "up --detach app")?;
    wait_for_name(first, "n2")?;
    for host in [first, second] {
        host.compose(PROJECT, "down")?;
        host.compose(PROJECT, "up --detach app")?;
    }
    Ok(())
}

pub fn port_list_changes_while_containers_run() -> Result {
    let site = Site::new(2)?;
    let create = |host: &Host, network: &str| {
        let words = format!(
            "{} {PROGRAM} networks create {network}",
            host.docker.release.prefix()
        );
        host.docker.command("env", &words).ok()
    };
    let start = |host: &Host, name: &str| {
        host.docker.run(&format!(
            "run --detach --stop-timeout 0 --name {name} --network pg {IMAGE} sleep 9999"
        ))?;
        host.docker.network_of(name)
    };
    let [first, second] = &site.hosts[..] else {
        unreachable!()
    };
    for host in &site.hosts {
        create(host, "pg:5432:7000")?;
    }
    let db = start(first, "db")?;
    let address: IpAddr = first
        .docker
        .run("inspect --format {{.NetworkSettings.Networks.pg.IPAddress}} db")?
        .parse()?;
    let listen = |port| db.run(|| TcpListener::bind((address, port)));
    let listeners = [listen(5432)?, listen(7000)?];
    let _added = TcpEcho::start(&db, (address, 6432).into())?;
    let mut connections = Vec::new();
    for client in [start(first, "near")?, start(second, "far")?] {
        let connect = |listener: &TcpListener| {
            let to = listener.local_addr()?;
            let stream = client.run(|| TcpStream::connect_timeout(&to, wait::TIMEOUT))?;
            Result::Ok([stream, listener.accept()?.0])
        };
        connections.push([connect(&listeners[0])?, connect(&listeners[1])?]);
    }
    for host in &site.hosts {
        assert_eq!(
            create(host, "pg:5432:6432")?,
            "changed the ports to pg:5432:6432 for Docker\n"
        );
        assert_eq!(
            create(host, "pg:5432:6432")?,
            "unchanged: all networks exist\n"
        );
    }
    for [kept, removed] in connections {
        for sender in 0..2 {
            send(&kept[sender], &kept[1 - sender], wait::TIMEOUT)?;
        }
        ensure!(
            send(&removed[0], &removed[1], SILENCE).is_err(),
            "the removed port still works"
        );
    }
    // A new container with the old list would narrow its host's.
    for client in [start(first, "later")?, second.docker.network_of("far")?] {
        exchange(&client, (address, 6432).into(), b"hello")?;
    }
    let listed = second.docker.command(PROGRAM, "networks").ok()?;
    ensure!(listed.contains("pg (ports 5432,6432)"), "{listed}");
    Ok(())
}

fn send(mut from: &TcpStream, mut to: &TcpStream, patience: Duration) -> Result {
    to.set_read_timeout(Some(patience))?;
    from.write_all(b"?")?;
    Ok(to.read_exact(&mut [0])?)
}

/// Follows the guide with one Swarm service, and a client that has already moved.
pub fn services_move_from_swarm_without_a_restart() -> Result {
    const GUIDE: &str = "docs/guides/migrate-from-swarm.md";
    let site = Site::new(2)?;
    let [manager, worker] = &site.hosts[..] else {
        unreachable!()
    };
    manager
        .docker
        .run("swarm init --advertise-addr 192.0.1.11")?;
    let token = manager.docker.run("swarm join-token --quiet worker")?;
    worker
        .docker
        .run(&format!("swarm join --token {token} 192.0.1.11"))?;
    manager
        .docker
        .run("network create --driver overlay shop_default")?;
    // Swarm's virtual addresses need IPVS, which not every kernel has.
    manager.docker.run(&format!(
        "service create --name shop_api --network name=shop_default,alias=api --endpoint-mode dnsrr --no-resolve-image \
         --stop-grace-period 0s --constraint node.role==manager {IMAGE} busybox httpd -f -h /etc"
    ))?;
    let section = |heading, language| Result::Ok(blocks(GUIDE, heading, language)?.concat());
    let follow = |host: &Host, heading: &'static str, from: &str, to: &str| {
        let commands = section(heading, "sh")?.replace(from, to);
        commands.lines().try_for_each(|line| {
            let words = line.split('#').next().unwrap_or_default();
            match words.strip_prefix("docker compose ") {
                Some(words) => host.compose(PROJECT, words),
                None => host.docker.run(
                    words
                        .strip_prefix("docker ")
                        .context("a command of Docker")?,
                ),
            }
            .map(drop)
        })
    };
    let mut api = web_server(80);
    api["command"] = json!(["busybox", "httpd", "-f", "-h", "/etc"]);
    let file = json!({"name": PROJECT, "services": {"api": api, "web": idle()}});
    site.write(PROJECT, "compose.yaml", &file.to_string())?;
    let yaml = blocks(GUIDE, "Prepare", "yaml")?;
    site.write(PROJECT, "compose.override.yaml", &yaml[0])?;
    site.write(PROJECT, "moving.yaml", &yaml[1])?;
    let expect_page = || {
        worker
            .docker
            .run("exec shop-web-1 busybox timeout 30 busybox wget -qO- http://api/hostname")
    };

    follow(manager, "Prepare", "", "")?;
    let start = section("Move", "sh")?;
    let start = start
        .lines()
        .next()
        .and_then(|it| it.strip_prefix("docker compose ")?.split('#').next());
    worker.compose(
        PROJECT,
        &start.context("the first command")?.replace(" api", " web"),
    )?;
    wait::until(wait::TIMEOUT, "Swarm's service", expect_page)?;
    let client = worker
        .docker
        .run("inspect --format {{.State.Pid}} shop-web-1")?;
    follow(manager, "Move", "", "")?;
    wait::until(wait::TIMEOUT, "the moved service", expect_page)?;
    follow(worker, "Leave", "shop-api-1", "shop-web-1")?;
    expect_page()?;
    follow(manager, "Leave", "", "")?;
    expect_page()?;
    assert_eq!(
        worker
            .docker
            .run("inspect --format {{.State.Pid}} shop-web-1")?,
        client
    );
    Ok(())
}
