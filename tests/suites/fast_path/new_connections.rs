//! Connections that are not offloaded, on a busy node: they take the shortcut past the VXLAN device
//! from their first packet.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::inspect::{conntrack, sh};
use lab::probe::{TcpEcho, UdpEcho, exchange, exchange_datagram, uninterrupted};
use lab::{Node, Result, wait};

use crate::fast_path::traffic::{
    BusyFlow, Flow, NewFlows, RoundTrips, TIMEOUT, start_cluster, wait_for_links,
};

/// For each family, its name in nftables and the address of a Service.
const SERVICES: [(&str, &str); 2] = [("ip", "10.96.0.1:80"), ("ip6", "[fd96::1]:80")];

/// Gives the Service one endpoint, and masquerades the connections of the endpoint to itself.
/// Returns the address of the Service.
fn translate(node: &Node, endpoint: SocketAddr) -> Result<SocketAddr> {
    let ((family, service), address) = (SERVICES[usize::from(endpoint.is_ipv6())], endpoint.ip());
    sh(node.space(), &format!("nft 'table {family} s {{
        chain in {{ type nat hook prerouting priority dstnat; meta l4proto {{ tcp, udp }} th dport 80 dnat to {endpoint}; }}
        chain out {{ type nat hook postrouting priority srcnat - 1; {family} saddr {address} {family} daddr {address} masquerade; }}; }}'"))?;
    Ok(service.parse()?)
}

pub fn rules_and_source_check_see_each_connection() -> Result {
    let (cluster, pods) = start_cluster()?;
    let _load = BusyFlow::start(&cluster.members[0], &pods[0], &pods[2])?;
    let (client, server) = (&pods[0].pod, &pods[2].pod);
    for (address, forged) in pods[2]
        .addresses
        .iter()
        .zip(["10.32.1.99", "fd32:0:0:1::99"])
    {
        let echo = UdpEcho::start(server.space(), (*address, 7000).into())?;
        let flows = NewFlows(client, echo.address());
        for node in [0, 2].map(|number| &cluster.members[number].node) {
            flows.wait_for_shortcut(node)?;
            flows.ensure_slow(node)?;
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
        flows.wait_for_shortcut(&cluster.members[0].node)?;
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
    let load = BusyFlow::start(&cluster.members[0], &pods[0], &pods[2])?;
    let (member, address) = (&cluster.members[0], pods[2].addresses[0]);
    let _silent = pods[2].pod.run(|| UdpSocket::bind((address, 33_434)))?;
    NewFlows(&pods[0].pod, load.server.address()).wait_for_shortcut(&member.node)?;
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

/// br_netfilter bridges the requests, so they keep their hop limit. The second client is the
/// endpoint itself.
pub fn translated_connections_reach_pods_on_the_same_node() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let load = BusyFlow::start(member, &pods[0], &pods[2])?;
    let server = member.add_pod("server")?;
    wait_for_links(member, 2)?;
    sh(
        member.node.space(),
        "sysctl -qw net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1",
    )?;
    sh(
        server.pod.space(),
        "nft 'table inet t { chain c { type filter hook input priority 0; th dport 7000 ip ttl 63 drop; th dport 7000 ip6 hoplimit 63 drop; }; }'",
    )?;
    for address in &server.addresses {
        let echo = UdpEcho::start(server.pod.space(), (*address, 7000).into())?;
        let _listener = TcpEcho::start(server.pod.space(), echo.address())?;
        let service = translate(&member.node, echo.address())?;
        for client in [&pods[0].pod, &server.pod] {
            let flows = NewFlows(client, service);
            // The client's frames for its gateway must not change the way of those for the Service.
            NewFlows(client, load.server.address()).round_trip(&[7; 64])?;
            flows.round_trip(&[7; 64])?;
            flows.round_trip(&[7; 4000])?;
            exchange(client.space(), service, &[7; 4000])?;
        }
    }
    Ok(())
}

/// The uplinks merge segments (GRO), and the kernel computes and verifies all checksums.
pub fn packets_of_all_sizes_and_their_errors_arrive() -> Result {
    let (cluster, pods) = start_cluster()?;
    let [near, far] = [0, 2].map(|number| &cluster.members[number].node);
    let (client, server) = (pods[0].pod.space(), pods[2].pod.space());
    for space in [near.space(), far.space(), client, server] {
        sh(space, "ethtool -K eth0 tx off rx off gro on")?;
    }
    let _load = BusyFlow::start(&cluster.members[0], &pods[0], &pods[2])?;
    for (own, address) in pods[0].addresses.iter().zip(&pods[2].addresses) {
        let echo = UdpEcho::start(server, (*address, 7000).into())?;
        let _listener = TcpEcho::start(server, echo.address())?;
        let flows = NewFlows(&pods[0].pod, translate(near, echo.address())?);
        flows.wait_for_shortcut(near)?;
        flows.wait_for_shortcut(far)?;
        for length in (1340..1500).step_by(7).chain([1, 4000]) {
            let bytes = vec![7; length];
            flows.round_trip(&bytes).context(length)?;
            exchange(client, flows.1, &bytes).context(length)?;
            exchange(near.space(), echo.address(), &bytes).context(length)?;
        }
        // Only ICMP tells the server about this MTU.
        sh(
            near.space(),
            &format!("ip route add {own} dev cbr0 mtu lock 1300"),
        )?;
        exchange(client, flows.1, &[7; 4000])?;
        let route = sh(server, &format!("ip route get {own}"))?;
        ensure!(route.contains("mtu 1300"), "{route}");
        drop(echo);
        ensure_fails(flows.round_trip(&[7; 64]), Failure::Refused)?;
    }
    Ok(())
}

/// A changed hardware address also reaches an offloaded connection, whose packets have the recorded
/// one.
pub fn changed_routes_and_hardware_addresses_apply() -> Result {
    let (cluster, pods) = start_cluster()?;
    let _load = BusyFlow::start(&cluster.members[0], &pods[0], &pods[2])?;
    let (node, client) = (&cluster.members[0].node, pods[0].pod.space());
    let echo = UdpEcho::start(pods[2].pod.space(), (pods[2].addresses[0], 7000).into())?;
    let flows = NewFlows(&pods[0].pod, echo.address());
    let offloaded = Flow::new(&pods[0].pod, echo.address())?;
    offloaded.wait_until_fast(node)?;
    offloaded
        .0
        .set_read_timeout(Some(Duration::from_millis(500)))?;
    flows.wait_for_shortcut(node)?;
    sh(node.space(), "ip rule add priority 1 dport 7000 prohibit")?;
    ensure_fails(flows.round_trip(&[7; 64]), Failure::Unreachable)?;
    sh(node.space(), "ip rule delete priority 1")?;
    for (number, link) in ["cbr0", "vxlan.heddle", "eth0"].into_iter().enumerate() {
        sh(
            node.space(),
            &format!(
                "sysctl -qw net.ipv4.conf.all.arp_notify=1; ip link set {link} address 02:00:00:00:07:0{number}"
            ),
        )?;
        wait::until(TIMEOUT, link, || {
            exchange_datagram(client, echo.address(), &[7; 64])
        })?;
        // Packets are lost until the records of the old address have expired.
        wait::until(TIMEOUT, link, || offloaded.wait_until_fast(node))?;
        flows.wait_for_shortcut(node).context(link)?;
    }
    Ok(())
}
