//! What an administrator sets up keeps its effect on containers that would be an open pair.
use std::net::UdpSocket;

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, Placed};
use lab::probe::uninterrupted;
use lab::{Daemon, Result, wait};

use super::pair::Pair;
use crate::fast_path::traffic::with_open_pairs;
use crate::networks::containers::SILENCE;
use crate::services::diagnosis::expect_output;

/// Something on the first host that stops the datagrams from `$CLIENT` to `$SERVER`. `$PORTS` are
/// the bridge's ports.
struct Barrier {
    add: &'static str,
    remove: &'static str,
    /// A part of the reason in the status.
    reason: &'static str,
    is_server_local: bool,
}

const BARRIERS: [Barrier; 8] = [
    Barrier {
        add: r#"nft "table ip admin { chain c { type filter hook forward priority 0; ip daddr $SERVER drop; }; }""#,
        remove: "nft delete table ip admin",
        reason: "ip admin c",
        is_server_local: false,
    },
    Barrier {
        add: "nft 'table bridge admin { chain c { type filter hook forward priority 0; meta l4proto udp drop; }; }'",
        remove: "nft delete table bridge admin",
        reason: "bridge admin c",
        is_server_local: true,
    },
    // The datagrams do not fit into the bucket.
    Barrier {
        add: "for port in $PORTS; do tc qdisc add dev $port root tbf rate 1mbit burst 200 limit 200; done",
        remove: "for port in $PORTS; do tc qdisc delete dev $port root; done",
        reason: "shaper",
        is_server_local: true,
    },
    Barrier {
        add: "ip rule add priority 1 from $CLIENT iif cbr0 blackhole",
        remove: "ip rule delete priority 1",
        reason: "routing rule",
        is_server_local: false,
    },
    Barrier {
        add: "ip route add blackhole $SERVER",
        remove: "ip route delete blackhole $SERVER",
        reason: "has a route to",
        is_server_local: false,
    },
    Barrier {
        add: "ip route add unreachable 10.0.0.0/8 table 77; ip rule add priority 50 lookup 77",
        remove: "ip rule delete priority 50",
        reason: "routing rule",
        is_server_local: false,
    },
    Barrier {
        add: "ip link add other up type bridge; ip address add ${SERVER%.*}.9/28 dev other",
        remove: "ip link delete other",
        reason: "has a route to",
        is_server_local: false,
    },
    Barrier {
        add: "for port in $PORTS; do ip link set $port type bridge_slave isolated on; done",
        remove: "for port in $PORTS; do ip link set $port type bridge_slave isolated off; done",
        reason: "is isolated",
        is_server_local: true,
    },
];

pub fn rules_shapers_and_routes_keep_their_effect() -> Result {
    let (cluster, pods) = with_open_pairs(Cluster::fixed("")?)?;
    let (member, client) = (&cluster.members[0], &pods[0]);
    let near = member.add_pod("near")?;
    for barrier in BARRIERS {
        let server = if barrier.is_server_local {
            &near
        } else {
            &pods[2]
        };
        let run = |script: &str| {
            let variables = format!(
                "CLIENT={} SERVER={} PORTS=$(ls /sys/class/net/cbr0/brif)",
                client.addresses[0], server.addresses[0]
            );
            sh(member.node.space(), &format!("{variables}\n{script}"))
        };
        let pair = Pair::between(client, server)?;
        pair.wait_until_open(member)?;
        run(barrier.add)?;
        wait_until_blocked(client, server).context(barrier.add)?;
        wait_for_reason(member, barrier.reason)?;
        run(barrier.remove)?;
        pair.wait_until_open(member).context(barrier.remove)?;
    }
    Ok(())
}

/// Each datagram has another source port, so the busy path takes none of them.
fn wait_until_blocked(client: &Placed, server: &Placed) -> Result {
    let listener = server
        .pod
        .run(|| UdpSocket::bind((server.addresses[0], 0)))?;
    listener.set_read_timeout(Some(SILENCE))?;
    wait::until(wait::TIMEOUT, "blocked datagrams", || {
        for _ in 0..3 {
            let socket = client.pod.run(|| UdpSocket::bind("0.0.0.0:0"))?;
            socket.send_to(&[7; 1000], listener.local_addr()?)?;
            ensure_fails(uninterrupted(|| listener.recv(&mut [0])), Failure::TimedOut)?;
        }
        Ok(())
    })
}

pub fn collectors_of_events_see_each_connection() -> Result {
    let (cluster, pods) = with_open_pairs(Cluster::fixed("")?)?;
    let member = &cluster.members[0];
    let pair = Pair::between(&pods[0], &pods[2])?;
    pair.wait_until_open(member)?;
    let collector = Daemon::start(member.node.space(), &["conntrack", "-E"])?;
    wait_for_reason(member, "events")?;
    pair.ensure_tracked(&member.node)?;
    let port = format!("dport={} ", pair.tcp_address().port());
    wait::until(wait::TIMEOUT, "the connection's event", || {
        let events = collector.log()?;
        ensure!(events.contains(&port), "{events}");
        Ok(())
    })?;
    drop(collector);
    pair.wait_until_open(member)
}

pub fn flow_history_sees_each_connection() -> Result {
    let cluster = Cluster::fixed("flow_history = true")?;
    let (member, pods) = (&cluster.members[0], cluster.pods()?);
    wait_for_reason(member, "flow_history")?;
    let pair = Pair::between(&pods[0], &pods[2])?;
    pair.ensure_tracked(&member.node)?;
    let port = pair.tcp_address().port().to_string();
    expect_output(member, "flows", true, &[&port]).map(drop)
}

/// Waits until the host has no open pairs, and `status --verbose` gives this reason.
fn wait_for_reason(member: &Member, reason: &str) -> Result {
    let status = member.wait_for(reason, |status| {
        let state = &status["fast_path"];
        let obstacle = state["open_pairs_obstacle"].as_str().unwrap_or_default();
        state["open_pairs"] == false && obstacle.contains(reason)
    })?;
    let obstacle = status["fast_path"]["open_pairs_obstacle"].as_str();
    let texts = Vec::from_iter(obstacle);
    expect_output(member, "status --verbose", true, &texts).map(drop)
}
