//! Tests the `default_route` guard.
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{bail, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Internet, Member};
use lab::probe::{TcpEcho, ping, ping_within};
use lab::{Result, Space, wait};

use super::ports::exchange;
use super::{TIMEOUT, bind, expect_reported, expect_traced};

/// The timeout for pings that must get no answer.
const PATIENCE: Duration = Duration::from_millis(200);
const GUARD: &str = "default_route";
const PORT: u16 = 514;
/// Counts the packets for cluster addresses that the nodes send to the router itself. Packets that
/// merely cross a switch are not counted.
const COUNT_LEAKS: &str = "
    sysctl -qew net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0
    nft 'table ip seen { chain c { type filter hook prerouting priority 0; meta pkttype host ip daddr 10.32.0.0/16 counter; }; }'
    nft 'table ip6 seen { chain c { type filter hook prerouting priority 0; meta pkttype host ip6 daddr fd32::/48 counter; }; }'";

pub fn packets_for_absent_pods_stay_in_the_cluster() -> Result {
    let mut cluster = Cluster::fixed("")?;
    let client = cluster.members[0].add_pod("client")?;
    let server = cluster.members[2].add_pod("server")?;
    let pod = client.pod.space();
    let mut flows = Vec::new();
    for (own, peer) in client.addresses.iter().zip(&server.addresses) {
        let socket = bind(pod, (*own, 0))?;
        let listener = bind(server.pod.space(), (*peer, PORT))?;
        exchange(&socket, (*peer, PORT).into(), &listener, b"log")?;
        flows.push((socket, *peer));
    }
    // Collect addresses that no pod has. The first two belong to n2, which is on the direct path
    // and has no bridge yet. The other two belong to no node.
    let mut absent = Vec::<IpAddr>::new();
    for address in ["10.32.2.9", "fd32:0:0:2::9", "10.32.9.9", "fd32:0:0:9::9"] {
        absent.push(address.parse()?);
    }
    sh(cluster.fabric.space(), COUNT_LEAKS)?;
    for address in &absent {
        ensure!(ping_within(pod, *address, PATIENCE).is_err());
    }
    let first = &mut cluster.members[0];
    expect_reported(first, GUARD)?;
    expect_traced(
        first,
        &format!("{} {}", client.addresses[0], absent[2]),
        GUARD,
    )?;

    // A known node's subnet needs neither the daemon nor the table.
    first.stop(false)?;
    let host = first.node.space();
    sh(
        host,
        "ip link delete vxlan.heddle; nft delete table inet heddle",
    )?;
    for (established, peer) in &flows {
        established.send_to(b"log", (*peer, PORT))?;
        for sender in [pod, host] {
            ensure!(ping_within(sender, *peer, PATIENCE).is_err());
        }
    }
    let leaks = || {
        sh(
            cluster.fabric.space(),
            "nft list table ip seen; nft list table ip6 seen",
        )
    };
    let counters = leaks()?;
    ensure!(counters.matches("packets 0 ").count() == 2, "{counters}");

    // Without the guard, the same packets reach the router.
    sh(
        host,
        "ip route flush type unreachable; ip -6 route flush type unreachable",
    )?;
    for (_, peer) in &flows {
        ensure!(ping_within(pod, *peer, PATIENCE).is_err());
    }
    let counters = leaks()?;
    ensure!(!counters.contains("packets 0 "), "{counters}");
    Ok(())
}

pub fn host_sends_nothing_upstream_for_an_absent_member_also_after_a_restart() -> Result {
    let internet = Internet::new()?;
    let mut server = internet.server("server", 11)?;
    let mut absent = internet.server("absent", 12)?;
    server.init("--cidr 10.32.0.0/16")?;
    server.heddle("config set grace_seconds 1").ok()?;
    absent.join(&server)?;
    absent.wait_ready(1)?;
    // The subnet is also unreachable for a moment before it gets its route.
    server.wait_ready(1)?;
    let logs = absent.add_pod("logs")?.addresses[0];
    absent.stop(true)?;
    internet.fabric.plugged(&absent.node, false)?;
    let expect_rejection = |server: &Member| {
        let is_rejected = format!("ip route get {logs} 2>&1 | grep 'No route to host'");
        wait::until(wait::TIMEOUT * 2, "the unreachable route", || {
            sh(server.node.space(), &is_rejected)
        })
    };
    expect_rejection(&server)?;
    let trace = server.heddle(&format!("trace node {logs}")).output()?;
    ensure!(trace.stdout.contains("a node that is absent"), "{trace:?}");

    server.stop(false)?;
    sh(server.node.space(), "ip route flush type unreachable")?;
    server.start()?;
    expect_rejection(&server)?;

    // The route can precede the daemon's socket.
    server.wait_for("readiness", |status| status["ready"] == true)?;
    server.heddle("forget --force absent").ok()?;
    wait::until(wait::TIMEOUT * 2, "the default route", || {
        sh(
            server.node.space(),
            &format!("ip route get {logs} | grep 192.0.1.1"),
        )
    })
    .map(drop)
}

/// A site behind the router has addresses in the cluster CIDR.
pub fn only_heddles_own_replies_are_dropped_and_doctor_names_the_route() -> Result {
    let internet = Internet::new()?;
    let mut member = internet.server("server", 11)?;
    member.init("--cidr 10.32.0.0/12")?;
    let web = member.add_pod("web")?;
    let (host, router) = (member.node.space(), internet.fabric.space());
    let site = site_beside(web.addresses[0])?;
    let foreign = Space::bare("foreign")?;
    host.connect("docker0", None, &foreign, "eth0")?;
    host.configure("docker0", &["172.17.0.1/24"])?;
    foreign.configure("eth0", &["172.17.0.2/24"])?;
    foreign.route("0.0.0.0/0", "172.17.0.1")?;
    let own = web.addresses[0];
    sh(
        host,
        &format!(
            "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.forwarding=1
             nft 'table ip ports {{ chain c {{ type nat hook prerouting priority -100;
                 tcp dport 81 dnat to 172.17.0.2:80; tcp dport 82 dnat to {own}:80; }}; }}'"
        ),
    )?;
    let _servers = [
        TcpEcho::start(&foreign, "172.17.0.2:80".parse()?)?,
        TcpEcho::start(web.pod.space(), (own, 80).into())?,
    ];
    sh(router, &format!("ip address add {site}/32 dev lo"))?;
    let connect = |port: u16| {
        let to = format!("TCP:192.0.1.11:{port},bind={site},connect-timeout=1");
        sh(router, &format!("socat -u /dev/null {to}"))
    };
    wait::until(TIMEOUT, "the other program's port", || connect(81))?;
    sh(web.pod.space(), "sysctl -qw net.ipv4.tcp_synack_retries=0")?;
    ensure!(connect(82).is_err());

    // The warning must outlast the daemon's counters, and a replacement of the table.
    member.stop(false)?;
    sh(member.node.space(), "nft add chain inet heddle foreign")?;
    member.start()?;
    member.wait_ready(0)?;
    let subnet = site.to_string().replace(".0.1", ".0.0/24");
    let remedy = format!("ip route add {subnet} via 192.0.1.1 dev eth0");
    let findings = || member.heddle("doctor --json").output().map(|it| it.stdout);
    ensure!(findings()?.contains(&remedy), "{}", findings()?);
    let host = member.node.space();
    sh(host, "(echo flush ruleset; nft list ruleset) | nft -c -f -")?;
    sh(host, &remedy)?;
    wait::until(TIMEOUT, "Heddle's port", || connect(82))?;
    ensure!(!findings()?.contains(&remedy), "{}", findings()?);
    Ok(())
}

/// An address in 10.32.0.0/12, in the half that does not contain `own`.
fn site_beside(own: IpAddr) -> Result<IpAddr> {
    let IpAddr::V4(own) = own else {
        bail!("{own} is not an IPv4 address");
    };
    Ok([10, own.octets()[1] ^ 8, 0, 1].into())
}

pub fn host_reaches_an_overlapping_site_and_pods_need_a_route() -> Result {
    let internet = Internet::new()?;
    let mut member = internet.server("server", 11)?;
    member.init("--cidr 10.32.0.0/12")?;
    let client = member.add_pod("client")?;
    let (host, router) = (member.node.space(), internet.fabric.space());
    let own = client.addresses[0];
    let site = site_beside(own)?;
    sh(
        router,
        &format!("ip address add {site}/32 dev lo; ip route add {own} via 192.0.1.11"),
    )?;
    ping(host, site)?;
    ensure!(ping_within(client.pod.space(), site, PATIENCE).is_err());
    sh(host, &format!("ip route add {site} via 192.0.1.1"))?;
    wait::until(TIMEOUT, "reply", || ping(client.pod.space(), site))?;

    // A VPN takes over the default route.
    sh(host, "ip tuntap add vpn mode tun; ip link set vpn up")?;
    sh(host, "ip route add default dev vpn table 51")?;
    wait_for_exit(&member, "vpn")
}

/// The guests on the bridge use addresses in the cluster CIDR. This happens when the host's virtual
/// machines are nodes that run pods.
pub fn guests_of_a_bridged_uplink_are_not_guarded() -> Result {
    let cluster = Cluster::fixed("")?;
    let member = &cluster.members[0];
    let host = member.node.space();
    sh(
        host,
        "ip link add lan up type bridge nf_call_iptables 1 nf_call_ip6tables 1
         ip address add 203.0.113.2/24 dev lan
         ip route add default via 203.0.113.1 metric 2000",
    )?;
    let guests = [Space::bare("a")?, Space::bare("b")?];
    for (guest, n) in guests.iter().zip(1..) {
        host.connect(&format!("guest{n}"), Some("lan"), guest, "eth0")?;
        let addresses = [format!("10.32.40.{n}/24"), format!("fd32:0:0:40::{n}/64")];
        guest.configure("eth0", &[&addresses[0], &addresses[1]])?;
    }
    wait_for_exit(member, "lan")?;
    ping(&guests[0], "10.32.40.2".parse()?)?;
    ping(&guests[0], "fd32:0:0:40::2".parse()?)?;
    // The rules survive saving and loading.
    sh(host, "(echo flush ruleset; nft list ruleset) | nft -c -f -").map(drop)
}

fn wait_for_exit(member: &Member, interface: &str) -> Result {
    let listed = format!("nft list chain inet heddle forward | grep 'oifname \"{interface}\"'");
    wait::until(TIMEOUT, "rule for the exit", || {
        sh(member.node.space(), &listed)
    })
    .map(drop)
}
