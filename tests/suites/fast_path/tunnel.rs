//! Packets that bypass the VXLAN device.
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::has_tcx;
use lab::inspect::{sh, tool};
use lab::overlay::{Cluster, NODES, Placed};
use lab::probe::{Capture, UdpEcho};
use lab::{Result, Space, wait};
use nix::sys::socket::{setsockopt, sockopt};

use crate::fast_path::traffic::{
    DEVICE, Flow, ROUND_TRIPS, RoundTrips, Streams, TIMEOUT, first_port, start_cluster, with_pods,
};

const PORT: u16 = 7000;
/// DSCP 10 with each code point of ECN, of which the last one is CE.
const CLASSES: [i32; 4] = [40, 41, 42, 43];
/// The fields of `tshark` that identify a flow, and those that are the same for all of its packets.
/// Each lists the outer and the inner value.
const FLOW_FIELDS: [&str; 3] = ["tcp.port", "ip.addr", "ipv6.addr"];
const CONSTANT_FIELDS: [&str; 7] = [
    "eth.src",
    "eth.dst",
    "ip.ttl",
    "ipv6.hlim",
    "ip.flags",
    "vxlan.flags",
    "vxlan.vni",
];
const CLASS_FIELDS: [&str; 2] = ["ip.dsfield", "ipv6.tclass"];
/// All of these are `1` for a right checksum.
const CHECKSUM_FIELDS: [&str; 3] = [
    "ip.checksum.status",
    "udp.checksum.status",
    "tcp.checksum.status",
];

type Fields = BTreeMap<&'static str, String>;

pub fn packets_over_ipv4_match_the_vxlan_device() -> Result {
    compare_with_the_device(start_cluster()?)
}

pub fn packets_over_ipv6_match_the_vxlan_device() -> Result {
    compare_with_the_device(with_pods(Cluster::on_ipv6()?)?)
}

/// The router's links compute all checksums that are still open, so the capture behind them has the
/// packets of a wire.
fn compare_with_the_device((mut cluster, pods): (Cluster, Vec<Placed>)) -> Result {
    let router = cluster.fabric.space().clone();
    sh(&router, "ethtool -K sw1 tx off; ethtool -K sw2 tx off")?;
    let captures =
        [0, 2].map(|number| Capture::start(&router, Some(cluster.members[number].node.name())));
    let mut flows = Vec::new();
    for address in &pods[2].addresses {
        let echo = UdpEcho::start(pods[2].pod.space(), (*address, PORT).into())?;
        let streams = Streams::open(&pods[0].pod, echo.address(), &pods[2].pod, echo.address())?;
        flows.push((Flow::new(&pods[0].pod, echo.address())?, streams, echo));
    }
    let send = |cluster: &Cluster, nodes: &[usize]| -> Result {
        for (flow, streams, _) in &flows {
            for node in nodes.iter().map(|number| &cluster.members[*number].node) {
                flow.wait_for_shortcut(node)?;
                streams.wait_for_shortcut(node)?;
            }
            for length in [1, 2, 77, 600, 1300].repeat(8) {
                flow.round_trip(&vec![length as u8; length])?;
                streams.round_trip(&vec![length as u8; length])?;
            }
            streams.round_trip(&[9; 100_000])?;
        }
        Ok(())
    };
    send(&cluster, &[0, 2]).context("with offloading")?;
    for (flow, _, echo) in &flows {
        for class in CLASSES {
            match echo.address().ip() {
                IpAddr::V4(_) => setsockopt(&flow.0, sockopt::Ipv4Tos, &class)?,
                IpAddr::V6(_) => setsockopt(&flow.0, sockopt::Ipv6TClass, &class)?,
            }
            (0..20).try_for_each(|_| flow.round_trip(&[7; 64]))?;
        }
    }
    for number in [0, 2] {
        sh(pods[number].pod.space(), "ethtool -K eth0 tx off rx off")?;
        sh(
            cluster.members[number].node.space(),
            "ethtool -K eth0 tx off rx off gro on",
        )?;
    }
    send(&cluster, &[0, 2]).context("without offloading")?;
    cluster.members[2].stop(false)?;
    send(&cluster, &[0]).context("with a peer on the slow path")?;
    // The usual remedy for network cards that corrupt the checksums in VXLAN packets.
    let node = &cluster.members[0].node;
    sh(
        node.space(),
        &format!("ethtool -K {DEVICE} tx-checksum-ip-generic off"),
    )?;
    flows[0].0.wait_until_seen(node, DEVICE, [true; 2])?;

    for (capture, (_, addresses, _)) in captures.into_iter().zip([NODES[0], NODES[2]]) {
        let to_node = format!("ip.dst == {} or ipv6.dst == {}", addresses[0], addresses[1]);
        check_packets(&decode(&router, capture?.into_pcap()?, &to_node)?)?;
    }
    Ok(())
}

/// The values of the fields in each VXLAN packet of the connections that passes `filter`.
fn decode(space: &Space, pcap: Vec<u8>, filter: &str) -> Result<Vec<Fields>> {
    let names = [
        &FLOW_FIELDS[..],
        &CONSTANT_FIELDS,
        &CLASS_FIELDS,
        &CHECKSUM_FIELDS,
        &["udp.port", "tcp.checksum", "_ws.malformed"],
    ]
    .concat();
    let mut tshark = space.command("tshark");
    tshark.args(format!("-n -r - -T fields -d udp.port==8472,vxlan -d udp.port=={PORT},data -d tcp.port=={PORT},data").split(' '));
    tshark.args(["ip", "udp", "tcp"].map(|protocol| format!("-o{protocol}.check_checksum:TRUE")));
    tshark.arg(format!("-Y({filter}) and vxlan and (udp.dstport#2 == {PORT} or udp.srcport#2 == {PORT} or tcp.port == {PORT})"));
    tshark.args(names.iter().map(|name| format!("-e{name}")));
    let output = tshark.stdin(pcap).deadline(10 * TIMEOUT).ok()?;
    let fields = |line: &str| {
        names
            .iter()
            .copied()
            .zip(line.split('\t').map(str::to_owned))
            .collect()
    };
    Ok(output.lines().map(fields).collect())
}

/// The first packets of each flow are those of the device.
fn check_packets(packets: &[Fields]) -> Result {
    let mut first_packets = BTreeMap::new();
    for packet in packets {
        let values = |names: &[&str]| -> Vec<&str> {
            let values = names.iter().flat_map(|name| packet[*name].split(','));
            values.filter(|value| !value.is_empty()).collect()
        };
        let first = *first_packets.entry(values(&FLOW_FIELDS)).or_insert(packet);
        // TCP changes the hash that selects the outer source port after a timeout.
        let ports = packet["tcp.port"].is_empty().then_some("udp.port");
        let is_equal = CONSTANT_FIELDS
            .into_iter()
            .chain(ports)
            .all(|name| packet[name] == first[name]);
        ensure!(is_equal, "{packet:#?} differs from {first:#?}");
        // The kernel writes the TCP checksum zero as 0xffff, which tshark rejects.
        let checked = if packet["tcp.checksum"] == "0xffff" {
            &CHECKSUM_FIELDS[..2]
        } else {
            &CHECKSUM_FIELDS
        };
        let has_checksums = values(checked).iter().all(|status| *status == "1");
        ensure!(
            has_checksums && packet["_ws.malformed"].is_empty(),
            "{packet:#?}"
        );
        // The outer header has no DSCP, and the inner ECN except for CE. In mixed packets, IPv4 is
        // listed first.
        let classes = values(&CLASS_FIELDS)
            .into_iter()
            .map(|class| i32::from_str_radix(&class[2..], 16));
        let classes: Vec<i32> = classes.collect::<std::result::Result<_, _>>()?;
        let (outer, inner) = (classes[0].min(classes[1]), classes[0].max(classes[1]));
        ensure!(outer == (inner & 3).min(2), "{packet:#?}");
    }
    ensure!(
        first_packets.len() == 4 && packets.len() as u64 > 4 * ROUND_TRIPS,
        "{first_packets:#?}"
    );
    Ok(())
}

/// Each of these must see all packets, so the connection returns to the device until it is removed.
pub fn rules_for_outer_packets_keep_their_effect() -> Result {
    let (cluster, pods) = start_cluster()?;
    let node = &cluster.members[0].node;
    let echo = UdpEcho::start(pods[2].pod.space(), (pods[2].addresses[0], PORT).into())?;
    let flow = Flow::new(&pods[0].pod, echo.address())?;
    let table = |hook: &str, rules: &str| {
        format!(
            "nft 'table inet t {{ chain c {{ type filter hook {hook} priority 0; {rules}; }}; }}'"
        )
    };
    let is_slow = !has_tcx()?;
    for (script, is_seen) in [
        (table("input", "ct state established accept; udp dport 8472 counter"), true),
        ("nft 'table netdev t { chain c { type filter hook egress device eth0 priority 0; udp dport 8472 counter; }; }'".into(), true),
        (table("output", "udp dport 53 counter"), is_slow),
        (table("input", "udp dport 8472 udp sport 2000-3000 drop"), true),
        (table("postrouting", "oifname eth0 limit rate over 100000/second drop"), true),
    ] {
        sh(node.space(), &script)?;
        flow.wait_until_seen(node, DEVICE, [is_seen; 2]).context(script)?;
        flow.wait_until_fast(node)?;
        sh(node.space(), "nft 'table inet t; delete table inet t; table netdev t; delete table netdev t'")?;
    }
    // The priority selects the class of a shaper on the uplink.
    sh(
        node.space(),
        &table("output", "udp dport 8472 meta priority set \"1:2\""),
    )?;
    sh(
        node.space(),
        "tc qdisc add dev eth0 root handle 1: htb; tc class add dev eth0 parent 1: classid 1:2 htb rate 1gbit",
    )?;
    let shaped = || -> Result<u64> {
        let class = sh(node.space(), "tc -s class show dev eth0")?;
        let packets = class
            .split_whitespace()
            .skip_while(|word| *word != "bytes")
            .nth(1);
        Ok(packets.context("no counter")?.parse()?)
    };
    wait::until(TIMEOUT, "shaped packets", || {
        let before = shaped()?;
        let [_, sent] = flow.counted_frames(node, DEVICE)?;
        ensure!(
            shaped()? >= before + ROUND_TRIPS && (is_slow || sent < ROUND_TRIPS / 4),
            "the device has sent {sent}"
        );
        Ok(())
    })?;
    sh(node.space(), "nft delete table inet t")?;
    sh(node.space(), &table("input", "udp dport 8472 drop"))?;
    flow.0.set_read_timeout(Some(Duration::from_millis(300)))?;
    wait::until(TIMEOUT, "effect of the rule", || {
        ensure_fails(flow.round_trip(&[7; 64]), Failure::TimedOut)
            .context("packets are not dropped")?;
        Ok(())
    })
}

/// Limits, filters and captures on the host end of a pod's link rely on this.
pub fn bridge_ports_see_each_packet() -> Result {
    let (cluster, pods) = start_cluster()?;
    let node = &cluster.members[0].node;
    let echo = UdpEcho::start(pods[2].pod.space(), (pods[2].addresses[0], PORT).into())?;
    let flow = Flow::new(&pods[0].pod, echo.address())?;
    flow.wait_until_fast(node)?;
    flow.wait_for_shortcut(node)?;
    let frames = flow.counted_frames(node, &first_port(node)?)?;
    ensure!(
        frames.iter().all(|count| *count >= ROUND_TRIPS),
        "{frames:?} of {ROUND_TRIPS} frames"
    );
    Ok(())
}

/// As in the pod of a virtual machine, the interface is a port of a bridge. Its rules drop packets
/// with the mark that the node sets.
pub fn pods_receive_packets_as_through_their_link() -> Result {
    let (cluster, pods) = start_cluster()?;
    let (node, pod) = (&cluster.members[0].node, pods[0].pod.space());
    let own = pods[0].addresses[0];
    sh(
        node.space(),
        "nft 'table inet t { chain c { type filter hook forward priority 0; meta mark set 0x10; }; }'",
    )?;
    sh(pod, &format!(
        "nft 'table inet t {{ chain c {{ type filter hook input priority 0; meta mark 0x10 drop; }}; }}'
        ip link add inner up type bridge
        ip address flush dev eth0
        ip link set eth0 master inner
        ip address add {own}/24 dev inner
        ip route add default via 10.32.1.1"))?;
    for server in &pods[1..] {
        let echo = UdpEcho::start(server.pod.space(), (server.addresses[0], PORT).into())?;
        let flow = Flow::new(&pods[0].pod, echo.address())?;
        if has_tcx()? {
            flow.wait_until_fast(node)?;
        }
        flow.bridged_frames(node)?;
    }
    Ok(())
}

/// A host that is no peer sends VXLAN packets with the inner addresses and ports of a connection.
pub fn packets_of_strangers_are_not_decapsulated() -> Result {
    let (cluster, pods) = start_cluster()?;
    let (node, router) = (&cluster.members[0].node, cluster.fabric.space());
    let server = SocketAddr::new(pods[2].addresses[0], PORT);
    let _echo = UdpEcho::start(pods[2].pod.space(), server)?;
    let flow = Flow::new(&pods[0].pod, server)?;
    let mac = |number: usize| -> Result<String> {
        let link = tool(
            cluster.members[number].node.space(),
            "ip",
            &format!("-j link show dev {DEVICE}"),
        )?;
        Ok(link[0]["address"]
            .as_str()
            .context("no address")?
            .to_owned())
    };
    let (client, source) = (flow.0.local_addr()?, server.ip());
    sh(
        router,
        &format!(
            "ip link add stranger up address {} type vxlan id 1 remote 192.0.1.11 dstport 8472
        ip address add {source} dev stranger
        ip route add {} dev stranger
        ip neighbour add {1} lladdr {} dev stranger",
            mac(2)?,
            client.ip(),
            mac(0)?
        ),
    )?;
    let forged = router.run(|| std::net::UdpSocket::bind(server))?;
    // That of the genuine packets after the routing on their node.
    forged.set_ttl(63)?;
    for _ in 0..5 {
        flow.wait_for_shortcut(node)?;
        forged.send_to(&[8; 64], client)?;
        flow.round_trip(&[7; 64])
            .context("a forged datagram has arrived")?;
    }
    Ok(())
}
