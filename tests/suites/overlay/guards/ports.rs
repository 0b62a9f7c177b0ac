//! The guard `overlay_ports`.
use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::{Context, ensure};
use lab::inspect::{conntrack, sh};
use lab::overlay::{Cluster, Member, gossip_config};
use lab::probe::uninterrupted;
use lab::{Result, Space, wait};

use super::{TIMEOUT, bind, expect_reported, expect_traced, unspecified};

const VXLAN: u16 = 8472;
const GOSSIP: u16 = 7946;
const PROBE: u16 = 7947;
const PORTS: [u16; 3] = [VXLAN, GOSSIP, PROBE];
/// A VXLAN header with the VNI of the cluster.
const NESTED: &[u8] = &[8, 0, 0, 0, 0, 0, 1, 0];
const TEXT: &[u8] = b"an ordinary datagram";
/// The router, which is no node.
const OUTSIDE: [&str; 2] = ["192.0.1.1", "fd00:1::1"];

fn cluster(config: &str) -> Result<Cluster> {
    let mut cluster = Cluster::new(&gossip_config(&["192.0.1.11"], config))?;
    cluster.start()?;
    cluster.ready()?;
    Ok(cluster)
}

/// Sends a datagram to `to`, which has to arrive at `server`, and a reply.
pub(super) fn exchange(
    client: &UdpSocket,
    to: SocketAddr,
    server: &UdpSocket,
    payload: &[u8],
) -> Result {
    let context = || format!("from {:?} to {to}", client.local_addr());
    client.send_to(payload, to)?;
    let (_, from) = uninterrupted(|| server.recv_from(&mut [0; 64])).with_context(context)?;
    server.send_to(payload, from)?;
    let reply = uninterrupted(|| client.recv_from(&mut [0; 64])).context("no reply");
    let (_, from) = reply.with_context(context)?;
    ensure!(from == to, "{}: reply from {from}", context());
    Ok(())
}

/// Translates a port of an address, as kube-proxy does for a Service.
fn add_service(member: &Member, service: &str, backend: SocketAddr, more: &str) -> Result {
    let (address, port) = service.split_once(':').context("no port")?;
    let script = format!(
        "nft 'table ip services {{\n\
         chain pre {{ type nat hook prerouting priority dstnat; ip daddr {address} udp dport {port} dnat to {backend}; }}\n\
         chain post {{ type nat hook postrouting priority 50; {more}\n}}\n}}'"
    );
    sh(member.node.space(), &script).map(drop)
}

pub fn ports_of_pods_and_other_hosts_are_not_guarded() -> Result {
    let cluster = cluster("")?;
    let (first, outside) = (&cluster.members[0], cluster.fabric.space());
    let client = first.add_pod("client")?;
    let space = client.pod.space();
    let pods = cluster.pods()?;
    for (family, own) in client.addresses.iter().enumerate() {
        let router: IpAddr = OUTSIDE[family].parse()?;
        for port in PORTS {
            for source_port in [port, 5000] {
                let socket = bind(space, (*own, source_port))?;
                for pod in &pods {
                    let server = bind(pod.pod.space(), (pod.addresses[family], port))?;
                    exchange(&socket, server.local_addr()?, &server, NESTED)?;
                }
                let server = bind(outside, (router, port))?;
                exchange(&socket, server.local_addr()?, &server, TEXT)?;
            }
            // Replies of a node are addressed to the port.
            let socket = bind(space, (*own, port))?;
            for (member, host) in cluster.members.iter().zip(11..13) {
                let address = [format!("192.0.1.{host}"), format!("fd00:1::{host}")];
                let server = bind(
                    member.node.space(),
                    (address[family].parse::<IpAddr>()?, 53),
                )?;
                exchange(&socket, server.local_addr()?, &server, TEXT)?;
            }
        }
    }

    // Packets of nodes to the port of a pod are tracked on both nodes.
    let server = bind(space, (client.addresses[0], VXLAN))?;
    let host = bind(cluster.members[1].node.space(), ([192, 0, 1, 12], 5001))?;
    exchange(&host, server.local_addr()?, &server, TEXT)?;
    for member in &cluster.members[..2] {
        let entries = conntrack(member.node.space())?;
        ensure!(entries.contains("sport=5001 dport=8472"), "{entries}");
    }

    first.close_open_pairs()?;
    // A Service with the port, and a published port whose clients have it as their source port.
    let backend = bind(pods[2].pod.space(), (pods[2].addresses[0], GOSSIP))?;
    add_service(first, "10.96.0.9:7946", backend.local_addr()?, "")?;
    let socket = bind(space, (client.addresses[0], 0))?;
    exchange(&socket, "10.96.0.9:7946".parse()?, &backend, TEXT)?;
    let published = bind(space, (client.addresses[0], 53))?;
    add_service(first, "192.0.1.11:5300", published.local_addr()?, "")?;
    for port in PORTS {
        let socket = bind(outside, ([192, 0, 1, 1], port))?;
        exchange(&socket, "192.0.1.11:5300".parse()?, &published, TEXT)?;
    }

    let (from, to) = (client.addresses[0], pods[2].addresses[0]);
    first
        .heddle(&format!("trace {from} {to} --port 8472 --proto udp"))
        .ok()?;
    for member in &cluster.members {
        ensure!(dropped(member)? == 0, "{}", member.node.name());
    }
    Ok(())
}

/// The number of packets that the guard has dropped on a node.
fn dropped(member: &Member) -> Result<u64> {
    let script = "nft list chain inet heddle drop-overlay-ports | sed -n 's/.*counter packets \\([0-9]*\\).*/\\1/p'";
    Ok(sh(member.node.space(), script)?.trim().parse()?)
}

/// Sends one datagram, and waits until the guard of `guarding` has dropped it.
pub fn expect_dropped(sender: &Space, to: SocketAddr, guarding: &Member) -> Result {
    let before = dropped(guarding)?;
    let socket = bind(sender, (unspecified(to.ip()), 0))?;
    socket.set_broadcast(true)?;
    socket.send_to(TEXT, to)?;
    wait::until(TIMEOUT, &format!("drop of a datagram to {to}"), || {
        ensure!(dropped(guarding)? > before, "on {}", guarding.node.name());
        Ok(())
    })
}

pub fn ports_are_protected_on_all_addresses_of_nodes() -> Result {
    let cluster = cluster("")?;
    let [n1, n2, n3] = &cluster.members[..] else {
        anyhow::bail!("the cluster has three nodes")
    };
    let pods = cluster.pods()?;
    let pod = pods[0].pod.space();
    // n1 does not know these addresses, as those of a node that is joining.
    sh(
        n3.node.space(),
        "ip address add 192.0.2.99/24 dev eth0; ip address add fd00:2::99/64 dev eth0 nodad preferred_lft 0",
    )?;
    let mut targets: Vec<(IpAddr, &Member)> = Vec::new();
    for address in ["192.0.1.11", "192.0.1.12", "fd00:2::13", "255.255.255.255"] {
        targets.push((address.parse()?, n1));
    }
    targets.extend([("192.0.2.99".parse()?, n3), ("fd00:2::99".parse()?, n3)]);
    let mut vteps = Vec::new();
    for member in [n1, n2, n3] {
        let cidrs = member.status()?["pod_cidrs"].clone();
        for cidr in serde_json::from_value::<Vec<ipnetwork::IpNetwork>>(cidrs)? {
            vteps.push((cidr.network(), member));
            targets.extend(cidr.iter().nth(1).map(|gateway| (gateway, member)));
        }
    }
    for port in PORTS {
        // Peers echo the probes of `heddle check`.
        let vteps = vteps.iter().filter(|_| port != PROBE);
        for (address, guarding) in targets.iter().chain(vteps) {
            expect_dropped(pod, (*address, port).into(), guarding)?;
        }
    }

    // Services whose backends are nodes, with the masquerading of kube-proxy.
    for (port, backend, guarding) in [
        (1, "192.0.1.11:8472", n1),
        (2, "192.0.1.12:7946", n1),
        (3, "192.0.2.99:8472", n3),
    ] {
        let service = format!("10.96.0.9:{port}");
        add_service(n1, &service, backend.parse()?, "ct status dnat masquerade")?;
        expect_dropped(pod, service.parse()?, guarding)?;
    }
    add_service(n2, "192.0.1.12:30000", "192.0.1.12:8472".parse()?, "")?;
    expect_dropped(pod, "192.0.1.12:30000".parse()?, n2)?;

    expect_dropped(pod, ([192, 0, 1, 12], GOSSIP).into(), n1)?;
    expect_reported(n1, "overlay_ports")?;
    let metrics = "curl -s --unix-socket /run/heddle/heddle.sock http://localhost/metrics";
    let metrics = sh(n1.node.space(), metrics)?;
    let series = "heddle_drops_total{reason=\"overlay_ports\"} ";
    let is_counted = metrics.contains(series) && !metrics.contains(&format!("{series}0\n"));
    ensure!(is_counted, "{metrics}");
    for to in ["192.0.1.11".parse()?, "fd00:2::13".parse()?, vteps[4].0] {
        let from = pods[0].addresses[usize::from(to.is_ipv6())];
        let arguments = format!("{from} {to} --port 7946 --proto udp");
        expect_traced(n1, &arguments, "overlay_ports")?;
    }
    Ok(())
}

/// The addresses of Services belong to the node, and IPVS translates packets after the routing
/// decision.
pub fn virtual_servers_of_ipvs_reach_only_pods() -> Result {
    let cluster = Cluster::fixed("")?;
    let first = &cluster.members[0];
    first.close_open_pairs()?;
    let pods = cluster.pods()?;
    let backend = bind(pods[2].pod.space(), (pods[2].addresses[0], VXLAN))?;
    let mut script =
        "ip address add 10.96.0.9/32 dev lo; sysctl -qw net.ipv4.vs.conntrack=1".to_owned();
    let nodes = [
        (1, "192.0.1.11:8472".parse()?),
        (2, "192.0.1.12:8472".parse()?),
    ];
    for (port, to) in nodes.into_iter().chain([(VXLAN, backend.local_addr()?)]) {
        let service = format!("-u 10.96.0.9:{port}");
        script += &format!("\nipvsadm -A {service} -s rr; ipvsadm -a {service} -r {to} -m");
    }
    sh(first.node.space(), &script)?;
    let (pod, service) = (pods[0].pod.space(), [10, 96, 0, 9]);
    let socket = bind(pod, (pods[0].addresses[0], 0))?;
    exchange(&socket, (service, VXLAN).into(), &backend, NESTED)?;
    let mut ports = nodes.into_iter().map(|(port, _)| port);
    ports.try_for_each(|port| expect_dropped(pod, (service, port).into(), first))
}

pub fn guards_can_be_disabled() -> Result {
    let guards = [
        "connection_limit",
        "overlay_ports",
        "vxlan_source",
        "uplink_source",
        "status_rate",
        "direct_access",
        "default_route",
    ];
    let cluster = Cluster::fixed(&format!("disabled_guards = {guards:?}"))?;
    let first = &cluster.members[0];
    let pod = first.add_pod("pod")?;
    let socket = bind(pod.pod.space(), (pod.addresses[0], 0))?;
    socket.send_to(b"hdl?12345678", ("192.0.1.12", PROBE))?;
    uninterrupted(|| socket.recv(&mut [0; 64])).context("no reply to a probe")?;
    let rules = sh(first.node.space(), "nft list table inet heddle")?;
    // Ignore the rules that drop the node's own ICMP redirects, and VXLAN packets from a lost
    // address: they are not guards.
    let drops = |line: &&str| {
        let is_own = ["redirect", "type != local"]
            .iter()
            .any(|text| line.contains(text));
        line.split_whitespace().any(|word| word == "drop") && !is_own
    };
    ensure!(rules.lines().find(drops).is_none(), "{rules}");
    Ok(())
}
