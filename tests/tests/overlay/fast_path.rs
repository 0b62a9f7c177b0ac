//! The eBPF fast path: which packets use it, and how soon a change of the rules applies to them.
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::inspect::{conntrack, ip, ip_one, sh, tool};
use lab::overlay::{Cluster, Member, Placed};
use lab::probe::{LossMeter, TcpEcho, UdpEcho, exchange, ping};
use lab::{Daemon, Node, Pod, Result, wait};
use nix::sys::signal::Signal;

const CONFIG: &str = "fast_path = true";
const ROUND_TRIPS: u64 = 3000;
/// The upper bound of bridged frames for a flow that uses the fast path. One packet per second and direction is still
/// bridged, and the bridge forwards a few frames of its own.
const MAX_BRIDGED: u64 = 100;
/// A new rule applies when the next packet of a connection is bridged.
const RULE_CHANGE_LIMIT: Duration = Duration::from_millis(2500);

pub fn connections_use_the_fast_path() -> Result {
    let (mut cluster, pods) = start_cluster()?;
    let (from, to) = (&pods[0], &pods[2]);
    for member in &cluster.members {
        // kube-proxy and many hosts drop packets that connection tracking considers invalid.
        let rules = "table inet strict { chain c { type filter hook forward priority 0; ct state invalid drop; }; }";
        member.node.command("nft").arg(rules).ok()?;
    }
    let nodes = [&cluster.members[0].node, &cluster.members[2].node];
    for address in &to.addresses {
        let echo = UdpEcho::start(to.pod.space(), (*address, 0).into())?;
        let flow = Flow::new(&from.pod, echo.address())?;
        for node in nodes {
            let bridged = flow.bridged_frames(node)?;
            ensure!(
                bridged < MAX_BRIDGED,
                "UDP to {address}: {} bridged {bridged} of {ROUND_TRIPS} frames",
                node.name()
            );
        }
        // The kernel verifies checksums of short packets at once, and of longer ones by a sum that it updates.
        for length in [1, 76, 100, 1200].repeat(10) {
            flow.round_trip(&vec![length as u8; length])
                .with_context(|| format!("{length} bytes to {address}"))?;
        }
        // A packet above the MTU is fragmented, which only the slow path can do.
        flow.round_trip(&[9; 4000])?;
        let echo = TcpEcho::start(to.pod.space(), (*address, 0).into())?;
        let before = bridge_rx_packets(nodes[0])?;
        let bytes: Vec<u8> = (0..64 << 20)
            .map(|number: u32| (number >> 8) as u8)
            .collect();
        exchange(from.pod.space(), echo.address(), &bytes)?;
        let bridged = bridge_rx_packets(nodes[0])? - before;
        ensure!(
            bridged < MAX_BRIDGED * 3,
            "TCP to {address}: {bridged} frames were bridged"
        );
    }

    // Without the daemon all packets are bridged, and none is lost.
    let echo = UdpEcho::start(to.pod.space(), (to.addresses[0], 0).into())?;
    let flow = Flow::new(&from.pod, echo.address())?;
    let meter = LossMeter::start(from.pod.space(), echo.address())?;
    cluster.members[0].stop(true)?;
    let bridged = flow.bridged_frames(&cluster.members[0].node)?;
    ensure!(
        bridged >= ROUND_TRIPS,
        "only {bridged} frames were bridged without a daemon"
    );
    cluster.members[0].start()?;
    wait_for_links(&cluster.members[0], 1)?;
    let bridged = flow.bridged_frames(&cluster.members[0].node)?;
    let loss = meter.stop()?;
    ensure!(loss.lost.is_empty(), "{loss:?}");
    ensure!(
        bridged < MAX_BRIDGED,
        "{bridged} frames were bridged after the restart"
    );
    Ok(())
}

/// Translated connections, and connections that a rule drops. Bandwidth limits apply to the fast path.
pub fn other_traffic_uses_the_slow_path() -> Result {
    let (cluster, pods) = start_cluster()?;
    let (from, to) = (&pods[0], &pods[2]);
    let node = &cluster.members[0].node;
    let IpAddr::V4(target) = to.addresses[0] else {
        anyhow::bail!("the first address of a pod is IPv4");
    };
    let echo = UdpEcho::start(to.pod.space(), (target, 7000).into())?;
    let rules = format!(
        "table ip services {{ chain c {{ type nat hook prerouting priority dstnat; ip daddr 10.96.0.1 udp dport 80 dnat to {target}:7000; }}; }}"
    );
    node.command("nft").arg(rules).ok()?;
    let service = Flow::new(&from.pod, "10.96.0.1:80".parse()?)?;
    ensure!(
        service.bridged_frames(node)? >= ROUND_TRIPS,
        "a connection to a Service uses the fast path"
    );

    let flow = Flow::new(&from.pod, echo.address())?;
    ensure!(
        flow.bridged_frames(node)? < MAX_BRIDGED,
        "a plain connection uses the slow path"
    );
    let port = first_port(node)?;
    sh(
        node.space(),
        &format!("tc qdisc add dev {port} root handle 1: tbf rate 1gbit burst 1mb limit 10mb"),
    )?;
    ensure!(
        flow.bridged_frames(node)? < MAX_BRIDGED,
        "a pod with limited bandwidth uses the slow path"
    );
    let queue = tool(
        node.space(),
        "tc",
        &format!("-j -s qdisc show dev {port} root"),
    )?;
    ensure!(
        queue[0]["packets"].as_u64() >= Some(ROUND_TRIPS),
        "packets of the fast path bypass the limit: {queue:#?}"
    );

    let rules = format!(
        "table inet deny {{ chain c {{ type filter hook forward priority 0; ip daddr {target} udp dport 7000 drop; }}; }}"
    );
    node.command("nft").arg(rules).ok()?;
    let start = Instant::now();
    wait::until(Duration::from_secs(5), "effect of the new rule", || {
        ensure!(
            flow.round_trip(&[7; 64]).is_err(),
            "packets are not dropped"
        );
        Ok(())
    })?;
    let duration = start.elapsed();
    ensure!(
        duration < RULE_CHANGE_LIMIT,
        "the new rule applied after {duration:?}"
    );
    node.command("nft").arg("delete table inet deny").ok()?;
    flow.round_trip(&[7; 64])?;

    let outside = cluster.fabric.space();
    let echo = TcpEcho::start(outside, ("192.0.1.1".parse::<IpAddr>()?, 0).into())?;
    let seen = exchange(from.pod.space(), echo.address(), b"hello")?.seen;
    ensure!(
        seen.ip().to_string() == "192.0.1.11",
        "a server outside of the cluster sees {seen} instead of the node"
    );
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
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        Ok(socket)
    };
    for (own, target) in from.addresses.iter().zip(&to.addresses) {
        // The forger learns the MAC of its gateway now: its requests with a forged source are dropped.
        ping(forger.pod.space(), *target)?;
        sh(
            forger.pod.space(),
            &format!("ip address add {own} dev eth0 $(echo {own} | grep -q : && echo nodad)"),
        )?;
        let server = open(&to.pod, *target)?;
        let [genuine, forged] = [&from.pod, &forger.pod].map(|pod| open(pod, *own));
        let (genuine, forged) = (genuine?, forged?);
        let mut buffer = [0; 64];
        for number in 0..100 {
            genuine.send_to(b"genuine", (*target, 7000))?;
            let (length, client) = server.recv_from(&mut buffer)?;
            ensure!(
                buffer[..length] == *b"genuine",
                "{own}: forged datagram {number} arrived"
            );
            // Only connections with packets in both directions are established.
            server.send_to(b"response", client)?;
            genuine.recv(&mut buffer)?;
            forged.send_to(b"forged", (*target, 7000))?;
        }
    }
    Ok(())
}

/// Connections that seem open would count against `max_connections_per_pod`.
pub fn connection_tracking_sees_the_end_of_connections() -> Result {
    let (cluster, pods) = start_cluster()?;
    let echo = TcpEcho::start(pods[2].pod.space(), (pods[2].addresses[0], 0).into())?;
    for _ in 0..20 {
        exchange(pods[0].pod.space(), echo.address(), b"hello")?;
    }
    wait::until(Duration::from_secs(5), "closed connections", || {
        let table = conntrack(cluster.members[0].node.space())?;
        ensure!(
            table.contains("TIME_WAIT") && !table.contains("LAST_ACK"),
            "{table}"
        );
        Ok(())
    })
}

/// Before Linux 6.6, direct paths use the slow path.
pub fn direct_paths_use_it_unless_the_uplink_has_filters() -> Result {
    let (cluster, pods) = start_cluster()?;
    let node = &cluster.members[0].node;
    let has_tcx = std::fs::read_to_string("/proc/kallsyms")?.contains(" tcx_link_attach\n");
    for address in &pods[1].addresses {
        let echo = UdpEcho::start(pods[1].pod.space(), (*address, 0).into())?;
        let flow = Flow::new(&pods[0].pod, echo.address())?;
        for (command, is_fast) in [("add", false), ("delete", has_tcx)] {
            sh(
                node.space(),
                &format!("tc qdisc {command} dev eth0 ingress"),
            )?;
            wait::until(Duration::from_secs(20), "change of the path", || {
                let bridged = flow.bridged_frames(node)?;
                ensure!(
                    (bridged < MAX_BRIDGED) == is_fast,
                    "{command}: {bridged} bridged frames"
                );
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Bridged packets keep their hop limit.
pub fn pods_of_one_node_use_it() -> Result {
    let (cluster, pods) = start_cluster()?;
    let node = cluster.members[0].node.space();
    let near = cluster.members[0].add_pod("near")?;
    wait_for_links(&cluster.members[0], 2)?;
    sh(
        node,
        "sysctl -qw net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1\n\
         nft 'table inet t { chain c { type filter hook forward priority 0; udp dport 7000 counter; }; }'",
    )?;
    sh(
        near.pod.space(),
        "nft 'table inet t { chain c { type filter hook input priority 0; ip ttl 63 drop; ip6 hoplimit 63 drop; }; }'",
    )?;
    for address in &near.addresses {
        let echo = UdpEcho::start(near.pod.space(), (*address, 7000).into())?;
        let flow = Flow::new(&pods[0].pod, echo.address())?;
        (0..ROUND_TRIPS).try_for_each(|_| flow.round_trip(&[7; 64]))?;
    }
    let counted = sh(
        node,
        "nft list table inet t | sed -n 's/.*packets \\([0-9]*\\).*/\\1/p'",
    )?;
    ensure!(
        (2..MAX_BRIDGED).contains(&counted.trim().parse()?),
        "netfilter saw {counted}"
    );
    Ok(())
}

/// Without an FDB entry, as after five idle minutes, the bridge copies a frame to each port. The first port gets the last copy.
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
    (0..100).try_for_each(|_| flow.round_trip(&[7; 64]))
}

/// The kernel drops packets while it adds a queueing discipline, so ADD does this and not the daemon. The key is written as by containerd.
pub fn links_are_prepared_unless_egress_is_limited() -> Result {
    let mut cluster = Cluster::fixed(CONFIG)?;
    let member = &mut cluster.members[0];
    member.stop(true)?;
    for (key, expected) in [("IngressRate", "clsact"), ("EgressRate", "ingress")] {
        let pod = member.node.pod(key)?;
        member
            .node
            .command("/opt/cni/bin/heddle-cni")
            .env("CNI_PATH", "/opt/cni/bin")
            .env(
                "CAP_ARGS",
                format!(r#"{{"bandwidth": {{"{key}": 1000000}}}}"#),
            )
            .args(["cnitool", "add", "heddle", &pod.netns().to_string_lossy()])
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

pub fn filters_of_others_see_each_packet() -> Result {
    let (cluster, pods) = start_cluster()?;
    let node = &cluster.members[0].node;
    let place = format!("dev {} ingress pref 1", first_port(node)?);
    sh(
        node.space(),
        &format!("tc filter add {place} matchall action continue"),
    )?;
    let echo = UdpEcho::start(pods[2].pod.space(), (pods[2].addresses[0], 0).into())?;
    let bridged = Flow::new(&pods[0].pod, echo.address())?.bridged_frames(node)?;
    ensure!(bridged < MAX_BRIDGED, "{bridged} frames were bridged");
    let filters = tool(node.space(), "tc", &format!("-j -s filter show {place}"))?;
    let counts = filters
        .iter()
        .filter_map(|filter| filter["options"]["actions"][0]["stats"]["packets"].as_u64());
    ensure!(counts.sum::<u64>() >= ROUND_TRIPS, "{filters:#?}");
    Ok(())
}

/// Without CAP_BPF the daemon works without a fast path and reports why. It is a problem only if the configuration requires the fast path.
pub fn missing_capability_disables_the_fast_path() -> Result {
    for (config, is_problem) in [(CONFIG, true), ("", false)] {
        start_without_capability(config, is_problem).context(config)?;
    }
    Ok(())
}

fn start_without_capability(config: &'static str, is_problem: bool) -> Result {
    let mut cluster = Cluster::fixed(config)?;
    let member = &mut cluster.members[0];
    member.stop(false)?;
    let command = "setpriv --bounding-set -all,+net_admin,+dac_override --inh-caps -all /opt/cni/heddle daemon";
    let command: Vec<&str> = command.split(' ').collect();
    let mut daemon = Daemon::start(member.node.space(), &command)?;
    member.wait_ready(2)?;
    member.wait_for("the missing capability", |status| {
        let problem = status["fast_path"]["problem"].as_str().unwrap_or_default();
        problem.contains("Operation not permitted") && problem.contains("CAP_BPF")
    })?;
    let output = member.heddle("status").ok()?;
    ensure!(output.contains("fast path: not available"), "{output}");
    let output = member.heddle("doctor").output()?;
    ensure!(
        output.stdout.contains("fast path") == is_problem,
        "{output:?}"
    );
    daemon.signal(Signal::SIGTERM)?;
    daemon.wait();
    Ok(())
}

/// Three nodes with a pod each, whose links have the fast path.
fn start_cluster() -> Result<(Cluster, Vec<Placed>)> {
    let cluster = Cluster::fixed(CONFIG)?;
    let pods = cluster.pods()?;
    for member in &cluster.members {
        wait_for_links(member, 1)?;
    }
    Ok((cluster, pods))
}

/// Waits until the fast path is attached to `count` links of pods.
fn wait_for_links(member: &Member, count: u64) -> Result {
    let description = format!("the fast path on {count} links");
    member
        .wait_for(&description, |status| status["fast_path"]["links"] == count)
        .map(drop)
}

/// A UDP socket in a pod, connected to an echo server.
struct Flow(UdpSocket);

impl Flow {
    fn new(pod: &Pod, to: SocketAddr) -> Result<Flow> {
        let any: IpAddr = match to.is_ipv4() {
            true => [0; 4].into(),
            false => [0; 16].into(),
        };
        let socket = pod.space().run(|| -> Result<UdpSocket> {
            let socket = UdpSocket::bind((any, 0))?;
            socket.connect(to)?;
            Ok(socket)
        })?;
        socket.set_read_timeout(Some(Duration::from_millis(500)))?;
        Ok(Flow(socket))
    }

    /// Sends a datagram and receives its echo.
    fn round_trip(&self, bytes: &[u8]) -> Result {
        let mut echo = vec![0; bytes.len()];
        self.0.send(bytes)?;
        let length = self.0.recv(&mut echo).context("no echo")?;
        ensure!(echo[..length] == *bytes, "the echo differs");
        Ok(())
    }

    /// The number of frames that the bridge of `node` receives from pods during [`ROUND_TRIPS`] round trips.
    fn bridged_frames(&self, node: &Node) -> Result<u64> {
        let before = bridge_rx_packets(node)?;
        for _ in 0..ROUND_TRIPS {
            self.round_trip(&[7; 64])?;
        }
        Ok(bridge_rx_packets(node)? - before)
    }
}

fn bridge_rx_packets(node: &Node) -> Result<u64> {
    let link = ip_one(node.space(), "-s link show dev cbr0")?;
    link["stats64"]["rx"]["packets"]
        .as_u64()
        .with_context(|| format!("{link:#}"))
}

fn first_port(node: &Node) -> Result<String> {
    let ports = ip(node.space(), "link show master cbr0")?;
    Ok(ports[0]["ifname"]
        .as_str()
        .context("no port on cbr0")?
        .to_owned())
}
