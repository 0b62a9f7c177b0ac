//! The setting `direct_access`. The lab's router is the outsider.
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Internet, Placed};
use lab::probe::{TcpEcho, exchange, ping};
use lab::{Result, Space, wait};

use super::blockades::findings;
use super::{publishing_pod, single_node, start};

const ROUTES: &str =
    "ip route add 10.32.0.0/16 via 192.0.1.11; ip route add fd32::/48 via fd00:1::11";
const PUBLISHED: [&str; 2] = ["192.0.1.11:8080", "[fd00:1::11]:8080"];

/// A pod on the first node with a published port, to which the router has routes.
pub fn routed_server(cluster: &Cluster) -> Result<(Placed, TcpEcho)> {
    sh(cluster.fabric.space(), ROUTES)?;
    let web = publishing_pod(&cluster.members[0], "web", 8080)?;
    let server = TcpEcho::start(web.pod.space(), "[::]:80".parse()?)?;
    Ok((web, server))
}

pub fn expect_open(from: &Space, to: impl Into<SocketAddr>) -> Result {
    let to = to.into();
    wait::until(wait::TIMEOUT, &to.to_string(), || {
        exchange(from, to, b"x").map(drop)
    })
}

pub fn expect_closed(from: &Space, to: impl Into<SocketAddr>) -> Result {
    let to = to.into();
    let connection = from.run(|| TcpStream::connect_timeout(&to, Duration::from_millis(500)));
    ensure!(connection.is_err(), "{to} is open");
    Ok(())
}

pub fn outsiders_reach_only_published_ports() -> Result {
    expect_boundary(&Cluster::fixed("")?)
}

pub fn boundary_holds_without_masquerading() -> Result {
    expect_boundary(&Cluster::fixed("direct_access = []\nmasquerade = false")?)
}

pub fn expect_boundary(cluster: &Cluster) -> Result {
    let (web, _server) = routed_server(cluster)?;
    let outsider = cluster.fabric.space();
    for (&address, published) in web.addresses.iter().zip(PUBLISHED) {
        expect_open(outsider, published.parse::<SocketAddr>()?)?;
        expect_closed(outsider, (address, 80))?;
    }
    ping(web.pod.space(), "192.0.1.1".parse()?).context("replies")?;
    // As behind ufw: only sources in the cluster's ranges pass, on the direct path too.
    let node = cluster.members[0].node.space();
    sh(node, "iptables -P FORWARD DROP; ip6tables -P FORWARD DROP")?;
    for (member, pod) in cluster.members.iter().zip(cluster.pods()?) {
        for &address in &web.addresses {
            expect_open(member.node.space(), (address, 80))?;
            expect_open(pod.pod.space(), (address, 80))?;
        }
    }
    ping(web.pod.space(), "fd00:1::1".parse()?).context("replies behind a firewall")?;
    let [ipv4, ipv6] = PUBLISHED.map(str::parse::<SocketAddr>);
    expect_closed(outsider, ipv4.clone()?)?;
    sh(
        node,
        "iptables -N DOCKER-USER; iptables -I FORWARD -j DOCKER-USER",
    )?;
    expect_open(outsider, ipv4?)?;
    expect_closed(outsider, ipv6?)?;
    expect_closed(outsider, (web.addresses[0], 80))
}

pub fn only_listed_networks_reach_containers() -> Result {
    let mut cluster = single_node("direct_access = [\"192.0.1.0/24\"]")?;
    let node = cluster.members[0].node.space().clone();
    sh(&node, "iptables -P FORWARD DROP; ip6tables -P FORWARD DROP")?;
    start(&mut cluster)?;
    let (web, _server) = routed_server(&cluster)?;
    expect_open(cluster.fabric.space(), (web.addresses[0], 80))?;
    expect_closed(cluster.fabric.space(), (web.addresses[1], 80))?;

    cluster.members[0].stop(false)?;
    sh(
        &node,
        r#"sed -i 's/^direct_access.*/direct_access = []\nrouting = "native"/' /etc/heddle/heddle.toml"#,
    )?;
    start(&mut cluster)?;
    expect_closed(cluster.fabric.space(), (web.addresses[0], 80))
}

/// Each firewall stops the other hosts' containers, and closes the published port.
pub fn advice_opens_no_published_port() -> Result {
    let cluster = Cluster::fixed("")?;
    let (web, _server) = routed_server(&cluster)?;
    let (member, client) = (&cluster.members[0], cluster.members[1].add_pod("client")?);
    let published: SocketAddr = PUBLISHED[0].parse()?;
    expect_open(cluster.fabric.space(), published)?;
    for firewall in [
        "iptables -A FORWARD -j REJECT",
        "iptables -N DOCKER-USER; iptables -A DOCKER-USER -i eth0 -j DROP; iptables -A FORWARD -j DOCKER-USER",
        "nft 'add table inet office; add chain inet office forward { type filter hook forward priority 0; policy drop; }'",
    ] {
        sh(
            member.node.space(),
            &format!("iptables -F FORWARD; {firewall}"),
        )?;
        expect_closed(client.pod.space(), (web.addresses[0], 80))?;
        for finding in findings(member, "forwarding")? {
            sh(
                member.node.space(),
                finding["remedy"].as_str().context(firewall)?,
            )?;
        }
        expect_open(client.pod.space(), (web.addresses[0], 80))?;
        expect_closed(cluster.fabric.space(), published).context(firewall)?;
    }
    Ok(())
}

pub fn new_cluster_sets_direct_access_unless_a_port_is_taken() -> Result {
    let internet = Internet::new()?;
    let (mut first, mut second) = (internet.server("n1", 11)?, internet.server("n2", 12)?);
    let expect_refusal = |member: &lab::overlay::Member, command: &str, text: &str| -> Result {
        let output = member.heddle(command).output()?;
        ensure!(
            !output.status.success() && output.stderr.contains(text),
            "{output:?}"
        );
        sh(member.node.space(), "! test -e /etc/heddle/heddle.toml").map(drop)
    };
    let swarm = first.node.run(|| TcpListener::bind("[::]:7946"))?;
    expect_refusal(
        &first,
        "init --no-install",
        "\"gossip_port\": cannot open TCP port 7946",
    )?;
    drop(swarm);
    first.init("--direct-access 198.51.100.0/24")?;

    let other = second.node.run(|| UdpSocket::bind("0.0.0.0:7947"))?;
    expect_refusal(&second, &second.join_command(&first)?, "\"probe_port\"")?;
    drop(other);
    second.join(&first)?;
    sh(
        second.node.space(),
        r#"grep -Fx 'direct_access = ["198.51.100.0/24"]' /etc/heddle/heddle.toml"#,
    )
    .map(drop)
}
