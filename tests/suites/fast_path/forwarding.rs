//! Which packets use the fast path.
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::has_tcx;
use lab::inspect::{conntrack, ip_one, sh, tool};
use lab::overlay::Cluster;
use lab::probe::{LossMeter, UdpEcho, ping, uninterrupted};
use lab::{Pod, Result, wait};
use nix::errno::Errno;

use crate::fast_path::traffic::{
    Flow, ROUND_TRIPS, RoundTrips, Streams, TIMEOUT, first_port, start_cluster, wait_for_links,
};

pub fn connections_use_the_fast_path() -> Result {
    let (mut cluster, pods) = start_cluster()?;
    let (from, to) = (&pods[0], &pods[2]);
    let nodes = [&cluster.members[0].node, &cluster.members[2].node];
    for address in &to.addresses {
        let echo = UdpEcho::start(to.pod.space(), (*address, 0).into())?;
        let flow = Flow::new(&from.pod, echo.address())?;
        nodes
            .iter()
            .try_for_each(|node| flow.wait_until_fast(node))?;
        // The kernel verifies checksums of short packets at once, and of longer ones by a sum that
        // it updates.
        for length in [1, 76, 100, 1200].repeat(10) {
            flow.round_trip(&vec![length as u8; length])
                .with_context(|| format!("{length} bytes to {address}"))?;
        }
        // A packet above the MTU is fragmented, which only the slow path can do.
        flow.round_trip(&[9; 4000])?;
        let streams = Streams::open(&from.pod, echo.address(), &to.pod, echo.address())?;
        nodes
            .iter()
            .try_for_each(|node| streams.wait_until_fast(node))?;
        let bytes: Vec<u8> = (0..1 << 20)
            .map(|number: u32| (number >> 8) as u8)
            .collect();
        (0..2).try_for_each(|sender| streams.transfer(sender, &bytes, 64))?;
    }

    // Without the daemon all packets are bridged, and none is lost.
    let echo = UdpEcho::start(to.pod.space(), (to.addresses[0], 0).into())?;
    let flow = Flow::new(&from.pod, echo.address())?;
    let meter = LossMeter::start(from.pod.space(), echo.address())?;
    flow.wait_until_fast(&cluster.members[0].node)?;
    cluster.members[0].stop(true)?;
    // The kernel empties the map of the programs shortly after the end of the process.
    wait::until(TIMEOUT, "slow path", || {
        flow.ensure_slow(&cluster.members[0].node)
    })?;
    cluster.members[0].start()?;
    flow.wait_until_fast(&cluster.members[0].node)?;
    let loss = meter.stop()?;
    ensure!(loss.lost.is_empty(), "{loss:?}");
    Ok(())
}

pub fn new_rules_reach_fast_connections() -> Result {
    let (cluster, pods) = start_cluster()?;
    let (from, to) = (&pods[0], &pods[2]);
    let node = &cluster.members[0].node;
    let IpAddr::V4(target) = to.addresses[0] else {
        anyhow::bail!("the first address of a pod is IPv4");
    };
    let echo = UdpEcho::start(to.pod.space(), (target, 7000).into())?;
    let flow = Flow::new(&from.pod, echo.address())?;
    flow.wait_until_fast(node)?;
    let rules = format!(
        "table inet deny {{ chain c {{ type filter hook forward priority 0; ip daddr {target} udp dport 7000 drop; }}; }}"
    );
    node.command("nft").arg(rules).ok()?;
    flow.0.set_read_timeout(Some(Duration::from_millis(500)))?;
    wait::until(TIMEOUT, "effect of the new rule", || {
        ensure_fails(flow.round_trip(&[7; 64]), Failure::TimedOut)
            .context("packets are not dropped")?;
        Ok(())
    })?;
    node.command("nft").arg("delete table inet deny").ok()?;
    Flow::new(&from.pod, echo.address())?.round_trip(&[7; 64])
}

/// A flushed conntrack table, a smaller path MTU, and a route that rejects the packets.
pub fn changes_of_the_node_reach_fast_connections() -> Result {
    let (cluster, pods) = start_cluster()?;
    let (node, target) = (&cluster.members[0].node, pods[2].addresses[0]);
    let echo = UdpEcho::start(pods[2].pod.space(), (target, 7000).into())?;
    let flow = Flow::new(&pods[0].pod, echo.address())?;
    let streams = Streams::open(&pods[0].pod, echo.address(), &pods[2].pod, echo.address())?;
    for _ in 0..2 {
        flow.wait_until_fast(node)?;
        streams.wait_until_fast(node)?;
        sh(node.space(), "conntrack -F")?;
        wait::until(TIMEOUT, "new conntrack entries", || {
            flow.round_trip(&[7; 1400]).unwrap();
            streams.round_trip(&[7; 64]).unwrap();
            let table = conntrack(node.space())?;
            let entries = table
                .lines()
                .filter(|line| line.contains("dport=7000") && !line.contains("UNREPLIED"));
            ensure!(entries.count() == 2, "{table}");
            Ok(())
        })?;
    }
    let gateway = ip_one(node.space(), &format!("route get {target}"))?["via"]["host"].clone();
    for (route, error) in [
        (
            format!("{target} via inet6 {gateway} dev vxlan.heddle mtu lock 1000"),
            Errno::EMSGSIZE,
        ),
        (format!("prohibit {target}"), Errno::EHOSTUNREACH),
    ] {
        flow.wait_until_fast(node)?;
        sh(node.space(), &format!("ip route replace {route}"))?;
        wait::until(TIMEOUT, &route, || {
            let outcome = flow
                .0
                .send(&[7; 1400])
                .and_then(|_| uninterrupted(|| flow.0.recv(&mut [0])));
            let errno = outcome
                .as_ref()
                .err()
                .and_then(std::io::Error::raw_os_error);
            ensure!(errno == Some(error as i32), "{outcome:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// A pod that sends packets with the addresses and ports of another pod's connection.
pub fn forged_packets_do_not_use_the_fast_path() -> Result {
    let (cluster, pods) = start_cluster()?;
    let (from, to) = (&pods[0], &pods[2]);
    let forger = cluster.members[0].add_pod("forger")?;
    wait_for_links(&cluster.members[0], 2)?;
    let open = |pod: &Pod, local: IpAddr| -> Result<UdpSocket> {
        let socket = pod.space().run(|| UdpSocket::bind((local, 7000)))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(socket)
    };
    for (own, target) in from.addresses.iter().zip(&to.addresses) {
        // The forger learns the MAC of its gateway now: its requests with a forged source are
        // dropped.
        ping(forger.pod.space(), *target)?;
        sh(
            forger.pod.space(),
            &format!("ip address add {own} dev eth0 $(echo {own} | grep -q : && echo nodad)"),
        )?;
        let [genuine, forged] = [&from.pod, &forger.pod].map(|pod| open(pod, *own));
        let forgery = Forgery {
            server: open(&to.pod, *target)?,
            genuine: genuine?,
            forged: forged?,
        };
        forgery
            .wait_until_fast(&cluster.members[0].node)
            .context(*own)?;
    }
    Ok(())
}

/// A forged datagram follows each round trip.
struct Forgery {
    server: UdpSocket,
    genuine: UdpSocket,
    forged: UdpSocket,
}

impl RoundTrips for Forgery {
    fn round_trip(&self, bytes: &[u8]) -> Result {
        let mut buffer = vec![0; bytes.len()];
        let server = self.server.local_addr()?;
        self.genuine.send_to(bytes, server)?;
        let (length, client) = uninterrupted(|| self.server.recv_from(&mut buffer))?;
        ensure!(buffer[..length] == *bytes, "a forged datagram has arrived");
        self.server.send_to(bytes, client)?;
        uninterrupted(|| self.genuine.recv(&mut buffer))?;
        self.forged.send_to(b"forged", server)?;
        Ok(())
    }
}

/// Before Linux 6.6, direct paths use the slow path.
pub fn direct_routes_use_the_fast_path_unless_the_uplink_has_filters() -> Result {
    let (cluster, pods) = start_cluster()?;
    let node = &cluster.members[0].node;
    let has_tcx = has_tcx()?;
    for address in &pods[1].addresses {
        let echo = UdpEcho::start(pods[1].pod.space(), (*address, 0).into())?;
        let flow = Flow::new(&pods[0].pod, echo.address())?;
        if has_tcx {
            flow.wait_until_fast(node)?;
        }
        for (command, is_fast) in [("add", false), ("delete", has_tcx)] {
            sh(
                node.space(),
                &format!("tc qdisc {command} dev eth0 ingress"),
            )?;
            if is_fast {
                flow.wait_until_fast(node)?;
            } else {
                wait::until(TIMEOUT, "slow path", || flow.ensure_slow(node))?;
            }
        }
    }
    Ok(())
}

/// Bridged packets keep their hop limit.
pub fn pods_on_one_node_use_the_fast_path() -> Result {
    let (cluster, pods) = start_cluster()?;
    let node = cluster.members[0].node.space();
    let near = cluster.members[0].add_pod("near")?;
    wait_for_links(&cluster.members[0], 2)?;
    sh(
        node,
        "sysctl -qw net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1",
    )?;
    sh(
        near.pod.space(),
        "nft 'table inet t { chain c { type filter hook input priority 0; ip ttl 63 drop; ip6 hoplimit 63 drop; }; }'",
    )?;
    for address in &near.addresses {
        let echo = UdpEcho::start(near.pod.space(), (*address, 7000).into())?;
        let flow = Flow::new(&pods[0].pod, echo.address())?;
        let packets = || {
            Ok::<_, anyhow::Error>(cluster.members[0].status()?["fast_path"]["packets"].as_u64())
        };
        let enough = packets()?.map(|before| before + 2 * ROUND_TRIPS);
        wait::until(TIMEOUT, "packets on the fast path", || {
            (0..ROUND_TRIPS).for_each(|_| flow.round_trip(&[7; 64]).unwrap());
            ensure!(packets()? > enough, "too few");
            Ok(())
        })?;
    }
    Ok(())
}

/// Without br_netfilter, conntrack does not know a bridged connection. The bridge's own counters
/// miss frames between its ports, so an nftables rule counts them.
pub fn untracked_connections_bypass_the_bridge() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let space = member.node.space();
    let near = member.add_pod("near")?;
    wait_for_links(member, 2)?;
    sh(
        space,
        "sysctl -qew net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0
         nft 'table bridge t { chain c { type filter hook forward priority 0; counter accept; }; }'",
    )?;
    let bridged = || -> Result<u64> {
        let chain = sh(space, "nft list chain bridge t c")?;
        let mut words = chain.split(' ').skip_while(|word| *word != "packets");
        Ok(words.nth(1).context("no counter")?.parse()?)
    };
    for address in &near.addresses {
        let server = (*address, 7000).into();
        let streams = Streams::open(&pods[0].pod, server, &near.pod, server)?;
        wait::until(TIMEOUT, "few bridged frames", || {
            let before = bridged()?;
            (0..ROUND_TRIPS).try_for_each(|_| streams.round_trip(&[7]))?;
            let frames = bridged()? - before;
            ensure!(frames < ROUND_TRIPS / 2, "{frames} frames");
            Ok(())
        })?;
    }
    let table = conntrack(space)?;
    ensure!(!table.contains("dport=7000"), "{table}");
    Ok(())
}

/// Without an FDB entry, as after five idle minutes, the bridge copies a frame to each port. The
/// first port gets the last copy.
pub fn flooded_frames_are_not_recorded() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[2];
    let server = member.add_pod("server")?;
    wait_for_links(member, 2)?;
    sh(
        member.node.space(),
        "ip link set cbr0 type bridge ageing_time 0",
    )?;
    let echo = UdpEcho::start(server.pod.space(), (server.addresses[0], 0).into())?;
    let flow = Flow::new(&pods[0].pod, echo.address())?;
    wait::until(TIMEOUT, "replies on the fast path", || {
        (0..ROUND_TRIPS).for_each(|_| flow.round_trip(&[7; 64]).unwrap());
        ensure!(
            member.status()?["fast_path"]["packets"].as_u64() > Some(ROUND_TRIPS),
            "too few"
        );
        Ok(())
    })?;
    (0..ROUND_TRIPS).try_for_each(|_| flow.round_trip(&[7; 64]))
}

/// The kernel drops packets while it adds a queueing discipline, so ADD does this and not the
/// daemon. The key is written as by containerd.
pub fn links_are_prepared_unless_egress_is_limited() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let member = &mut cluster.members[0];
    member.stop(true)?;
    for (key, expected) in [("IngressRate", "clsact"), ("EgressRate", "ingress")] {
        let pod = member.node.pod(key)?;
        pod.cnitool("add", "heddle")
            .env(
                "CAP_ARGS",
                format!(r#"{{"bandwidth": {{"{key}": 1000000}}}}"#),
            )
            .ok()?;
        let port = first_port(&member.node)?;
        let qdiscs = tool(
            member.node.space(),
            "tc",
            &format!("-j qdisc show dev {port}"),
        )?;
        ensure!(
            qdiscs.iter().any(|qdisc| qdisc["kind"] == expected),
            "{key}: {qdiscs:#?}"
        );
        member.delete_pod(&pod)?;
    }
    Ok(())
}

/// As that of a pod from before the fast path was available.
pub fn links_of_running_pods_are_not_prepared() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let member = &mut cluster.members[0];
    member.stop(false)?;
    member.add_pod("old")?;
    let port = first_port(&member.node)?;
    sh(
        member.node.space(),
        &format!("tc qdisc delete dev {port} clsact"),
    )?;
    member.add_pod("new")?;
    member.start()?;
    wait_for_links(member, 1)?;
    let qdiscs = sh(member.node.space(), &format!("tc qdisc show dev {port}"))?;
    ensure!(!qdiscs.contains("clsact"), "{qdiscs}");
    Ok(())
}

/// The filter counts the packets by redirecting copies to another link.
pub fn later_filters_of_the_vxlan_device_see_each_packet() -> Result {
    let (cluster, pods) = start_cluster()?;
    let node = &cluster.members[0].node;
    let echo = UdpEcho::start(pods[2].pod.space(), (pods[2].addresses[0], 0).into())?;
    let flow = Flow::new(&pods[0].pod, echo.address())?;
    flow.wait_until_fast(node)?;
    sh(
        node.space(),
        "ip link add copies up type veth peer name sink; ip link set sink up\n\
         tc qdisc replace dev vxlan.heddle clsact\n\
         tc filter add dev vxlan.heddle ingress pref 1 u32 match u32 0 0 action mirred egress mirror dev copies continue",
    )?;
    let copies = || {
        Ok::<_, anyhow::Error>(
            ip_one(node.space(), "-s link show dev copies")?["stats64"]["tx"]["packets"].as_u64(),
        )
    };
    wait::until(TIMEOUT, "copies of packets on the fast path", || {
        let before = copies()?;
        let bridged = flow.bridged_frames(node)?;
        let is_complete = copies()? >= before.map(|before| before + ROUND_TRIPS);
        ensure!(
            is_complete && bridged < ROUND_TRIPS / 4,
            "{bridged} frames were bridged"
        );
        Ok(())
    })
}

pub fn filters_of_others_see_each_packet() -> Result {
    let (cluster, pods) = start_cluster()?;
    let node = &cluster.members[0].node;
    let place = format!("dev {} ingress pref 1", first_port(node)?);
    sh(
        node.space(),
        &format!("tc filter add {place} matchall action continue"),
    )?;
    let echo = UdpEcho::start(pods[2].pod.space(), (pods[2].addresses[0], 0).into())?;
    Flow::new(&pods[0].pod, echo.address())?.wait_until_fast(node)?;
    let filters = tool(node.space(), "tc", &format!("-j -s filter show {place}"))?;
    let counts = filters
        .iter()
        .filter_map(|filter| filter["options"]["actions"][0]["stats"]["packets"].as_u64());
    ensure!(counts.sum::<u64>() >= ROUND_TRIPS, "{filters:#?}");
    Ok(())
}
