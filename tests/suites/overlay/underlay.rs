//! Underlays with other routes, addresses, MTUs and programs than the one of the lab.
use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Internet, Member, NODES};
use lab::probe::{LossMeter, UdpEcho, ping, uninterrupted};
use lab::{Result, Space};

/// A modem or VPN brings a better default route, and the uplink gets a floating and a deprecated
/// address.
pub fn uplink_and_addresses_stay_while_they_work() -> Result {
    let cluster = Cluster::fixed("")?;
    let first = &cluster.members[0];
    let before = first.status()?;
    sh(
        first.node.space(),
        "ip route delete default
         ip route add default via 192.0.1.1 metric 100
         ip link add modem type veth peer name network
         ip address add 203.0.113.50/24 dev modem
         ip link set modem up
         ip link set network up
         ip address add 192.0.1.99/32 dev eth0
         ip address add fd00:1::99/64 dev eth0 nodad preferred_lft 0
         ip route add default via 203.0.113.1 dev modem metric 50",
    )?;
    let passes = |status: &serde_json::Value| status["passes"].as_u64().unwrap_or_default();
    // The first pass may have started before the last command.
    let after = first.wait_for("passes after the changes", |status| {
        passes(status) > passes(&before) + 1
    })?;
    for key in ["underlay", "endpoints"] {
        ensure!(after[key] == before[key], "{key}: {}", after[key]);
    }
    Ok(())
}

/// The range given to `--underlay` contains both the uplink's second address and the address of a
/// container bridge. The uplink's address must win.
pub fn range_selects_the_address() -> Result {
    let internet = Internet::new()?;
    let mut first = internet.server("first", 11)?;
    let mut second = internet.server("second", 12)?;
    for (member, number) in [(&first, 11), (&second, 12)] {
        let script = format!(
            "ip link add guests up type bridge
             ip address add 10.200.0.1/24 dev guests
             ip address add 10.128.0.{number}/24 dev eth0"
        );
        sh(member.node.space(), &script)?;
    }
    let absent = "init --no-install --node-name first --underlay 172.16.0.0/12";
    let cause = "no interface has an address in 172.16.0.0/12";
    crate::join::expect_refusal(&first, absent, cause)?;
    first.init("--underlay 10.128.0.0/9")?;
    let join = format!("{} --underlay 10.128.0.12", second.join_command(&first)?);
    second.heddle(&join).ok()?;
    second.start()?;
    for (member, address) in [(&first, "10.128.0.11"), (&second, "10.128.0.12")] {
        let status = member.wait_ready(1)?;
        assert_eq!(status["underlay"], "eth0");
        assert_eq!(status["endpoints"], serde_json::json!([address]));
    }
    let (client, server) = (first.add_pod("client")?, second.add_pod("server")?);
    for address in &server.addresses {
        ping(client.pod.space(), *address)?;
    }
    Ok(())
}

/// Routes to pods are more specific than a company's route to 10.0.0.0/8.
pub fn route_to_a_larger_network_is_no_conflict() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let first = &mut cluster.members[0];
    sh(first.node.space(), "ip route add 10.0.0.0/8 via 192.0.1.1")?;
    first.stop(false)?;
    first.start()?;
    first.wait_ready(2).map(drop)
}

/// With an underlay MTU of 1280, as in Tailscale, the VXLAN device cannot have IPv6.
pub fn ipv4_pods_need_no_ipv6() -> Result {
    let mut cluster = Cluster::new("membership = \"static\"")?;
    let nodes: String = ["192.0.1.11", "192.0.1.12", "192.0.2.13"]
        .iter()
        .zip(1..)
        .map(|(address, n)| {
            format!("[[node]]\nname = \"n{n}\"\nendpoints = [\"{address}\"]\npod_cidrs = [\"10.32.{n}.0/24\"]\n")
        })
        .collect();
    for member in &cluster.members {
        sh(member.node.space(), "ip link set eth0 mtu 1280")?;
        member
            .node
            .run(|| std::fs::write("/etc/heddle/nodes.toml", &nodes))?;
    }
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    ping(pods[0].pod.space(), pods[2].addresses[0]).map(drop)
}

/// Another VXLAN device with the same port and another VNI.
pub fn vxlan_devices_of_other_programs_work() -> Result {
    let cluster = Cluster::fixed("")?;
    let first = cluster.members[0].node.space();
    for (space, own, peer) in [(first, 11, 1), (cluster.fabric.space(), 1, 11)] {
        sh(
            space,
            &format!(
                "ip link add other type vxlan id 42 dstport 8472 local 192.0.1.{own} remote 192.0.1.{peer}
                 ip address add 172.31.0.{own}/24 dev other
                 ip link set other up"
            ),
        )?;
    }
    ping(first, "172.31.0.1".parse()?).map(drop)
}

/// As with a Service whose connections kube-proxy does not masquerade.
pub fn hosts_reach_pods_with_the_address_of_the_uplink() -> Result {
    let cluster = Cluster::fixed("")?;
    let to = cluster.members[2].add_pod("pod")?;
    sh(
        cluster.members[2].node.space(),
        "sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.eth0.rp_filter=1",
    )?;
    let echo = UdpEcho::start(to.pod.space(), (to.addresses[0], 0).into())?;
    let own: IpAddr = "192.0.1.11".parse()?;
    round_trip(cluster.members[0].node.space(), own, echo.address(), 100)
}

/// With br_netfilter, a node joins the fragments of bridged packets before it forwards them.
pub fn datagrams_of_all_sizes_arrive_with_br_netfilter() -> Result {
    let cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    for member in &cluster.members {
        enable_br_netfilter(member)?;
    }
    for to in &pods[1..] {
        for (own, address) in pods[0].addresses.iter().zip(&to.addresses) {
            ping(pods[0].pod.space(), *address)?;
            let echo = UdpEcho::start(to.pod.space(), (*address, 0).into())?;
            for length in (1200..1500).step_by(20).chain([4000, 9100]) {
                round_trip(pods[0].pod.space(), *own, echo.address(), length)
                    .with_context(|| format!("{length} bytes to {address}"))?;
            }
        }
    }
    Ok(())
}

/// Cloud networks accept packets of a port only from and to its own addresses, unless this check is
/// disabled. Both nodes use the direct path again when the packets pass.
pub fn vxlan_replaces_filtered_direct_paths() -> Result {
    let mut cluster = Cluster::new("membership = \"static\"")?;
    cluster.write_nodes(&NODES)?;
    sh(
        cluster.fabric.space(),
        "nft add table bridge cloud
         nft 'add chain bridge cloud ports { type filter hook forward priority 0; }'
         nft add rule bridge cloud ports ip saddr 10.32.0.0/16 drop
         nft add rule bridge cloud ports ip6 saddr fd32::/48 drop",
    )?;
    cluster.start()?;
    let [first, second, _] = &cluster.members[..] else {
        unreachable!()
    };
    for (member, peer) in [(first, "n2"), (second, "n1")] {
        let status = member.wait_for("the path through VXLAN", |status| {
            let peer = &status["peers"][peer];
            peer["path"] == "vxlan" && peer["state"] == "established"
        })?;
        ensure!(status["peers"][peer]["is_direct_path_filtered"] == true);
    }
    let pods = cluster.pods()?;
    for address in &pods[1].addresses {
        ping(pods[0].pod.space(), *address)?;
    }
    let doctor = cluster.members[0].heddle("doctor").output()?;
    let text: Vec<&str> = doctor.stdout.split_whitespace().collect();
    ensure!(
        text.join(" ").contains("are lost on the direct path"),
        "{doctor:?}"
    );
    let echo = UdpEcho::start(pods[1].pod.space(), (pods[1].addresses[0], 0).into())?;
    let mut meter = LossMeter::start(pods[0].pod.space(), echo.address())?;
    meter.wait_for_echo()?;
    sh(cluster.fabric.space(), "nft delete table bridge cloud")?;
    for (member, peer) in [(first, "n2"), (second, "n1")] {
        member.wait_for("the direct path", |status| {
            let peer = &status["peers"][peer];
            peer["path"] == "direct" && peer["state"] == "established"
        })?;
    }
    for address in &pods[1].addresses {
        ping(pods[0].pod.space(), *address)?;
    }
    meter.wait_for_echo()?;
    let loss = meter.stop()?;
    ensure!(loss.lost.is_empty(), "{loss:?}");
    Ok(())
}

fn enable_br_netfilter(member: &Member) -> Result {
    let settings = "net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1";
    sh(member.node.space(), &format!("sysctl -qw {settings}")).map(drop)
}

/// Sends a datagram from an address and receives its echo.
fn round_trip(from: &Space, own: IpAddr, to: SocketAddr, length: usize) -> Result {
    let socket = from.run(|| UdpSocket::bind((own, 0)))?;
    socket.set_read_timeout(Some(lab::wait::TIMEOUT))?;
    socket.send_to(&vec![7; length], to)?;
    let received = uninterrupted(|| socket.recv(&mut vec![0; length])).context("no echo")?;
    ensure!(received == length, "the echo has {received} bytes");
    Ok(())
}
