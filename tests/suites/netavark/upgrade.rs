//! The published ports of running containers through an upgrade and the return.
use anyhow::Context;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, gossip_config};
use lab::podman::{IMAGE, Podman};
use lab::probe::{TcpEcho, exchange};
use lab::releases::PREVIOUS;
use lab::{Result, Space};

use crate::netavark::{HOST, install};
use lab::releases::Programs;

pub fn previous_ports_survive_upgrade_and_return() -> Result {
    let (old, new) = (Programs::of_release(PREVIOUS)?, Programs::current()?);
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], ""))?;
    cluster.members.truncate(1);
    old.install(&cluster.members[0])?;
    cluster.start()?;
    cluster.ready()?;
    let client = cluster.fabric.space().clone();
    let host = &mut cluster.members[0];
    // The installer writes to this directory, which nodes share with the host.
    sh(host.node.space(), "mount -t tmpfs lab /usr/local")?;
    install_programs(host, &old)?;
    let podman = Podman::version_5(&host.node)?;
    podman.run(&["network", "create", "--disable-dns", "bridged"])?;
    let mut servers = vec![
        (8080, publish(&podman, "heddle", 8080)?),
        (8081, publish(&podman, "bridged,heddle", 8081)?),
    ];

    for (stage, programs, port) in [("upgrade", &new, 8082), ("return", &old, 8084)] {
        install_programs(host, programs)?;
        servers.push((port, publish(&podman, "heddle", port)?));
        expect_answers(&client, &servers).with_context(|| format!("{stage}, old daemon"))?;
        servers.push((port + 1, publish(&podman, "bridged,heddle", port + 1)?));
        host.stop(false)?;
        host.start()?;
        host.wait_ready(0)?;
        // The daemon's own repair may still be running.
        sh(host.node.space(), "/opt/cni/bin/heddle-cni repair")?;
        expect_answers(&client, &servers).context(stage)?;
    }
    Ok(())
}

fn install_programs(host: &Member, programs: &Programs) -> Result {
    programs.install(host)?;
    install(host, &format!("--from {}", programs.heddle_cni.display())).map(drop)
}

fn publish(podman: &Podman, networks: &str, port: u16) -> Result<TcpEcho> {
    let command =
        format!("run --detach --name c{port} --network {networks} --publish {port}:80 {IMAGE}");
    podman.run(&command.split(' ').collect::<Vec<_>>())?;
    TcpEcho::start(
        &podman.network_of(&format!("c{port}"))?,
        "0.0.0.0:80".parse()?,
    )
}

fn expect_answers(client: &Space, servers: &[(u16, TcpEcho)]) -> Result {
    for (port, _) in servers {
        exchange(client, (HOST, *port).into(), b"hello").with_context(|| format!("port {port}"))?;
    }
    Ok(())
}
