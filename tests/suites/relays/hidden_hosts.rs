//! What works for hosts behind NAT, and what their relay cannot do.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::ensure;
use lab::Result;
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::nat::{FIRST_HOST, Nat};
use lab::overlay::{Member, Placed, wait_for_route};
use lab::probe::{Capture, TcpEcho, exchange, ping_within};

use super::{Homes, address_on_tunnel, block, expect_output, untrusted_internet};
use crate::anywhere::expect_connectivity;
use crate::flows::cluster::expect_nodes;
use crate::join::expect_refusal;

pub fn relay_connects_hidden_hosts_and_sees_no_plaintext() -> Result {
    let mut homes = Homes::new(Nat::Random)?;
    // As Docker and ufw set it.
    sh(homes.server.node.space(), "ip6tables -P FORWARD DROP")?;
    homes.form_cluster()?;
    let [server, a, b] = homes.members();
    wait_for_route(a, b, &["server"])?;
    let (client, web) = (
        a.add_pod("client")?,
        b.add_pod_with_args("web", "IgnoreUnknown=1;K8S_POD_NAME=web")?,
    );
    // The relay is a node too, and so learns the addresses with the names.
    for member in [a, server] {
        expect_output(member, "names", &web.addresses[1].to_string())?;
    }

    let capture = Capture::start(server.node.space(), None)?;
    for address in &web.addresses {
        let echo = TcpEcho::start(web.pod.space(), (*address, 0).into())?;
        exchange(client.pod.space(), echo.address(), &[7; 20_000])?;
    }
    let captured = capture.frames()?.concat();
    ensure!(captured.len() > 200_000, "{} bytes", captured.len());
    let secrets = client
        .addresses
        .iter()
        .chain(&web.addresses)
        .map(octets)
        .chain([vec![7; 16]]);
    for secret in secrets {
        // Four random bytes can match once.
        let count = captured
            .windows(secret.len())
            .filter(|part| *part == secret)
            .count();
        ensure!(
            count <= usize::from(secret.len() == 4),
            "{secret:?}: {count} times"
        );
    }
    transit_addresses_are_confined(&homes, &web)?;

    expect_nodes(a, &["a", "b", "server"])?;
    a.heddle("cluster status").ok()?;
    expect_output(
        a,
        "peers",
        "b: through server, because both nodes are behind NAT",
    )?;
    expect_output(
        a,
        &format!("trace node {}", web.addresses[0]),
        "forwards it encrypted",
    )?;
    expect_refusal(a, "token create", "behind NAT")?;
    expect_refusal(server, "electors add a", "a is behind NAT")
}

/// The relay reaches no pod under another name and no port of a host, and no pod reaches a transit
/// address.
fn transit_addresses_are_confined(homes: &Homes, web: &Placed) -> Result {
    let [server, a, b] = homes.members().map(|member| member.node.space());
    let (target, transit) = (web.addresses[1], address_on_tunnel(b, "fd68")?);
    let capture = Capture::start(web.pod.space(), Some("eth0"))?;
    let forged = [address_on_tunnel(a, "fd00")?, address_on_tunnel(a, "fd68")?];
    let is_lost = |space, to| {
        ensure_fails(
            ping_within(space, to, Duration::from_millis(300)),
            Failure::TimedOut,
        )
    };
    for source in forged {
        // A rule before those of Heddle keeps the source.
        sh(
            server,
            &format!(
                "nft 'table ip6 forge {{ chain out {{ type nat hook postrouting priority 0; ip6 daddr {target} snat to {source}; }}; }}'"
            ),
        )?;
        is_lost(server, target)?;
        sh(server, "nft delete table ip6 forge; conntrack -F")?;
    }
    let mut sources = capture.stop()?.into_iter().filter_map(|packet| packet.ips);
    ensure!(!sources.any(|(source, _)| forged.contains(&source)));
    is_lost(server, transit)?;
    is_lost(web.pod.space(), transit)
}

fn octets(address: &IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().into(),
        IpAddr::V6(v6) => v6.octets().into(),
    }
}

/// The router forwards its ports to the first host, and two more hosts are behind the same router.
/// The first host trusts its own network, so it starts WireGuard only because its peers need it.
pub fn neighbours_use_their_local_addresses() -> Result {
    let internet = untrusted_internet()?;
    let (mut first, site) = internet.home("first", 10, Nat::Forwarded)?;
    let (mut a, mut b) = (
        Member::unconfigured(&site.fabric, "a", FIRST_HOST + 1)?,
        Member::unconfigured(&site.fabric, "b", FIRST_HOST + 2)?,
    );
    let (mut away, _site) = internet.home("away", 20, Nat::Random)?;
    first.init("--public-address 192.0.2.10")?;
    let set_ipv6 = |member: &Member, value| {
        sh(
            member.node.space(),
            &format!("echo {value} >/proc/sys/net/ipv6/conf/default/disable_ipv6"),
        )
    };
    set_ipv6(&away, 1)?;
    expect_refusal(&away, &away.join_command(&first)?, "IPv6 is disabled")?;
    set_ipv6(&away, 0)?;
    for member in [&mut a, &mut b, &mut away] {
        member.join(&first)?;
    }
    wait_for_route(&a, &b, &[])?;
    wait_for_route(&a, &first, &[])?;
    wait_for_route(&a, &away, &["first"])?;
    expect_connectivity(&[&first, &a, &b, &away])
}

/// The relay has the MTU of a cloud, one router that of DS-Lite, and one host too little for IPv6
/// in two tunnels.
pub fn small_mtus_and_host_firewalls_are_no_obstacle() -> Result {
    let mut homes = Homes::new(Nat::Random)?;
    for (space, link, mtu) in [
        (homes.server.node.space(), "eth0", 1460),
        (homes.internet.fabric.space(), "sw1", 1460),
        (homes.sites[0].router(), "wan", 1452),
        (homes.internet.fabric.space(), "sw2", 1452),
        (homes.b.node.space(), "eth0", 1400),
        (homes.sites[1].router(), "sw1", 1400),
    ] {
        sh(space, &format!("ip link set {link} mtu {mtu}"))?;
    }
    for member in [&homes.a, &homes.b] {
        let rules = "type filter hook input priority 0; iifname { lo, cbr0 } accept; ct state != { established, related } drop";
        sh(
            member.node.space(),
            &format!("nft 'table inet host {{ chain input {{ {rules}; }}; }}'"),
        )?;
    }
    homes.form_cluster()?;
    expect_connectivity(&homes.members())?;
    block(homes.server.node.space(), "udp dport { 7947, 7950 }")?;
    expect_output(
        &homes.a,
        "doctor --json",
        "packets from this node to UDP port 7950 of server are lost",
    )
}
