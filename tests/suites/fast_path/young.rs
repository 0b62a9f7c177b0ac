//! Tests when *young* connections (TCP connections in their first quarter of a second) bypass the
//! slow path, and what conntrack learns about them. `short_connections` checks that they behave the
//! same as on the slow path.
//!
//! A *notice* is a TCP segment that the fast path crafts to tell conntrack about packets that it
//! missed. A *stub* is the small eBPF program on a link that stays attached if the daemon is
//! killed.

use std::ffi::CString;
use std::io::Read;
use std::net::{Shutdown, SocketAddr};

use anyhow::{Context, ensure};
use aya::programs::{SchedClassifier, TcAttachType};
use lab::inspect::{conntrack, has_tcx, sh};
use lab::overlay::{Cluster, Member};
use lab::probe::Tap;
use lab::{Daemon, Node, Result, wait};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{setsockopt, sockopt};

use crate::fast_path::entries::{name_timeouts, wait_for_entry};
use crate::fast_path::new_streams::NewStreams;
use crate::fast_path::traffic::{
    DEVICE, ROUND_TRIPS, RoundTrips, Streams, TIMEOUT, first_port, start_cluster, wait_for_links,
    with_pods,
};

const SERVER: usize = 1;

fn entry_of(node: &Node, streams: &Streams) -> Result<String> {
    let [source, destination] = [streams.0[0].local_addr()?, streams.0[0].peer_addr()?];
    let ports = format!("sport={} dport={} ", source.port(), destination.port());
    let table = conntrack(node.space())?;
    let line = table.lines().find(|line| line.contains(&ports));
    Ok(line.context("no conntrack entry")?.to_owned())
}

fn wait_for_state(node: &Node, streams: &Streams, state: &str) -> Result {
    wait::until(TIMEOUT, state, || {
        let entry = entry_of(node, streams)?;
        ensure!(
            entry.contains(state) && entry.contains("ASSURED"),
            "{entry}"
        );
        Ok(())
    })
}

/// Also tests 1200-byte messages. They are longer than any handshake packet, so the handshake has
/// not proved that they fit the path's MTU.
pub fn only_the_syn_takes_the_slow_path() -> Result {
    let (cluster, pods) = start_cluster()?;
    // The second node is reached by a direct route, where the fast path needs tcx on the uplink.
    let servers: &[usize] = if has_tcx()? { &[1, 2] } else { &[2] };
    for &server in servers {
        for family in 0..2 {
            let client = NewStreams::new(&pods[0], &pods[server], family)?;
            for node in [0, server] {
                client.wait_until_young(&cluster.members[node], 2, &[7])?;
            }
            client.wait_until_young(&cluster.members[0], 2, &[7; 1200])?;
        }
    }
    Ok(())
}

pub fn entries_follow_idle_and_closed_connections() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    name_timeouts(&member.node)?;
    let client = NewStreams::new(&pods[0], &pods[2], 0)?.through_service(&member.node)?;
    let idle = client.open_young(member)?;
    wait_for_state(&member.node, &idle, "ESTABLISHED")?;
    wait::until(TIMEOUT, "no entry that has seen only a SYN", || {
        let table = conntrack(member.node.space())?;
        ensure!(!table.contains("SYN_SENT"), "{table}");
        Ok(())
    })?;
    sh(member.node.space(), "conntrack -D -p tcp --state TIME_WAIT")?;
    wait_for_entry(&member.node, 80, "ESTABLISHED", "established")?;
    idle.transfer(SERVER, &[7; 4000], 100)
}

/// The connection goes through a Service, so it would lose its NAT without a conntrack entry.
pub fn young_connections_outlive_the_daemon() -> Result {
    let (mut cluster, pods) = start_cluster()?;
    let member = &mut cluster.members[0];
    let client = NewStreams::new(&pods[0], &pods[2], 0)?.through_service(&member.node)?;
    for kill in [true, false] {
        let streams = client.open_young(member)?;
        member.stop(kill)?;
        wait_for_state(&member.node, &streams, "ESTABLISHED")?;
        streams.transfer(SERVER, &[7; 4000], 100)?;
        streams.round_trip(&[7; 4000])?;
        member.start()?;
        wait_for_links(member, 1)?;
    }
    Ok(())
}

fn ensure_young(node: &Node, streams: &Streams) -> Result {
    let entry = entry_of(node, streams)?;
    ensure!(entry.contains("SYN_SENT"), "{entry}");
    Ok(())
}

fn managed_neighbours(node: &Node) -> Result<usize> {
    let entries = sh(node.space(), "ip neighbour show dev cbr0")?;
    Ok(entries.matches("managed").count())
}

fn wait_for_no_heartbeat(node: &Node) -> Result {
    wait::until(TIMEOUT, "end of the heartbeat", || {
        ensure!(managed_neighbours(node)? == 0, "a managed entry");
        Ok(())
    })
}

/// Nothing else may trigger the handover to conntrack, so the node's uplink is down, and its pods
/// have neither IPv6 nor a reason to send ARP requests. The connection carries no data before the
/// kill, so no delayed ACK follows.
pub fn young_connections_outlive_the_daemon_on_a_silent_node() -> Result {
    let (mut cluster, pods) = start_cluster()?;
    for peer in &mut cluster.members[1..] {
        peer.stop(false)?;
    }
    let member = &mut cluster.members[0];
    let near = member.add_pod("near")?;
    wait_for_links(member, 2)?;
    sh(
        member.node.space(),
        "ip link set eth0 down
         sysctl -qw net.bridge.bridge-nf-call-iptables=1 net.ipv4.neigh.cbr0.base_reachable_time_ms=1000",
    )?;
    let client = NewStreams::new(&pods[0], &near, 0)?.through_service(&member.node)?;
    for pod in [&pods[0], &near] {
        sh(
            pod.pod.space(),
            "sysctl -qw net.ipv6.conf.eth0.disable_ipv6=1 net.ipv4.neigh.eth0.delay_first_probe_time=3600",
        )?;
    }
    // Make the server's neighbour entry permanent. The node has just sent packets to the server,
    // and would otherwise probe it with ARP.
    client.burst(&[7])?;
    let server = near.addresses[0];
    sh(
        member.node.space(),
        &format!("ip neighbour change {server} dev cbr0 nud permanent"),
    )?;
    let streams = wait::until(wait::TIMEOUT, "young connection at the kill", || {
        let streams = wait::until(TIMEOUT, "young connection", || {
            client.burst(&[7])?;
            let streams = client.client.run(|| client.open())?;
            ensure_young(&member.node, &streams).map(|()| streams)
        })?;
        member.stop(true)?;
        if let Err(error) = ensure_young(&member.node, &streams) {
            member.start()?;
            wait_for_links(member, 2)?;
            return Err(error);
        }
        Ok(streams)
    })?;
    wait_for_state(&member.node, &streams, "ESTABLISHED")?;
    streams.round_trip(&[7; 4000])?;
    ensure!(managed_neighbours(&member.node)? == 1, "no heartbeat");
    member.start()?;
    wait_for_no_heartbeat(&member.node)
}

/// The daemon is suspended while the rule is added, so it cannot react to the rule.
pub fn young_connections_survive_a_new_reverse_path_rule() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let daemon = member.pid()?;
    let client = NewStreams::new(&pods[0], &pods[2], 0)?.through_service(&member.node)?;
    let streams = client.open_young(member)?;
    kill(daemon, Signal::SIGSTOP)?;
    add_raw_rule(&member.node, "fib saddr . iif oif missing drop")?;
    let outcome = streams.transfer(SERVER, &[7; 4000], 100);
    kill(daemon, Signal::SIGCONT)?;
    outcome?;
    streams.round_trip(&[7; 4000])
}

pub fn young_connections_survive_a_temporary_ban() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let client = NewStreams::new(&pods[0], &pods[2], 0)?.through_service(&member.node)?;
    let streams = client.open_young(member)?;
    let ban = format!("ip saddr {} drop", pods[0].addresses[0]);
    add_raw_rule(&member.node, &ban)?;
    wait_for_state(&member.node, &streams, "ESTABLISHED")?;
    sh(member.node.space(), "nft delete table inet t")?;
    streams.transfer(SERVER, &[7; 4000], 100)?;
    streams.round_trip(&[7; 4000])
}

/// Reading the `filter` table takes so long that the daemon does it only every few seconds.
pub fn young_connections_survive_a_ban_beside_large_legacy_tables() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let space = member.node.space();
    sh(
        space,
        "{ echo '*filter'; echo ':unused -'; seq -f '-A unused -p tcp --dport %g -j DROP' 30000; echo COMMIT; } |
         iptables-legacy-restore",
    )?;
    let client = NewStreams::new(&pods[0], &pods[2], 0)?.through_service(&member.node)?;
    let streams = client.open_young(member)?;
    let ban = format!("PREROUTING -t raw -s {} -j DROP", pods[0].addresses[0]);
    sh(space, &format!("iptables-legacy -A {ban}"))?;
    wait_for_state(&member.node, &streams, "ESTABLISHED")?;
    sh(space, &format!("iptables-legacy -D {ban}"))?;
    streams.round_trip(&[7; 4000])
}

/// When the server is on the same node, its last ACK takes the slow path. The conntrack entry still
/// has the sequence numbers of an earlier connection, which vanished without sending a packet. So
/// the ACK is only valid if it reaches conntrack after the notices.
pub fn last_acknowledgement_is_valid_after_a_vanished_connection() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let space = member.node.space();
    let near = member.add_pod("near")?;
    wait_for_links(member, 2)?;
    let chain = "type filter hook forward priority 0; ct state invalid counter drop;";
    sh(space, "sysctl -qw net.bridge.bridge-nf-call-iptables=1")?;
    sh(
        space,
        &format!("nft 'table inet t {{ chain c {{ {chain} }}; }}'"),
    )?;
    let client = NewStreams::new(&pods[0], &near, 0)?;
    let source = SocketAddr::new(pods[0].addresses[0], 20_000);
    let vanishing = client.client.run(|| client.open_from(source))?;
    vanishing.round_trip(&[7])?;
    for end in vanishing.0 {
        // In repair mode, closing a socket sends nothing.
        setsockopt(&end, sockopt::TcpRepair, &1)?;
    }
    wait::until(wait::TIMEOUT, "young connection", || {
        client.burst(&[7])?;
        ensure_young(&member.node, &client.client.run(|| client.open())?)
    })?;
    client.burst(&[7])?;
    let Streams([mut client_end, mut server_end]) =
        client.client.run(|| client.open_from(source))?;
    server_end.shutdown(Shutdown::Write)?;
    client_end.read_to_end(&mut Vec::new())?;
    client_end.shutdown(Shutdown::Write)?;
    server_end.read_to_end(&mut Vec::new())?;
    let counter = sh(space, "nft list chain inet t c")?;
    ensure!(counter.contains("packets 0 "), "{counter}");
    Ok(())
}

fn add_raw_rule(node: &Node, rule: &str) -> Result {
    let chain = format!("type filter hook prerouting priority raw; {rule};");
    let command = format!("nft 'table inet t {{ chain c {{ {chain} }}; }}'");
    sh(node.space(), &command).map(drop)
}

pub fn pods_without_a_heartbeat_keep_new_connections_slow() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let space = member.node.space();
    let client = NewStreams::new(&pods[0], &pods[2], 0)?;
    client.wait_until_young(member, 2, &[7])?;
    let timeout = "net.netfilter.nf_conntrack_tcp_timeout_syn_sent";
    sh(space, &format!("sysctl -qw {timeout}=30"))?;
    client.wait_until_slow(member, "less than 60 seconds")?;
    wait_for_no_heartbeat(&member.node)?;
    let pod = pods[0].addresses[0];
    let released = sh(space, &format!("ip neighbour show {pod} dev cbr0"))?;
    ensure!(released.contains("lladdr"), "the pod's entry: {released:?}");

    let mac = sh(
        client.client,
        "ip -brief link show eth0 | awk '{ print $3 }'",
    )?;
    let entry = format!("{pod} dev cbr0 lladdr {} nud permanent", mac.trim());
    sh(
        space,
        &format!("sysctl -qw {timeout}=120; ip neighbour replace {entry}"),
    )?;
    client.wait_until_slow(member, "static neighbour entry")
}

pub fn stubs_remain_only_after_a_kill() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let member = &mut cluster.members[0];
    let wait_for_stubs = |member: &Member, expected: usize| {
        wait::until(TIMEOUT, &format!("{expected} programs"), || {
            for link in ["eth0", DEVICE] {
                let name = CString::new(link)?;
                let query = || SchedClassifier::query_tcx(&name, TcAttachType::Ingress);
                let (_, programs) = member.node.run(query)?;
                ensure!(programs.len() == expected, "{} on {link}", programs.len());
            }
            Ok(())
        })
    };
    for (kill, remaining) in [(true, 1), (false, 0)] {
        wait_for_stubs(member, 1)?;
        member.stop(kill)?;
        wait_for_stubs(member, remaining)?;
        member.start()?;
        // Wait for the number of links in the status, because the daemon reports it only after it
        // has replaced the stubs.
        wait_for_links(member, 0)?;
    }
    wait_for_stubs(member, 1)?;
    member.stop(true)?;
    member.heddle("cleanup").ok()?;
    let query = || SchedClassifier::query_tcx(c"eth0", TcAttachType::Ingress);
    ensure!(member.node.run(query)?.1.is_empty(), "a program remains");
    Ok(())
}

pub fn rules_that_need_the_later_packets_get_them() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let space = member.node.space();
    let client = NewStreams::new(&pods[0], &pods[2], 0)?;
    for (hook, rule, reason) in [
        (
            "forward priority 0",
            "tcp flags syn tcp option maxseg size set 1200",
            "each packet",
        ),
        (
            "forward priority 0",
            "tcp flags fin counter",
            "counts packets",
        ),
        (
            "forward priority 0",
            "tcp sport 1-99 drop",
            "distinguishes the packets",
        ),
        (
            "prerouting priority raw",
            "iifname cbr0 ip saddr != 10.32.1.0/24 drop",
            "may drop the packets that update conntrack",
        ),
        (
            "prerouting priority raw",
            "iifname lo ip saddr 10.32.1.0/24 log",
            "applies \"log\"",
        ),
    ] {
        client.wait_until_young(member, 2, &[7])?;
        let chain = format!("type filter hook {hook}; {rule};");
        sh(
            space,
            &format!("nft 'table inet t {{ chain c {{ {chain} }}; }}'"),
        )?;
        client.wait_until_slow(member, reason)?;
        sh(space, "nft delete table inet t")?;
    }
    Ok(())
}

pub fn a_rule_for_new_connections_sees_each_one() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let space = member.node.space();
    let client = NewStreams::new(&pods[0], &pods[2], 0)?;
    let chain =
        "type filter hook forward priority 0; ct state new tcp dport 7000 counter name new;";
    sh(
        space,
        &format!("nft 'table inet t {{ counter new {{}}; chain c {{ {chain} }}; }}'"),
    )?;
    client.wait_until_young(member, 2, &[7])?;
    sh(space, "nft reset counter inet t new")?;
    client.burst(&[7])?;
    let counter = sh(space, "nft list counter inet t new")?;
    let expected = format!("packets {ROUND_TRIPS} ");
    ensure!(counter.contains(&expected), "{counter}");
    Ok(())
}

pub fn observers_of_connections_keep_them_slow() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let space = member.node.space();
    let client = NewStreams::new(&pods[0], &pods[2], 0)?;
    client.wait_until_young(member, 2, &[7])?;
    let events = Daemon::start(space, &["conntrack", "-E", "-p", "icmp"])?;
    client.wait_until_slow(member, "collects the events")?;
    drop(events);

    client.wait_until_young(member, 2, &[7])?;
    sh(space, "sysctl -qw net.netfilter.nf_conntrack_log_invalid=6")?;
    client.wait_until_slow(member, "nf_conntrack_log_invalid")?;
    sh(space, "sysctl -qw net.netfilter.nf_conntrack_log_invalid=0")?;

    client.wait_until_young(member, 2, &[7])?;
    let port = first_port(&member.node)?;
    sh(
        space,
        &format!("tc filter add dev {port} ingress pref 1 protocol arp u32 match u32 0 0"),
    )?;
    client.wait_until_slow(member, "ingress filters")
}

pub fn flow_history_keeps_new_connections_slow() -> Result {
    let (cluster, pods) = with_pods(Cluster::fixed("flow_history = true")?)?;
    NewStreams::new(&pods[0], &pods[2], 0)?.wait_until_slow(&cluster.members[0], "flow_history")
}

/// The bridge's own counters miss frames between its ports, so an nftables rule counts them.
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
    for family in 0..2 {
        let short = NewStreams::new(&pods[0], &near, family)?;
        let busy = short.client.run(|| short.open())?;
        let use_busy = || (0..ROUND_TRIPS).try_for_each(|_| busy.round_trip(&[7]));
        for traffic in [&use_busy as &dyn Fn() -> Result, &|| short.burst(&[7])] {
            wait::until(TIMEOUT, "few bridged frames", || {
                let before = bridged()?;
                traffic()?;
                let frames = bridged()? - before;
                ensure!(frames < ROUND_TRIPS / 2, "{frames} frames");
                Ok(())
            })?;
        }
    }
    let table = conntrack(space)?;
    ensure!(!table.contains("dport=7000"), "{table}");
    Ok(())
}

pub fn half_closed_connections_reach_close_wait() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let client = NewStreams::new(&pods[0], &pods[2], 0)?;
    for side in 0..2 {
        let streams = client.open_young(member)?;
        streams.0[side].shutdown(Shutdown::Write)?;
        wait_for_state(&member.node, &streams, "CLOSE_WAIT")?;
    }
    Ok(())
}

/// After the daemon is killed, the first frame that the stubs see starts the handover to conntrack.
/// The handover builds its notices by overwriting clones of a frame. This test tries two awkward
/// frames: a VLAN-tagged frame, which cannot be turned into a notice, and an IPv6 segment, whose
/// checksum is at a higher offset. Another frame may happen to arrive first.
pub fn any_frame_can_start_the_last_sweep() -> Result {
    let (mut cluster, pods) = start_cluster()?;
    let member = &mut cluster.members[0];
    let client = NewStreams::new(&pods[0], &pods[2], 0)?;
    let other_family = NewStreams::new(&pods[0], &pods[2], 1)?;
    let other = other_family.client.run(|| other_family.open())?;
    let tap = Tap::open_for_sending(client.client, "eth0")?;
    let mut tagged = [2; 64];
    tagged[12..18].copy_from_slice(&[0x81, 0, 0, 7, 0x88, 0xb5]);
    let send_tagged = || tap.send(&tagged);
    for send in [&send_tagged as &dyn Fn() -> Result, &|| {
        other.round_trip(&[7])
    }] {
        let streams = client.open_young(member)?;
        member.stop(true)?;
        send()?;
        streams.round_trip(&[7; 4000])?;
        member.start()?;
        wait_for_links(member, 1)?;
    }
    Ok(())
}

/// The eBPF programs mark their internal packets (*commands*) with bits in `tc_index`. A pod's tc
/// filter can set the same bits with `flowid`, but its packets must not be mistaken for commands.
pub fn classes_of_a_pods_filters_are_not_commands() -> Result {
    let (_cluster, pods) = start_cluster()?;
    let client = NewStreams::new(&pods[0], &pods[2], 0)?;
    sh(
        client.client,
        "tc qdisc add dev eth0 clsact
         tc filter add dev eth0 egress protocol ip u32 match u32 0 0 flowid 1:30",
    )?;
    client.burst(&[7])
}

/// The uplink is a bridge here. With br_netfilter, conntrack sees a packet on that bridge's port
/// before the eBPF programs do, so new connections must stay on the slow path.
pub fn bridged_uplink_keeps_new_connections_slow() -> Result {
    let (mut cluster, pods) = start_cluster()?;
    let member = &mut cluster.members[0];
    member.stop(false)?;
    sh(
        member.node.space(),
        "sysctl -qw net.bridge.bridge-nf-call-iptables=1
         ip link set eth0 down; ip address flush dev eth0; ip link set eth0 name cable
         ip link add eth0 type bridge; ip link set cable master eth0 up",
    )?;
    cluster.fabric.address(&member.node, 1, 11)?;
    member.start()?;
    member.wait_for("the direct path", |status| {
        status["peers"]["n2"]["path"] == "direct"
    })?;
    wait_for_links(member, 1)?;
    NewStreams::new(&pods[0], &pods[1], 0)?.wait_until_slow(member, "packets on eth0")
}
