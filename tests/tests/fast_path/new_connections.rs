//! The shortcuts for each pod and each peer, which serve a connection from its first packet.

use std::net::UdpSocket;

use anyhow::{Context, ensure};
use lab::Result;
use lab::failure::{Failure, ensure_fails};
use lab::inspect::{conntrack, sh};
use lab::overlay::Placed;
use lab::probe::{LossMeter, UdpEcho, uninterrupted};

use crate::fast_path::traffic::{Flow, NewFlows, RoundTrips, TIMEOUT, first_port, start_cluster};

/// An admitted connection between n1 and n3. On a loaded machine, new flows alone can be too few for the shortcuts.
fn keep_busy(pods: &[Placed]) -> Result<(LossMeter, UdpEcho)> {
    let echo = UdpEcho::start(pods[2].pod.space(), (pods[2].addresses[0], 7001).into())?;
    Ok((LossMeter::start(pods[0].pod.space(), echo.address())?, echo))
}

pub fn ip_rules_and_the_source_check_see_each_one() -> Result {
    let (cluster, pods) = start_cluster()?;
    let _load = keep_busy(&pods)?;
    let (client, server) = (&pods[0].pod, &pods[2].pod);
    for (address, forged) in pods[2]
        .addresses
        .iter()
        .zip(["10.32.1.99", "fd32:0:0:1::99"])
    {
        let echo = UdpEcho::start(server.space(), (*address, 7000).into())?;
        let flows = NewFlows(client, echo.address());
        for node in [0, 2].map(|number| &cluster.members[number].node) {
            flows.wait_for_shortcuts(node)?;
            let flow = Flow::new(client, echo.address())?;
            flow.round_trip(&[7; 64])?;
            let ports = format!("sport={} dport=7000", flow.0.local_addr()?.port());
            ensure!(
                conntrack(node.space())?.contains(&ports),
                "no entry with {ports}"
            );
            sh(
                node.space(),
                "nft 'table inet t { chain c { type filter hook forward priority 0; udp dport 7000 reject; }; }'",
            )?;
            ensure_fails(flows.round_trip(&[7; 64]), Failure::Refused)?;
            sh(node.space(), "nft delete table inet t")?;
        }

        sh(
            client.space(),
            &format!(
                "ip link set lo up; ip route add local {forged} dev lo; sysctl -qw net.ipv6.ip_nonlocal_bind=1"
            ),
        )?;
        let forger = client.run(|| UdpSocket::bind((forged, 0)))?;
        let victim = server.run(|| UdpSocket::bind((*address, 0)))?;
        victim.set_read_timeout(Some(TIMEOUT))?;
        flows.wait_for_shortcuts(&cluster.members[0].node)?;
        for _ in 0..5 {
            forger.send_to(b"forged", victim.local_addr()?)?;
            Flow::new(client, victim.local_addr()?)?.0.send(&[])?;
            ensure!(
                uninterrupted(|| victim.recv(&mut [0; 8]))? == 0,
                "a datagram of {forged} has arrived"
            );
        }
    }
    Ok(())
}

/// The port is open but silent, so no reply passes the VXLAN device.
pub fn live_traces_find_no_loss() -> Result {
    let (cluster, pods) = start_cluster()?;
    let _load = keep_busy(&pods)?;
    let (member, address) = (&cluster.members[0], pods[2].addresses[0]);
    let echo = UdpEcho::start(pods[2].pod.space(), (address, 7000).into())?;
    let _silent = pods[2].pod.run(|| UdpSocket::bind((address, 33_434)))?;
    NewFlows(&pods[0].pod, echo.address()).wait_for_shortcuts(&member.node)?;
    let trace = member
        .heddle(&format!(
            "trace {} {address} --live --json",
            pods[0].addresses[0]
        ))
        .output()?
        .stdout;
    ensure!(
        trace.contains("\"seen\": true") && !trace.contains("but not here"),
        "{trace}"
    );
    Ok(())
}

pub fn rules_for_frames_and_ports_bring_the_bridge_back() -> Result {
    let (cluster, pods) = start_cluster()?;
    let _load = keep_busy(&pods)?;
    let node = &cluster.members[0].node;
    let echo = UdpEcho::start(pods[2].pod.space(), (pods[2].addresses[0], 7000).into())?;
    let (flows, port) = (NewFlows(&pods[0].pod, echo.address()), first_port(node)?);
    let nft = |family: &str, hook: &str| {
        [
            format!(
                "nft 'table {family} t {{ chain c {{ type filter hook {hook} priority 0; udp dport 53 drop; }}; }}'"
            ),
            format!("nft delete table {family} t"),
        ]
    };
    let physdev = |program: &str| {
        ["-A", "-D"].map(|verb| {
            format!("{program} -t nat {verb} PREROUTING -m physdev --physdev-in {port} -j ACCEPT")
        })
    };
    for [add, delete] in [
        nft("bridge", "input"),
        nft("netdev", &format!("ingress device {port}")),
        physdev("iptables-nft"),
        physdev("iptables-legacy"),
    ] {
        flows.wait_for_shortcuts(node)?;
        sh(node.space(), &add)?;
        flows
            .wait_until_seen(node, "cbr0", [true; 2])
            .context(add)?;
        sh(node.space(), &delete)?;
    }
    Ok(())
}
