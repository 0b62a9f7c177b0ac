//! Running containers through an upgrade of Heddle, and through one of Docker.

use anyhow::Context;
use lab::docker::IMAGE;
use lab::inspect::sh;
use lab::overlay::PROGRAM;
use lab::probe::{TcpEcho, echo_byte, open_echo};
use lab::releases::PREVIOUS;
use lab::{Result, wait};
use nix::sys::signal::Signal;

use super::site::{ROUTER, Site};
use crate::docker::networks::CREATE;
use lab::releases::Programs;

/// A host whose container `box` has three networks and a port.
fn site(programs: &Programs, options: &[&str]) -> Result<Site> {
    let site = Site::with(1, programs, options)?;
    let docker = &site.hosts[0].docker;
    for name in ["a", "b", "c", "d"] {
        docker.run(&format!("{CREATE} {name}"))?;
    }
    docker.run(&format!(
        "run -d --name box -p 8080:80 --network a --network b --network c {IMAGE} sleep 600"
    ))?;
    Ok(site)
}

pub fn previous_containers_keep_their_connections() -> Result {
    let mut site = site(&Programs::of_release(PREVIOUS)?, &[])?;
    let router = site.router().clone();
    let (docker, member) = (&mut site.hosts[0].docker, &mut site.cluster.members[0]);
    let inside = docker.network_of("box")?;
    let _server = TcpEcho::start(&inside, "0.0.0.0:80".parse()?)?;
    let outside = TcpEcho::start(&router, format!("{}:80", ROUTER[0]).parse()?)?;
    let connect = || {
        wait::until(wait::TIMEOUT, "the port", || {
            open_echo(&router, "192.0.1.11:8080".parse()?)
        })
    };
    let connections = [connect()?, open_echo(&inside, outside.address())?];
    let view = || sh(&inside, "ip -4 -o address; ip route");
    let before = view()?;

    docker.stop_driver(Signal::SIGTERM)?;
    member.stop(false)?;
    Programs::current()?.install(member)?;
    member.start()?;
    docker.start_driver(PROGRAM)?;
    member.wait_ready(0)?;
    for verb in ["connect", "disconnect"] {
        docker
            .run(&format!("network {verb} d box"))
            .with_context(|| docker.logs())?;
        connections.iter().try_for_each(echo_byte)?;
        connect()?;
    }
    assert_eq!(view()?, before);

    docker.run("restart -t 0 box")?;
    let _server = TcpEcho::start(&docker.network_of("box")?, "0.0.0.0:80".parse()?)?;
    connect().map(drop)
}

/// In both directions, a container starts between the installation and the restart of the daemon.
pub fn previous_ports_survive_upgrade_and_return() -> Result {
    let (old, new) = (Programs::of_release(PREVIOUS)?, Programs::current()?);
    let mut site = site(&old, &[])?;
    let router = site.router().clone();
    let (docker, member) = (&mut site.hosts[0].docker, &mut site.cluster.members[0]);
    let any = "0.0.0.0:80".parse()?;
    let mut servers = vec![(8080, TcpEcho::start(&docker.network_of("box")?, any)?)];
    let expect_answers = |servers: &[(u16, TcpEcho)], stage: &str| -> Result {
        for (port, _) in servers {
            wait::until(wait::TIMEOUT, &format!("port {port} {stage}"), || {
                open_echo(&router, ([192, 0, 1, 11], *port).into())
            })?;
        }
        Ok(())
    };
    expect_answers(&servers, "before the upgrade")?;
    for (programs, port) in [(&new, 8081), (&old, 8082)] {
        programs.install(member)?;
        docker.run(&format!(
            "run -d --name c{port} -p {port}:80 --network a --network b {IMAGE} sleep 600"
        ))?;
        let inside = docker.network_of(&format!("c{port}"))?;
        servers.push((port, TcpEcho::start(&inside, any)?));
        expect_answers(&servers, "before the restart")?;

        docker.stop_driver(Signal::SIGTERM)?;
        member.stop(false)?;
        member.start()?;
        docker.start_driver(PROGRAM)?;
        member.wait_ready(0)?;
        // The daemon's own repair may still be running.
        sh(member.node.space(), "/opt/cni/bin/heddle-cni repair")?;
        expect_answers(&servers, "after the restart")?;
    }
    Ok(())
}

pub fn restored_container_with_three_networks_restarts() -> Result {
    let options = ["--live-restore"];
    let mut site = site(&Programs::current()?, &options)?;
    let docker = &mut site.hosts[0].docker;
    docker.stop()?;
    docker.start(&options)?;
    docker.wait_for_network()?;
    for command in [
        "network disconnect b box",
        "network connect d box",
        "restart -t 0 box",
    ] {
        docker.run(command).with_context(|| docker.logs())?;
    }
    assert_eq!(
        sh(
            &docker.network_of("box")?,
            "ip -o link show up | grep -c ' eth[012]@'"
        )?,
        "3\n"
    );
    Ok(())
}
