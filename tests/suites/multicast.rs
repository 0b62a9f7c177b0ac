//! Multicast between the pods of different nodes.
pub mod groups;

use std::net::{IpAddr, TcpStream, UdpSocket};

use anyhow::{Context, ensure};
use etherparse::PacketBuilder;
use lab::inspect::{ip_one, ruleset, sh};
use lab::overlay::{Cluster, Member, NEEDS, NODES, Placed, gossip_config};
use lab::probe::{Capture, http_request, ping};
use lab::wait::{self, TIMEOUT};
use lab::{Case, Need, Node, Result, Space, cases};
use nix::sys::signal::Signal;

use self::groups::{
    Listener, PORT, VNI, encapsulated, has_mdb, send, wait_for_copies, wait_for_snooping,
};

const ON: &str = "multicast = true\nhttp = \"127.0.0.1:7948\"";
const DEVICE: &str = "vxlan.heddle-mc";
const N2: &str = "192.0.1.12";
const N3: &str = "192.0.2.13";

pub fn cases() -> Vec<Case> {
    let programs = ["ip", "bridge", "nft"].map(Need::Program);
    cases![
        NEEDS.into_iter().chain(programs);
        groups_reach_the_nodes_with_listeners: [Need::BridgeNetfilter],
        restart_and_drift_on_an_ipv6_underlay,
        setting_is_toggled_with_running_pods: [Need::BridgeNetfilter],
        peer_that_needs_encryption_is_left_out,
    ]
}

fn groups_reach_the_nodes_with_listeners() -> Result {
    let cluster = Cluster::fixed(ON)?;
    let [n1, n2, n3] = [0, 1, 2].map(|index| &cluster.members[index]);
    // As on a host with Docker.
    let docker = "sysctl -qw net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1
        nft 'add table ip filter; add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }'";
    sh(n1.node.space(), docker)?;
    sh(n2.node.space(), docker)?;
    let uplink = Capture::start(n1.node.space(), Some("eth0"))?;
    let (sender, second, third) = (n1.add_pod("pod")?, n2.add_pod("pod")?, n3.add_pod("pod")?);
    // The port exists, and the chain FORWARD accepts pods.
    Listener::join(&second, "224.0.0.252")?.wait_for(&sender)?;
    wait_for_snooping(&second)?;
    let has_mdb = has_mdb()?;
    let only = |nodes: &'static [&'static str]| if has_mdb { nodes } else { &[N2, N3][..] };

    for (group, copies) in [
        ("239.1.1.1", only(&[N2])),
        ("ff05::1:3", only(&[N2])),
        ("224.0.0.251", &[N2, N3]),
        ("ff02::fb", &[N2, N3]),
    ] {
        let listener = Listener::join(&second, group)?;
        listener.wait_for(&sender)?;
        listener.expect(&sender, &[7; 4000])?;
        wait_for_copies(n1, &sender, listener.group, copies)?;
    }
    // The listeners have left. One returns with IGMPv1, whose reports go to the group.
    for group in ["239.1.1.1", "ff05::1:3"] {
        wait_for_copies(n1, &sender, group.parse()?, only(&[]))?;
    }
    sh(
        second.pod.space(),
        "sysctl -qw net.ipv4.conf.eth0.force_igmp_version=1",
    )?;
    let listener = Listener::join(&second, "239.1.1.1")?;
    listener.wait_for(&sender)?;
    let notes = n1.status()?["notes"].to_string();
    ensure!(notes.contains("no MDB for VXLAN") != has_mdb, "{notes}");

    let join = |n: u16| Listener::join(&third, &format!("239.2.{}.{}", n / 256, n % 256));
    let many = (0..301).map(join).collect::<Result<Vec<_>>>()?;
    n3.wait_for("too many groups", |status| {
        status["notes"].to_string().contains("its 301 groups")
    })?;
    many[300].wait_for(&sender)?;
    wait_for_copies(n1, &sender, listener.group, &[N2, N3])?;

    send(&sender, [255; 4].into(), b"broadcast")?;
    for address in &second.addresses {
        ping(sender.pod.space(), *address)?;
    }
    let packets = uplink.stop()?;
    for (_, frame) in encapsulated(&packets) {
        let is_for_group = frame.ips.is_some_and(|(_, to)| to.is_multicast());
        // Fragments have no ports.
        let is_data = frame.protocol == "udp" || frame.length > 1000;
        ensure!(is_for_group && is_data, "{frame} has left its node");
    }
    only_groups_from_peers_enter(&cluster, &sender, &second)
}

fn only_groups_from_peers_enter(cluster: &Cluster, remote: &Placed, pod: &Placed) -> Result {
    let stranger = Node::new("stranger")?;
    cluster.fabric.join(&stranger, 1, 99)?;
    ping(stranger.space(), N2.parse()?)?;
    let listener = Listener::join(pod, "224.0.0.251")?;
    let inject = |space: &Space, mac: [u8; 6], payload: &str| -> Result {
        let mut datagram = [[8, 0, 0, 0], (VNI << 8).to_be_bytes()].concat();
        PacketBuilder::ethernet2([2, 0, 0, 0, 0, 9], mac)
            .ipv4([10, 32, 1, 9], [224, 0, 0, 251], 1)
            .udp(PORT, PORT)
            .write(&mut datagram, payload.as_bytes())?;
        space.run(|| UdpSocket::bind("0.0.0.0:0")?.send_to(&datagram, (N2, 8472)))?;
        Ok(())
    };
    let (peer, group) = (cluster.members[0].node.space(), [1, 0, 0x5e, 0, 0, 251]);
    inject(stranger.space(), group, "stranger")?;
    inject(remote.pod.space(), group, "pod")?;
    inject(peer, [0xff; 6], "broadcast")?;
    inject(peer, group, "peer")?;
    let (first, _) = wait::until(TIMEOUT, "datagram of the peer", || listener.receive())?;
    ensure!(first == b"peer", "{}", String::from_utf8_lossy(&first));
    Ok(())
}

/// n3 itself trusts all addresses, so it would accept the packets if n1 sent them.
fn peer_that_needs_encryption_is_left_out() -> Result {
    let mut cluster = Cluster::with(|_, switch| {
        let trust = if switch == 1 {
            "trusted_networks = ['192.0.1.0/24', 'fd00:1::/64']"
        } else {
            ""
        };
        format!("membership = \"static\"\n{ON}\n{trust}")
    })?;
    cluster.write_nodes(&NODES)?;
    cluster.start()?;
    let [n1, n2] = [0, 1].map(|index| &cluster.members[index]);
    for member in [n1, n2] {
        member.wait_for("the warning", |status| {
            status["ready"] == true
                && status
                    .to_string()
                    .contains("peers that need encryption: n3")
        })?;
    }
    let (sender, receiver) = (n1.add_pod("pod")?, n2.add_pod("pod")?);
    let listener = Listener::join(&receiver, "224.0.0.251")?;
    listener.wait_for(&sender)?;
    wait_for_copies(n1, &sender, listener.group, &[N2])
}

fn restart_and_drift_on_an_ipv6_underlay() -> Result {
    let mut cluster = Cluster::new(&format!("membership = \"static\"\n{ON}"))?;
    cluster.members.truncate(2);
    for member in &cluster.members {
        member.node.space().remove_ipv4_addresses("eth0")?;
    }
    let nodes = NODES.map(|(name, endpoints, cidr)| (name, &endpoints[1..], cidr));
    cluster.write_nodes(&nodes[..2])?;
    cluster.start()?;
    cluster.ready()?;
    let sender = cluster.members[0].add_pod("pod")?;
    let receiver = cluster.members[1].add_pod("pod")?;
    let listener = Listener::join(&receiver, "239.1.1.1")?;
    listener.wait_for(&sender)?;

    // The listener's daemon cannot tell its groups again.
    cluster.members[1].stop(true)?;
    cluster.members[0].stop(true)?;
    listener.expect(&sender, b"without daemons")?;
    cluster.members[0].start()?;
    wait_for_metric(&cluster.members[0], "heddle_multicast_peers 1")?;
    listener.expect(&sender, b"after the restart")?;
    cluster.members[1].start()?;
    wait_for_metric(&cluster.members[1], "heddle_multicast_groups 1")?;
    listener.expect(&sender, b"after both restarts")?;

    let n1 = &cluster.members[0];
    for (change, repaired) in [
        (
            "ip link delete $D",
            "bridge fdb show dev $D | grep 'dst fd00:1::12'",
        ),
        (
            "bridge fdb delete 00:00:00:00:00:00 dev $D",
            "bridge fdb show dev $D | grep dst",
        ),
        (
            "bridge link set dev $D flood on",
            "bridge -d link show dev $D | grep ' flood off'",
        ),
        (
            "ip link set cbr0 type bridge mcast_querier 0",
            "ip -d link show cbr0 | grep 'mcast_querier 1'",
        ),
        (
            "ip link set cbr0 type bridge mcast_router 1",
            "ip -d link show cbr0 | grep 'mcast_router 2'",
        ),
        (
            "nft delete table bridge heddle_multicast",
            "nft list table bridge heddle_multicast",
        ),
    ] {
        let run = |script| sh(n1.node.space(), &format!("D={DEVICE}; {script}"));
        run(change)?;
        wait::until(TIMEOUT, change, || run(repaired))?;
    }
    n1.delete_pod(&sender.pod)?;
    sh(n1.node.space(), "ip link delete cbr0")?;
    let sender = n1.add_pod("new")?;
    let listener = Listener::join(&receiver, "239.1.1.2")?;
    listener.wait_for(&sender)?;

    cluster.write_nodes(&nodes[..1])?;
    wait_for_copies(n1, &sender, listener.group, &[])?;
    cluster.write_nodes(&nodes[..2])?;
    wait_for_copies(n1, &sender, listener.group, &["fd00:1::12"])?;

    n1.delete_pod(&sender.pod)?;
    cluster.members[0].stop(false)?;
    cluster.members[0].heddle("cleanup").ok()?;
    expect_nothing_left(&cluster.members[0])
}

fn setting_is_toggled_with_running_pods() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], "multicast = false"))?;
    // The devices of n2 use another port.
    let _held = cluster.members[1]
        .node
        .run(|| UdpSocket::bind("0.0.0.0:8472"))?;
    cluster.start()?;
    cluster.ready()?;
    let [n1, n2] = [0, 1].map(|index| &cluster.members[index]);
    let (sender, receiver) = (n1.add_pod("pod")?, n2.add_pod("pod")?);
    let listeners = [
        Listener::join(&receiver, "239.1.1.1")?,
        Listener::join(&receiver, "ff05::1:3")?,
    ];
    expect_nothing_left(n1)?;
    for member in [n1, n2] {
        configure(member, "multicast = true")?;
        member.running()?.signal(Signal::SIGHUP)?;
    }
    for listener in &listeners {
        listener.wait_for(&sender)?;
    }
    let plan = n1.heddle("install --uninstall --dry-run").output()?;
    ensure!(
        format!("{plan:?}").contains("pods use them (1 links)"),
        "the port counts as a pod: {plan:?}"
    );
    // The key is off on n3.
    wait_for_copies(n1, &sender, IpAddr::from([224, 0, 0, 251]), &[N2])?;
    // Neighbour discovery needs the reports of a pod that was added without snooping.
    wait::until(TIMEOUT, "solicited-node group", || {
        let last = receiver.addresses[1].to_string();
        let last = last.rsplit(':').next().context("no address")?.to_owned();
        sh(
            n2.node.space(),
            &format!("bridge mdb show | grep 'veth.* ff02::1:ff00:{last} '"),
        )
    })?;

    configure(n2, "multicast = false")?;
    n2.running()?.signal(Signal::SIGHUP)?;
    wait::until(TIMEOUT, "removal of the port", || expect_nothing_left(n2))?;
    let bridge = &ip_one(n2.node.space(), "-d link show cbr0")?["linkinfo"]["info_data"];
    ensure!(
        bridge["mcast_snooping"] == 0 && bridge["mcast_querier"] == 0,
        "{bridge}"
    );

    cluster.members[0].stop(false)?;
    let n1 = &cluster.members[0];
    for (key, value) in [
        ("encryption", "required"),
        ("ingress_policy", "isolated"),
        ("routing", "native"),
    ] {
        configure(n1, &format!("multicast = true\n{key} = \"{value}\""))?;
        let error = n1.heddle("daemon").output()?.stderr;
        let expected = format!("\"multicast\": it is true, but \"{key}\"");
        ensure!(error.contains(&expected), "{error}");
    }
    configure(n1, "multicast = false\nencryption = \"required\"")?;
    n1.heddle("block-unencrypted").ok()?;
    expect_nothing_left(n1)
}

/// Replaces the configuration from the key `multicast` to its end.
fn configure(member: &Member, keys: &str) -> Result {
    const FILE: &str = "/etc/heddle/heddle.toml";
    member.node.run(|| {
        let text = std::fs::read_to_string(FILE)?;
        let (start, _) = text.split_once("multicast").context("no key")?;
        Ok(std::fs::write(FILE, format!("{start}{keys}\n"))?)
    })
}

fn wait_for_metric(member: &Member, line: &str) -> Result {
    wait::until(TIMEOUT, line, || {
        let stream = member.node.run(|| TcpStream::connect("127.0.0.1:7948"))?;
        let metrics = http_request(stream, "GET /metrics HTTP/1.1\r\nHost: localhost")?;
        ensure!(metrics.lines().any(|found| found == line), "{metrics}");
        Ok(())
    })
}

fn expect_nothing_left(member: &Member) -> Result {
    let links = sh(member.node.space(), "ip -br link")?;
    ensure!(!links.contains(DEVICE), "{links}");
    let rules = ruleset(member.node.space())?;
    ensure!(!rules.contains("heddle_multicast"), "{rules}");
    Ok(())
}
