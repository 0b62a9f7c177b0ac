//! Hosts that meet in a VPN, or merely have one.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Internet, Machine, Member, Place};
use lab::probe::{Capture, TcpEcho, ping, ping_within};
use lab::vpn::{Client, Vpn, is_for_container};
use lab::{Result, Space, wait};
use nix::sys::socket::{setsockopt, sockopt};

use crate::join::expect_refusal;

/// For pings that must get no answer.
const PATIENCE: Duration = Duration::from_millis(200);
/// The mark of tailscaled's sockets.
const BYPASS_MARK: u32 = 0x80000;

pub fn traffic_stays_in_the_vpn_and_hosts_boot_without_it() -> Result {
    let internet = Internet::new()?;
    let vpn = Vpn::new(Client::Tailscale)?;
    let mut server = internet.server("server", 11)?;
    let mut home = Machine::new(
        &internet.fabric,
        "home",
        Place {
            switch: 2,
            number: 12,
        },
    );
    home.boot()?;
    let _server_tunnel = vpn.connect(server.node.space(), 1)?;
    let tunnel = vpn.connect(home.member()?.node.space(), 2)?;
    let capture = Capture::start(internet.fabric.space(), None)?;
    server.init("--underlay tailscale0")?;
    home.member_mut()?.join(&server)?;
    home.member()?.wait_ready(1)?;
    let web = server.add_pod("web")?;
    let client = home.member()?.add_pod("client")?;
    ping(client.pod.space(), web.addresses[0])?;
    wait::until(wait::TIMEOUT, "the promise of the elector", || {
        home.sh("grep -r '\"is_claim_kept\":true' /var/lib/heddle")
    })?;

    // The VPN withdraws its routes, but keeps its addresses.
    home.sh("ip route flush table 52; ip -6 route flush table 52")?;
    // Until the daemon reacts, the VPN's link may still deliver this.
    let _ = ping_within(client.pod.space(), web.addresses[0], PATIENCE);
    wait::until(wait::TIMEOUT, "the outage in doctor", || {
        let findings = home.member()?.heddle("doctor --json").output()?.stdout;
        let text = "only through the VPN tailscale0, which has no route to 100.64.0.1";
        ensure!(findings.contains(text), "{findings}");
        Ok(())
    })?;

    drop(tunnel);
    home.power_off()?;
    home.boot()?;
    home.member_mut()?.start()?;
    let member = home.member()?;
    let pod = member.node.pod("alone")?;
    wait::until(wait::TIMEOUT, "a container", || member.attach(&pod, ""))?;
    ping(pod.space(), "192.0.1.1".parse()?)?;
    for sender in [pod.space(), member.node.space()] {
        ensure!(ping_within(sender, web.addresses[0], PATIENCE).is_err());
    }

    let _tunnel = vpn.connect(member.node.space(), 2)?;
    member.wait_ready(1)?;
    ping(pod.space(), web.addresses[0])?;
    assert_eq!(capture.stop()?.into_iter().find(is_for_container), None);

    // `leave` removes only the setting that the operator has not written.
    member.delete_pod(&pod)?;
    server.delete_pod(&web.pod)?;
    for (host, is_kept) in [(member, false), (&server, true)] {
        host.heddle("leave --force").ok()?;
        assert_eq!(has_underlay(host)?, is_kept);
    }
    Ok(())
}

pub fn single_address_vpn_confines_traffic_but_allows_other_routes() -> Result {
    let internet = Internet::new()?;
    let vpn = Vpn::new(Client::SingleAddress)?;
    let mut server = internet.server("server", 11)?;
    let mut home = internet.server("home", 12)?;
    let _server_tunnel = vpn.connect(server.node.space(), 1)?;
    let _tunnel = vpn.connect(home.node.space(), 2)?;
    let capture = Capture::start(internet.fabric.space(), None)?;
    server.init("--underlay wg0")?;
    home.join(&server)?;
    home.wait_ready(1)?;
    let client = home.add_pod("client")?;

    // Before its first container, the server has no route to its own pod CIDR.
    let status = server.wait_ready(1)?;
    let cidr = status["pod_cidrs"][0].as_str().unwrap_or_default();
    let unused = cidr.replace(".0/24", ".9").parse()?;
    ensure!(ping_within(client.pod.space(), unused, PATIENCE).is_err());

    let web = server.add_pod("web")?;
    let host = home.node.space();
    let reaches = |address| {
        wait::until(wait::TIMEOUT, "an answer", || {
            ping(client.pod.space(), address)
        })
    };
    reaches(web.addresses[0])?;

    // Another program creates a network in the cluster's range.
    let guest = Space::bare("guest")?;
    host.connect("guests", None, &guest, "eth0")?;
    host.configure("guests", &["10.42.0.1/24"])?;
    guest.configure("eth0", &["10.42.0.2/24"])?;
    guest.route("0.0.0.0/0", "10.42.0.1")?;
    reaches("10.42.0.2".parse()?)?;

    sh(host, "ip route flush dev wg0")?;
    // Until the daemon reacts, the VPN's link may still deliver this.
    let _ = ping_within(client.pod.space(), web.addresses[0], PATIENCE);

    // The administrator leads this member's address through a second link.
    host.connect("wg1", None, server.node.space(), "wg1")?;
    for (space, peer) in [(host, 1), (server.node.space(), 2)] {
        sh(
            space,
            &format!("ip link set wg1 up; ip route add 10.8.0.{peer} dev wg1"),
        )?;
    }
    wait::until(wait::TIMEOUT, "the path without a VPN", || {
        sh(
            host,
            "bridge fdb show dev vxlan.heddle | grep 'dst 10.8.0.1 self'",
        )
    })?;
    assert_eq!(capture.stop()?.into_iter().find(is_for_container), None);
    Ok(())
}

pub fn containers_keep_the_internet_during_an_outage() -> Result {
    let internet = Internet::new()?;
    let vpn = Vpn::new(Client::WgQuick)?;
    let mut laptop = internet.server("laptop", 12)?;
    let tunnel = vpn.connect(laptop.node.space(), 2)?;
    laptop.init("--underlay wg0")?;
    let web = laptop.add_pod("web")?;
    let outside = "192.0.1.1".parse()?;
    let expect_internet =
        |what| wait::until(wait::TIMEOUT, what, || ping(web.pod.space(), outside));
    drop(tunnel);
    laptop.wait_for("the outage", |status| status["ready"] == false)?;

    let host = laptop.node.space();
    sh(
        host,
        "ip link delete eth0; sysctl -qw net.ipv4.ip_forward=0 net.ipv4.conf.default.forwarding=0",
    )?;
    internet
        .fabric
        .space()
        .connect("wifi", Some("sw2"), host, "wlan0")?;
    host.configure("wlan0", &["192.0.2.12/24"])?;
    host.route("0.0.0.0/0", "192.0.2.1")?;
    expect_internet("the internet by Wi-Fi")?;

    laptop.stop(false)?;
    sh(
        laptop.node.space(),
        "nft flush ruleset; iptables -P FORWARD DROP",
    )?;
    laptop.start()?;
    expect_internet("the internet after a restart").map(drop)
}

pub fn small_mtu_is_reported() -> Result {
    let internet = Internet::new()?;
    let vpn = Vpn::new(Client::WgQuick)?;
    let mut server = internet.server("server", 11)?;
    let mut home = internet.server("home", 12)?;
    let _server_tunnel = vpn.connect(server.node.space(), 1)?;
    let _tunnel = vpn.connect(home.node.space(), 2)?;
    server.init("--underlay wg0")?;

    let remedy = "raise that MTU to 1330";
    sh(home.node.space(), "ip link set wg0 mtu 1329")?;
    let dual_stack =
        "init --no-install --node-name home --underlay wg0 --cidr 10.32.0.0/12,fd00:32::/48";
    expect_refusal(&home, dual_stack, remedy)?;
    let joined = home.heddle(&home.join_command(&server)?).output()?;
    ensure!(
        joined.status.success() && joined.stderr.contains(remedy),
        "{joined:?}"
    );
    sh(home.node.space(), "ip link set wg0 mtu 1330")?;
    // Remove `underlay`, so that the daemon has to find the VPN's interface itself.
    sh(
        home.node.space(),
        "sed -i /^underlay/d /etc/heddle/heddle.toml",
    )?;
    home.start()?;
    home.wait_ready(1)?;
    home.add_pod("web")?;

    sh(home.node.space(), "ip link set wg0 mtu 1280")?;
    home.wait_for(remedy, |status| {
        status["ready"] == false && status["problems"].to_string().contains(remedy)
    })?;
    let findings = home.heddle("doctor --json").output()?.stdout;
    ensure!(findings.contains(remedy), "{findings}");
    sh(home.node.space(), "ip link set wg0 mtu 1420")?;
    home.wait_ready(1).map(drop)
}

/// The router at home gives the laptop an address of the LAN inside its VPN.
pub fn laptop_is_not_tied_to_its_vpn() -> Result {
    let internet = Internet::new()?;
    let vpn = Vpn::new(Client::WgQuick)?;
    let mut server = internet.server("server", 11)?;
    let mut laptop = internet.server("laptop", 12)?;
    vpn.hub.connect("lan", None, server.node.space(), "eth1")?;
    vpn.hub.configure("lan", &["10.8.0.254/24"])?;
    sh(&vpn.hub, "sysctl -qw net.ipv4.conf.lan.proxy_arp=1")?;
    server.node.space().configure("eth1", &["10.8.0.1/24"])?;
    server.init("--underlay eth1")?;
    let tunnel = vpn.connect(laptop.node.space(), 2)?;
    laptop.join(&server)?;
    ensure!(!has_underlay(&laptop)?);
    laptop.wait_for("the VPN", |status| status["underlay"] == "wg0")?;
    drop(tunnel);
    laptop
        .wait_for("the other uplink", |status| status["underlay"] == "eth0")
        .map(drop)
}

pub fn init_avoids_the_tailscale_range() -> Result {
    let internet = Internet::new()?;
    let vpn = Vpn::new(Client::Tailscale)?;
    let server = internet.server("server", 11)?;
    let _tunnel = vpn.connect(server.node.space(), 1)?;
    server.node.space().route("10.0.0.0/8", "192.0.1.1")?;
    let output = server.heddle("init --no-install --node-name server").ok()?;
    ensure!(output.contains("range is 198.18.0.0/15, fd00:"), "{output}");
    Ok(())
}

pub fn tailscale_connects_but_does_not_tunnel_through_the_overlay() -> Result {
    expect_marked_packets("")
}

pub fn tailscale_does_not_tunnel_through_wireguard() -> Result {
    expect_marked_packets("--encrypt")
}

fn expect_marked_packets(init_options: &str) -> Result {
    let internet = Internet::new()?;
    let vpn = Vpn::new(Client::Tailscale)?;
    let mut server = internet.server("server", 11)?;
    let mut home = internet.server("home", 12)?;
    let _server_tunnel = vpn.connect(server.node.space(), 1)?;
    let _tunnel = vpn.connect(home.node.space(), 2)?;
    server.init(format!("--underlay tailscale0 {init_options}").trim())?;
    home.join(&server)?;
    home.wait_ready(1)?;
    server.wait_ready(1)?;
    let web = server.add_pod("web")?;
    let local = home.add_pod("local")?;
    let echo = TcpEcho::start(web.pod.space(), (web.addresses[0], 80).into())?;
    let host = home.node.space();
    let capture = Capture::start(internet.fabric.space(), None)?;

    // SOL_SOCKET is 1, and SO_MARK is 36.
    let proxied = format!(
        "socat -u /dev/null TCP:{},connect-timeout=5,setsockopt-listen=1:36:i{BYPASS_MARK}",
        echo.address()
    );
    wait::until(wait::TIMEOUT, "a marked connection", || sh(host, &proxied))?;
    ensure!(is_datagram_dropped(host, web.addresses[0], BYPASS_MARK)?);
    ensure!(!is_datagram_dropped(host, local.addresses[0], BYPASS_MARK)?);
    ensure!(!is_datagram_dropped(
        host,
        web.addresses[0],
        BYPASS_MARK | 0x10_0000
    )?);
    assert_eq!(capture.stop()?.into_iter().find(is_for_container), None);

    // A subnet router enables forwarding, which cannot cost tailscale0 a default route.
    sh(
        host,
        "sysctl -qw net.ipv6.conf.all.forwarding=1 net.ipv6.conf.tailscale0.accept_ra=1",
    )?;
    let findings = home.heddle("doctor --json").output()?.stdout;
    for text in ["accept_ra", "would have left the VPN"] {
        ensure!(!findings.contains(text), "{findings}");
    }
    let status = home.heddle("status").output()?.stdout;
    let relies_on_vpn = status.contains("relies on the VPN tailscale0");
    ensure!(relies_on_vpn == init_options.is_empty(), "{status}");
    Ok(())
}

pub fn other_vpns_leave_the_mark_of_tailscale_alone() -> Result {
    let internet = Internet::new()?;
    let vpn = Vpn::new(Client::WgQuick)?;
    let mut server = internet.server("server", 11)?;
    let _tunnel = vpn.connect(server.node.space(), 1)?;
    server.init("--underlay wg0")?;
    let rules = sh(server.node.space(), "nft list table inet heddle")?;
    ensure!(!rules.contains("0x00080000"), "{rules}");
    Ok(())
}

/// Whether a rule of the sender drops a datagram from a socket with this mark.
fn is_datagram_dropped(sender: &Space, to: IpAddr, mark: u32) -> Result<bool> {
    let socket = sender.run(|| UdpSocket::bind("0.0.0.0:0"))?;
    setsockopt(&socket, sockopt::Mark, &mark)?;
    match socket.send_to(b"probe", (to, 41641)) {
        Ok(_) => Ok(false),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(true),
        Err(error) => Err(error.into()),
    }
}

fn has_underlay(host: &Member) -> Result<bool> {
    let config = sh(host.node.space(), "cat /etc/heddle/heddle.toml")?;
    Ok(config.lines().any(|line| line.starts_with("underlay")))
}
