//! The commands of `docs/guides/migrate-from-weave-net.md`, run literally. Weave Net does not run:
//! the test creates what it leaves on a node.
use std::net::IpAddr;

use anyhow::{Context, ensure};
use lab::inspect::{ruleset, sh};
use lab::overlay::{Cluster, Member, Placed, gossip_config};
use lab::probe::ping;
use lab::{Result, guide};
use serde_json::json;

const GUIDE: &str = "migrate-from-weave-net";
/// The underlay addresses of the nodes.
const NODES: [&str; 3] = ["192.0.1.11", "192.0.1.12", "192.0.2.13"];
/// The names of Weave's policy sets contain characters that a shell interprets.
const POLICY_SET: &str = "weave-a;b|c(d$e*f";

/// Pods in Weave's network and in Heddle's reach each other until Weave's objects are removed.
pub fn commands_replace_weave_net() -> Result {
    let mut cluster = Cluster::new(&gossip_config(&NODES[..1], ""))?;
    let members = cluster.members.iter().enumerate();
    let old = members.map(|(index, member)| create_weave(member, index));
    let old: Vec<Placed> = old.collect::<Result<_>>()?;
    expect_connected(&old, &old)?;
    set_range(&cluster, "10.32.0.0/16", "10.32.0.0/12")?;
    let rejected = cluster.members[0].heddle("daemon").output()?.stderr;
    ensure!(rejected.contains("choose another range"), "{rejected}");
    set_range(&cluster, "10.32.0.0/12", "10.64.0.0/12")?;
    cluster.start()?;
    run(&cluster, "Install Heddle")?;
    cluster.ready()?;
    let new = cluster.pods()?;
    expect_connected(&new, &new)?;
    expect_connected(&old, &new)?;
    expect_connected(&new, &old)?;

    let listed = run(&cluster, "Replace the pods")?;
    ensure!(listed.lines().count() == NODES.len(), "{listed}");
    for placed in &old {
        sh(placed.pod.space(), "ip link delete eth0")?;
    }
    ensure!(run(&cluster, "Replace the pods")?.is_empty(), "pods remain");
    run(&cluster, "Remove Weave Net")?;
    for member in &cluster.members {
        let space = member.node.space();
        let state = sh(
            space,
            "ip link; ipset list -n; ls /etc/cni/net.d /opt/cni/bin /var/lib",
        )?;
        let state = state + &ruleset(space)?;
        ensure!(!state.to_lowercase().contains("weave"), "{state}");
    }
    expect_connected(&new, &new)
}

fn set_range(cluster: &Cluster, old: &str, new: &str) -> Result {
    let edit = format!("sed -i 's|{old}|{new}|' /etc/heddle/heddle.toml");
    let mut members = cluster.members.iter();
    members.try_for_each(|member| sh(member.node.space(), &edit).map(drop))
}

/// Creates the objects of Weave Net 2.8 on a node, with one pod.
fn create_weave(member: &Member, index: usize) -> Result<Placed> {
    let (own, space) = (index + 1, member.node.space());
    let conflist = json!({"cniVersion": "0.3.0", "name": "weave", "plugins": [
        {"name": "weave", "type": "weave-net", "hairpinMode": true},
        {"type": "portmap", "capabilities": {"portMappings": true}, "snat": true},
    ]});
    let others = NODES.iter().filter(|address| **address != NODES[index]);
    let flood: String = others
        .map(|address| {
            format!("bridge fdb append 00:00:00:00:00:00 dev vxlan-6784 dst {address}\n")
        })
        .collect();
    let pod = member.node.pod("weave")?;
    sh(
        space,
        &format!(
            "sysctl -qw net.ipv4.ip_forward=1\n\
             ip link add weave type bridge\n\
             ip link add vxlan-6784 up master weave type vxlan id 6784 dstport 6784 local {}\n\
             {flood}\
             ip address add 10.32.0.{own}/12 dev weave\n\
             ip link set weave up mtu 1376\n\
             iptables -t nat -N WEAVE\n\
             iptables -t nat -A POSTROUTING -j WEAVE\n\
             iptables -t nat -A WEAVE -s 10.32.0.0/12 -d 224.0.0.0/4 -j RETURN\n\
             iptables -t nat -A WEAVE ! -s 10.32.0.0/12 -d 10.32.0.0/12 -j MASQUERADE\n\
             iptables -t nat -A WEAVE -s 10.32.0.0/12 ! -d 10.32.0.0/12 -j MASQUERADE\n\
             iptables -N WEAVE-EXPOSE\n\
             iptables -A FORWARD -o weave -m comment --comment 'NOTE: this must go before -j KUBE-FORWARD' -j WEAVE-EXPOSE\n\
             iptables -A FORWARD -i weave ! -o weave -j ACCEPT\n\
             ipset create '{POLICY_SET}' hash:ip\n\
             ipset create weaver-no-masq-local hash:ip\n\
             iptables -N WEAVE-NPC-DEFAULT\n\
             iptables -A WEAVE-NPC-DEFAULT -m set --match-set '{POLICY_SET}' dst -j ACCEPT\n\
             mkdir /var/lib/weave\n\
             touch /var/lib/weave/weave-netdata.db /opt/cni/bin/weave-net /opt/cni/bin/weave-ipam\n\
             echo '{conflist}' >/etc/cni/net.d/10-weave.conflist",
            NODES[index]
        ),
    )?;
    let address = format!("10.32.1.{own}");
    // The first node stands for a host with Weave's Docker plugin.
    let prefix = if index == 0 { "vethwl" } else { "vethwepl" };
    let netns = pod.netns().display();
    sh(
        space,
        &format!(
            "ip link add {prefix}{own} up mtu 1376 master weave type veth peer name eth0 netns {netns}"
        ),
    )?;
    pod.space().configure("eth0", &[&format!("{address}/12")])?;
    pod.space().route("0.0.0.0/0", &format!("10.32.0.{own}"))?;
    Ok(Placed {
        pod,
        addresses: vec![address.parse()?],
    })
}

/// Runs the commands of a section on each node; returns their output.
fn run(cluster: &Cluster, heading: &str) -> Result<String> {
    let mut output = String::new();
    for block in guide::commands(GUIDE, heading)? {
        for member in &cluster.members {
            let path = std::env::var("PATH").unwrap_or_default();
            let mut command = member.node.command("sh");
            command.env("PATH", format!("/opt/cni:{path}"));
            output += &command.args(["-ec", &block]).ok()?;
        }
    }
    Ok(output)
}

fn expect_connected(from: &[Placed], to: &[Placed]) -> Result {
    for from in from {
        for to in to.iter().filter(|to| to.addresses != from.addresses) {
            let is_ipv4 = |ip: &&IpAddr| ip.is_ipv4();
            let ip = *to.addresses.iter().find(is_ipv4).context("no address")?;
            ping(from.pod.space(), ip)
                .with_context(|| format!("{} to {ip}", from.pod.node().name()))?;
        }
    }
    Ok(())
}
