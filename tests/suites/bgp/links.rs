//! Sessions on a second link of a node, and what the node reports about them.
use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, NODES, REPAIR_TIMEOUT};
use lab::probe::ping;
use lab::{Result, wait};

use crate::bgp::router::{
    ASN, Bird, Frr, ROUTER_ASN, TIMEOUT, documented, prepared_nodes, wait_for_routes,
};

pub fn bird_reaches_pods_over_an_unnumbered_link() -> Result {
    let cluster = unnumbered()?;
    let config = format!(
        "log stderr all; protocol device {{}} protocol bfd {{}}\n{KERNEL}{}",
        documented("BIRD 2 on an unnumbered link")?
    );
    let _bird = Bird::with(cluster.fabric.space(), &config)?;
    expect_link_local_next_hops(&cluster)
}

/// FRR also uses the extended format of OPEN messages (RFC 9072).
pub fn frr_reaches_pods_over_an_unnumbered_link() -> Result {
    let cluster = unnumbered()?;
    let option = " neighbor fe80::11 extended-optional-parameters\n address-family";
    let config = documented("FRR on an unnumbered link")?.replacen(" address-family", option, 1);
    let _frr = Frr::with(cluster.fabric.space(), &config)?;
    expect_link_local_next_hops(&cluster)
}

const KERNEL: &str =
    "protocol kernel { ipv4 { export all; }; } protocol kernel { ipv6 { export all; }; }\n";

/// The router also has its link-local address on the uplink.
fn unnumbered() -> Result<Cluster> {
    let cluster = with_second_link("address = \"fe80::1%eth1\"\nbfd_milliseconds = 2500")?;
    sh(
        cluster.fabric.space(),
        "ip address add fe80::1/64 dev swp1 nodad; ip address add fe80::1/64 dev sw1 nodad",
    )?;
    sh(
        cluster.members[0].node.space(),
        "ip address add fe80::11/64 dev eth1 nodad",
    )?;
    Ok(cluster)
}

fn expect_link_local_next_hops(cluster: &Cluster) -> Result {
    let member = &cluster.members[0];
    wait_for_next_hop(cluster, "10.32.1.0/24", "via inet6 fe80::11 dev swp1")?;
    wait_for_next_hop(cluster, "fd32:0:0:1::/64", "via fe80::11 dev swp1")?;
    member.wait_for("BFD", |status| status["bgp"][0]["bfd"] == "up")?;
    let table = member.heddle("bgp").ok()?;
    ensure!(table.contains("fe80::1%eth1"), "{table}");
    // The replies use the uplink.
    for space in [cluster.fabric.space(), member.node.space()] {
        sh(
            space,
            "for f in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 >$f; done",
        )?;
    }
    let pod = member.add_pod("web")?;
    pod.addresses
        .iter()
        .try_for_each(|address| ping(cluster.fabric.space(), *address).map(drop))
}

pub fn next_hops_and_the_session_follow_the_addresses_of_the_link() -> Result {
    let cluster = with_second_link("address = \"198.51.100.1\"\nhold_seconds = 0")?;
    let member = &cluster.members[0];
    let (router, node) = (cluster.fabric.space(), member.node.space());
    sh(
        router,
        "ip address add 198.51.100.1/24 dev swp1; ip address add fd00:3::1/64 dev swp1 nodad",
    )?;
    // After a retransmission, TCP sends nothing new until it gets an acknowledgement.
    sh(
        node,
        "ip address add 198.51.100.11/24 dev eth1; ip route add 198.51.100.1 dev eth1 rto_min 60s",
    )?;
    let config = format!(
        "log stderr all; router id 192.0.1.1; protocol device {{}}\n{KERNEL}protocol bgp {{ local as {ROUTER_ASN};\n\
         neighbor range 198.51.100.0/24 as {ASN}; ipv4 {{ import all; export none; }}; ipv6 {{ import all; export none; }}; }}"
    );
    let _bird = Bird::with(router, &config)?;
    wait_for_warning(
        member,
        "gets no route to fd32:0:0:1::/64: this node has no IPv6 address on the link",
    )?;
    wait_for_next_hop(&cluster, "10.32.1.0/24", "via 198.51.100.11")?;
    // The next UPDATE is never acknowledged. The NOTIFICATION must neither wait for that nor for
    // the end of the connection.
    sh(
        router,
        "nft 'table ip loss {
            chain out { type filter hook output priority 0; ip daddr 198.51.100.11 drop; }
            chain in { type filter hook input priority 0; ip saddr 198.51.100.11 tcp flags fin drop; }
        }'",
    )?;
    sh(node, "ip address add fd00:3::11/64 dev eth1 nodad")?;
    wait_for_next_hop(&cluster, "fd32:0:0:1::/64", "via fd00:3::11")?;

    sh(
        node,
        "echo 1 >/proc/sys/net/ipv4/conf/eth1/promote_secondaries
        ip address add 198.51.100.12/24 dev eth1; ip address delete 198.51.100.11/24 dev eth1",
    )?;
    member.wait_for("end of the session", |status| {
        status["bgp"][0]["last_error"] == "this node no longer has the address 198.51.100.11"
    })?;
    wait_for_next_hop(&cluster, "10.32.1.0/24", "via 198.51.100.12")
}

pub fn session_without_routes_is_a_problem() -> Result {
    let mut cluster = prepared_nodes(ROUTER_ASN, |_| String::new())?;
    let config = format!(
        "log stderr all; protocol device {{}}\n\
         protocol bgp {{ local as {ROUTER_ASN}; neighbor 192.0.1.11 as {ASN}; ipv4 {{ import all; export none; }}; }}"
    );
    let _bird = Bird::with(cluster.fabric.space(), &config)?;
    let member = &mut cluster.members[0];
    sh(
        member.node.space(),
        r#"sed -i 's/"10\.32\.[^"]*", *//' /etc/heddle/*.toml"#,
    )?;
    member.start()?;
    wait_for_warning(
        member,
        "gets no route to fd32:0:0:1::/64: it does not accept IPv6 routes",
    )?;
    let output = member.heddle("bgp").output()?;
    ensure!(
        !output.status.success() && output.stdout.contains("gets no route"),
        "{output:?}"
    );
    Ok(())
}

/// The routes are repaired, give way to the bridge, and follow the CIDRs.
pub fn node_without_pods_rejects_packets_to_its_cidrs() -> Result {
    let mut cluster = prepared_nodes(ROUTER_ASN, |_| String::new())?;
    let _bird = Bird::start(&cluster, ROUTER_ASN, "")?;
    cluster.members[0].start()?;
    wait_for_routes(&cluster, &[1])?;
    let member = &cluster.members[0];
    let node = member.node.space();
    let expect_rejected = |expected: &[&str]| {
        wait::until(REPAIR_TIMEOUT, "unreachable routes", || {
            let routes = node.netlink()?.reject_routes()?;
            let found: Vec<_> = routes.iter().map(|route| route.dst.to_string()).collect();
            ensure!(found == expected, "{found:?}");
            Ok(())
        })
    };
    let own = ["10.32.1.0/24", "fd32:0:0:1::/64"];
    expect_rejected(&own)?;
    sh(
        node,
        "ip route flush type unreachable; ip -6 route flush type unreachable",
    )?;
    expect_rejected(&own)?;
    let pod = member.add_pod("web")?;
    for address in &pod.addresses {
        ping(cluster.fabric.space(), *address)?;
    }
    member.delete_pod(&pod.pod)?;
    cluster.write_nodes(&[("n1", NODES[0].1, 7)])?;
    expect_rejected(&["10.32.7.0/24", "fd32:0:0:7::/64"])?;

    let member = &mut cluster.members[0];
    member.stop(false)?;
    member.heddle("cleanup").ok()?;
    let left = member.node.space().netlink()?.reject_routes()?;
    ensure!(left.is_empty(), "{left:?}");
    Ok(())
}

/// Starts n1, whose `eth1` is connected to `swp1` of the router. Neither has an address.
fn with_second_link(peer: &str) -> Result<Cluster> {
    let mut cluster = Cluster::with(|_, _| {
        format!(
            "membership = \"static\"\ndirect_access = [\"0.0.0.0/0\", \"::/0\"]\n[bgp]\nasn = {ASN}\n[[bgp.peers]]\nasn = {ROUTER_ASN}\n{peer}"
        )
    })?;
    cluster.write_nodes(&NODES[..1])?;
    cluster.members[0].start()?;
    let (router, member) = (cluster.fabric.space(), &cluster.members[0]);
    // Only now is the process in the namespace of the node for certain.
    member.wait_ready(0)?;
    sh(
        router,
        &format!(
            "ip link add swp1 type veth peer name eth1 netns {}",
            member.pid()?
        ),
    )?;
    for (space, name) in [(router, "swp1"), (member.node.space(), "eth1")] {
        sh(
            space,
            &format!("ip link set {name} addrgenmode none; ip link set {name} up"),
        )?;
    }
    Ok(cluster)
}

fn wait_for_next_hop(cluster: &Cluster, prefix: &str, next_hop: &str) -> Result {
    let family = if prefix.contains(':') { 6 } else { 4 };
    wait::until(TIMEOUT, next_hop, || {
        let route = sh(
            cluster.fabric.space(),
            &format!("ip -{family} route show {prefix}"),
        )?;
        ensure!(
            route.contains(next_hop),
            "{route:?} {}",
            cluster.members[0].status()?["bgp"]
        );
        Ok(())
    })
}

fn wait_for_warning(member: &Member, text: &str) -> Result {
    member
        .wait_for(text, |status| status["warnings"].to_string().contains(text))
        .map(drop)
}
