//! The package on a server and on two hosts behind each pair of routers: `make test-relays`.

use std::io::{Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};

use anyhow::{Context, ensure};
use lab::nat::{self, FIRST_HOST, Nat, Site};
use lab::overlay::Internet;
use lab::systemd::{self, Machine};
use lab::{Case, Need, Result, wait};

use super::host::{DEB, Host, Pod, RELEASE, TIMEOUT};
use super::runtimes::form_cluster;

const BLOCK: usize = 100_000;
/// 50 MB in each address family.
const BLOCKS: usize = 500;

pub fn cases() -> Vec<Case> {
    let needs = [
        systemd::NEED,
        Need::Variable(RELEASE),
        Need::Link("wireguard"),
        Need::Program("busybox"),
    ];
    vec![
        Case::new(
            "nat::hosts_connect_behind_each_pair_of_routers",
            hosts_connect_behind_each_pair_of_routers,
        )
        .needs(needs.into_iter().chain(nat::NEEDS)),
    ]
}

/// The machines boot once, and the routers change their behaviour between the clusters.
fn hosts_connect_behind_each_pair_of_routers() -> Result {
    let internet = Internet::new()?;
    let mut sites = [
        Site::new(&internet.fabric, 10, Nat::Preserving)?,
        Site::new(&internet.fabric, 20, Nat::Preserving)?,
    ];
    let host = |fabric, name, number| Host::new(Machine::new(fabric, name, 1, number)?, DEB);
    let server = host(&internet.fabric, "server", 11)?;
    let (a, b) = (
        host(&sites[0].fabric, "a", FIRST_HOST)?,
        host(&sites[1].fabric, "b", FIRST_HOST)?,
    );
    connect(
        &server,
        [&a, &host(&sites[0].fabric, "neighbour", FIRST_HOST + 1)?],
        None,
    )
    .context("one router")?;
    for (first, second, relay) in [
        (Nat::OneToOne, Nat::OneToOne, None),
        (Nat::OneToOne, Nat::Preserving, None),
        (Nat::OneToOne, Nat::Random, None),
        (Nat::Preserving, Nat::Preserving, None),
        (Nat::Preserving, Nat::Random, Some("server")),
        (Nat::Random, Nat::Random, Some("server")),
    ] {
        (sites[0].nat, sites[1].nat) = (first, second);
        sites[0].renumber(10)?;
        sites[1].renumber(20)?;
        connect(&server, [&a, &b], relay).with_context(|| format!("{first:?} and {second:?}"))?;
        eprintln!("{first:?} and {second:?}: passed");
    }
    Ok(())
}

fn connect(server: &Host, hosts: [&Host; 2], relay: Option<&str>) -> Result {
    form_cluster("--encrypt", server, hosts)?;
    let mut pods = Vec::new();
    for (host, name) in hosts.into_iter().zip(["one", "two"]) {
        host.sh(&format!("ip netns add web; CNI_ARGS='IgnoreUnknown=1;K8S_POD_NAME={name}' heddle cnitool add heddle /run/netns/web"))?;
        host.wait_ready(2)?;
        pods.push(host.pod()?);
    }
    wait::until(TIMEOUT, "the route", || {
        let peer = hosts[1].status()?["peers"]["a"].take();
        ensure!(peer["relay"]["node"].as_str() == relay, "{peer:#}");
        Ok(())
    })?;
    for (own, name) in ["two", "one"].into_iter().enumerate() {
        let (client, other) = (&pods[own], &pods[1 - own]);
        wait::until(TIMEOUT, name, || {
            let script = format!(
                "busybox nslookup {name}.heddle.internal. $(ip route show default | cut -d ' ' -f 3)"
            );
            let output = lab::inspect::sh(&client.space, &script)?;
            ensure!(
                other
                    .addresses
                    .iter()
                    .all(|ip| output.contains(&format!("Address: {ip}\n"))),
                "{output}"
            );
            Ok(())
        })?;
        transfer(client, other, other.addresses[own])?;
    }
    for host in hosts {
        host.sh("heddle cnitool del heddle /run/netns/web; ip netns delete web; heddle leave")?;
    }
    server.sh("heddle leave").map(drop)
}

/// Each block has another content.
fn transfer(from: &Pod, to: &Pod, address: IpAddr) -> Result {
    let pattern: Vec<u8> = (0..BLOCK + BLOCKS)
        .map(|index| (index * index % 65_521) as u8)
        .collect();
    let listener = to.space.run(|| TcpListener::bind((address, 0)))?;
    let (address, sent) = (listener.local_addr()?, pattern.clone());
    let mut sending = from
        .space
        .run(|| TcpStream::connect_timeout(&address, TIMEOUT))?;
    let sender = from.space.spawn(move || {
        sent.windows(BLOCK)
            .take(BLOCKS)
            .try_for_each(|block| sending.write_all(block))
    });
    let (mut receiving, mut received) = (listener.accept()?.0, vec![0; BLOCK]);
    receiving.set_read_timeout(Some(TIMEOUT))?;
    for (number, block) in pattern.windows(BLOCK).take(BLOCKS).enumerate() {
        receiving.read_exact(&mut received)?;
        ensure!(received == block, "block {number} differs");
    }
    Ok(sender.join().ok().context("the sender panicked")??)
}
