//! Nodes whose DNS server is switched off, or cannot start.

use std::net::{IpAddr, UdpSocket};

use anyhow::ensure;
use lab::failure::ensure_fails_with;
use lab::inspect::{ruleset, sh};
use lab::overlay::Member;
use lab::probe::dns::{Client, Server, query};
use lab::probe::{ping, uninterrupted};
use lab::{Result, Space, wait};

use super::cluster;
use super::containers::{Containers, SILENCE};
use crate::dns::testbed::{CONFIG, OUTSIDE, Testbed};

/// One of the further addresses of the name server.
const PODMANS_SERVER: [u8; 4] = [169, 254, 53, 32];
const SWITCH_OFF: &str = "s/^names = true/names = false/";

pub fn disabling_dns_keeps_containers_connected() -> Result {
    let mut cluster = cluster("")?;
    let [n1, n2, n3] = &mut cluster.members[..] else {
        unreachable!()
    };
    let mut all = Containers::default();
    all.connect(n1, "early", "shop")?;
    all.connect(n2, "former", "shop")?;
    all.connect(n3, "lasting", "shop")?;
    all.expect_matrix()?;

    // Only the next daemon can tell the peers that this address has left its network.
    n2.stop(false)?;
    let reused = all.disconnect("former", "shop")?;
    start_with(n2, SWITCH_OFF)?;
    wait::until(wait::TIMEOUT, "heir", || {
        all.connect_with(n2, "heir", "heddle", &reused, "{}")
    })?;
    n3.stop(false)?;
    start_with(n3, SWITCH_OFF)?;
    all.connect(n1, "both", "heddle,shop")?;
    all.connect(n1, "late", "shop")?;
    all.wait_for_matrix()?;
    for member in [&n2, &n3] {
        wait::until(wait::TIMEOUT, "echo", || {
            ping(member.node.space(), all["late"].ipv4())
        })?;
    }
    all["late"].expect_failure("lasting.heddle.internal", "NXDomain")
}

/// The host has a name server of its own on all addresses, as with dnsmasq.
pub fn internal_container_reaches_no_other_server() -> Result {
    let mut testbed = Testbed::new()?;
    let mut all = Containers::default();
    let member = &mut testbed.member;
    all.connect(member, "vault", "back:internal")?;
    all.connect(member, "blog", "front")?;
    let host = member.node.space().clone();
    let _dnsmasq = Server::start(&host, "0.0.0.0", OUTSIDE)?;
    let gateway = testbed.gateways[0];
    let vault = all["vault"].space();

    // Without its stored files and its source, the daemon does not know its CIDRs at first.
    member.stop(true)?;
    sh(&host, "rm /var/lib/heddle/names.json")?;
    let waiting = Client::new(vault, gateway)?;
    waiting.send("example.com.")?;
    member.start()?;
    ensure_fails_with(waiting.receive(), "ServFail")?;

    member.stop(false)?;
    let _holder = host.run(|| UdpSocket::bind("0.0.0.0:7955"))?;
    for change in [
        "s/^names = true/&\\nnames_port = 7955/",
        &format!("/^names_port/d; {SWITCH_OFF}"),
    ] {
        start_with(member, change)?;
        wait::until(wait::TIMEOUT, "answer of the host's server", || {
            ensure!(!ruleset(&host)?.contains("heddle_dns"));
            ensure!(is_answered(all["blog"].space(), gateway, 0)?);
            Ok(())
        })?;
        for server in [gateway, PODMANS_SERVER.into()] {
            ensure!(!is_answered(vault, server, 0)?, "{change}: {server}");
        }
        // As dockerd forwards it for an internal container.
        let loopback = [127, 0, 0, 1].into();
        ensure!(!is_answered(&host, loopback, 0x0440)?, "{change}");
        wait::until(wait::TIMEOUT, "answer for the host", || {
            ensure!(is_answered(&host, loopback, 0)?);
            Ok(())
        })?;
        member.stop(false)?;
    }
    Ok(())
}

/// Changes the configuration with a script for sed, and starts the daemon.
fn start_with(member: &mut Member, script: &str) -> Result {
    sh(member.node.space(), &format!("sed -i '{script}' {CONFIG}"))?;
    member.start()
}

/// Whether a query with these further flags gets a response.
fn is_answered(client: &Space, server: IpAddr, flags: u16) -> Result<bool> {
    let mut bytes = query("example.com.")?;
    bytes[2] |= flags.to_be_bytes()[0];
    bytes[3] |= flags.to_be_bytes()[1];
    let Client(socket) = Client::new(client, server)?;
    socket.set_read_timeout(Some(3 * SILENCE))?;
    let response = socket
        .send(&bytes)
        .and_then(|_| uninterrupted(|| socket.recv(&mut [0; 512])));
    Ok(response.is_ok())
}
