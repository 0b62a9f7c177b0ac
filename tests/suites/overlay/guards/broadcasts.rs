//! With `br_netfilter`, packets between the pods of a bridge pass the rules for masquerading.
use std::net::{IpAddr, SocketAddr, SocketAddrV6};

use anyhow::{Context, ensure};
use lab::inspect::{ip_one, sh};
use lab::overlay::Cluster;
use lab::probe::uninterrupted;
use lab::{Node, Plugins, Pod, Result, conf};
use serde_json::json;

use super::{bind, unspecified};

pub fn daemon_does_not_masquerade_on_the_bridge() -> Result {
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[0];
    let (sender, receiver) = (member.add_pod("sender")?, member.add_pod("receiver")?);
    let pods = [&sender.pod, &receiver.pod];
    expect_own_source(&member.node, pods, &sender.addresses, "10.32.1.255")
}

pub fn plugin_does_not_masquerade_on_the_bridge() -> Result {
    let node = Node::new("n1")?;
    let plugins = Plugins::heddle(&node)?;
    let changes = json!({"isDefaultGateway": true, "ipMasq": true, "ipam": conf::dual_stack()});
    let (sender, receiver) = (node.pod("sender")?, node.pod("receiver")?);
    for pod in [&sender, &receiver] {
        plugins.add(&conf::bridge(changes.clone()), pod)?.result()?;
    }
    let addresses = ["10.88.0.2".parse()?, "fd88::2".parse()?];
    expect_own_source(&node, [&sender, &receiver], &addresses, "10.88.0.255")
}

fn expect_own_source(
    node: &Node,
    [sender, receiver]: [&Pod; 2],
    sources: &[IpAddr],
    subnet_broadcast: &str,
) -> Result {
    let settings = "net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1";
    sh(node.space(), &format!("sysctl -qw {settings}"))?;
    let link = ip_one(sender.space(), "link show eth0")?;
    let index = u32::try_from(link["ifindex"].as_u64().context("no index")?)?;
    let script = "ip -o -6 address show dev eth0 scope link | grep -o 'fe80[^/]*'";
    let link_local = sh(receiver.space(), script)?.trim().parse()?;
    let destinations: [SocketAddr; 4] = [
        "255.255.255.255:5001".parse()?,
        format!("{subnet_broadcast}:5002").parse()?,
        SocketAddrV6::new("ff02::1".parse()?, 5003, 0, index).into(),
        SocketAddrV6::new(link_local, 5004, 0, index).into(),
    ];
    for to in destinations {
        let source = sources[usize::from(to.is_ipv6())];
        let server = bind(receiver.space(), (unspecified(source), to.port()))?;
        let client = bind(sender.space(), (source, 0))?;
        client.set_broadcast(true)?;
        client.send_to(b"x", to)?;
        let (_, seen) = uninterrupted(|| server.recv_from(&mut [0])).context(to)?;
        ensure!(seen.ip() == source, "{to} sees {seen}");
    }
    Ok(())
}
