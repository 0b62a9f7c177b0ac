//! Plain packets stay on the link on which their peer was trusted: inside its VPN, and out of a
//! network that a host has moved to.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::kubernetes::{FakeApiServer, FakeObjects, node};
use lab::overlay::{Internet, Machine, Member, Place, Placed};
use lab::probe::{Capture, LossMeter, UdpEcho, ping, ping_within};
use lab::releases::{PREVIOUS, Programs};
use lab::vpn::{Client, Vpn, is_for_container};
use lab::{Daemon, Result, Space, Trust, wait};

/// For pings that must get no answer.
const PATIENCE: Duration = Duration::from_millis(200);

/// Two hosts in a VPN, each with a container.
struct Pair {
    internet: Internet,
    vpn: Vpn,
    server: Member,
    home: Member,
    web: Placed,
    client: Placed,
    _server_tunnel: Daemon,
    /// `None` while the VPN on `home` is stopped.
    tunnel: Option<Daemon>,
}

impl Pair {
    /// `start` starts the daemons of `server` and `home`, whose VPN is up.
    fn new(
        client: Client,
        config: Option<&str>,
        start: impl FnOnce(&Internet, [&mut Member; 2]) -> Result,
    ) -> Result<Self> {
        let internet = Internet::new()?;
        let vpn = Vpn::new(client)?;
        let host = |name, number| match config {
            Some(config) => Member::new(&internet.fabric, name, 1, number, config),
            None => internet.server(name, number),
        };
        let (mut server, mut home) = (host("server", 11)?, host("home", 12)?);
        let server_tunnel = vpn.connect(server.node.space(), 1)?;
        let tunnel = vpn.connect(home.node.space(), 2)?;
        start(&internet, [&mut server, &mut home])?;
        server.wait_ready(1)?;
        home.wait_ready(1)?;
        Ok(Self {
            web: server.add_pod("web")?,
            client: home.add_pod("client")?,
            tunnel: Some(tunnel),
            _server_tunnel: server_tunnel,
            internet,
            vpn,
            server,
            home,
        })
    }

    fn with_gossip(client: Client, underlay: &str) -> Result<Self> {
        Self::new(client, None, |_, [server, home]| {
            server.init(&format!("--cidr 10.32.0.0/12 --underlay {underlay}"))?;
            let join = format!("{} --underlay {underlay}", home.join_command(server)?);
            home.heddle(&join).ok()?;
            home.start()
        })
    }

    fn sh(&self, script: &str) -> Result {
        sh(self.home.node.space(), script).map(drop)
    }

    fn expect_answer(&self) -> Result {
        wait::until(wait::TIMEOUT, "an answer", || {
            ping(self.client.pod.space(), self.web.addresses[0]).map(drop)
        })
    }

    /// Fails if a packet of the container or of its host leaves the VPN, during `fault` or after it.
    fn expect_no_leak(&mut self, fault: impl FnOnce(&mut Self) -> Result) -> Result {
        let capture = Capture::start(self.internet.fabric.space(), None)?;
        let target = (self.web.addresses[0], 514).into();
        let sender = LossMeter::start(self.client.pod.space(), target)?;
        fault(self)?;
        sender.wait_for_datagrams(100)?;
        // Whether the VPN still delivers it makes no difference.
        let _ = ping_within(self.home.node.space(), self.web.addresses[0], PATIENCE);
        drop(sender);
        assert_eq!(capture.stop()?.into_iter().find(is_for_container), None);
        Ok(())
    }

    fn wait_for_outage(&self) -> Result {
        let is_reported = |status: &serde_json::Value| {
            let problems = status["problems"].to_string();
            problems.contains("server: it is trusted only through the VPN")
        };
        self.home.wait_for("the outage", is_reported).map(drop)
    }

    fn restart_vpn(&mut self) -> Result {
        self.tunnel = None;
        self.tunnel = Some(self.vpn.connect(self.home.node.space(), 2)?);
        self.expect_answer()
    }
}

pub fn peer_stays_in_a_recreated_vpn_without_daemon_and_table() -> Result {
    let mut pair = Pair::with_gossip(Client::SingleAddress, "wg0")?;
    pair.restart_vpn()?;
    pair.home.stop(false)?;
    pair.restart_vpn()?;
    pair.home.start()?;
    pair.home.wait_ready(1)?;
    pair.expect_no_leak(|pair| {
        pair.home.stop(true)?;
        pair.sh("nft flush ruleset; ip route flush dev wg0")
    })?;
    pair.expect_no_leak(|pair| {
        pair.home.start()?;
        pair.wait_for_outage()
    })?;
    pair.sh("ip route add 10.8.0.0/24 dev wg0")?;
    pair.expect_answer()
}

pub fn host_sends_nothing_outside_for_an_address_of_no_node() -> Result {
    let pair = Pair::with_gossip(Client::SingleAddress, "wg0")?;
    pair.expect_answer()?;
    let capture = Capture::start(pair.internet.fabric.space(), None)?;
    let nobody = [10, 47, 255, 9].into();
    assert!(ping_within(pair.home.node.space(), nobody, PATIENCE).is_err());
    assert_eq!(capture.stop()?.into_iter().find(is_for_container), None);
    pair.sh("nft list chain inet heddle vpn-only | grep 'local counter packets [1-9]'")
}

/// The kernel doesn't enforce the link of an FDB entry for IPv6.
pub fn peer_stays_in_an_ipv6_vpn() -> Result {
    let mut pair = Pair::with_gossip(Client::Tailscale, "fd7a:115c:a1e0::/48")?;
    pair.expect_answer()?;
    pair.expect_no_leak(|pair| {
        pair.home.stop(false)?;
        pair.sh("ip -6 route flush table 52")
    })?;
    pair.sh("nft list chain inet heddle vpn-only | grep 'pinned6 counter packets [1-9]'")
}

/// Without `underlay`, the daemon falls back to the default route's interface.
pub fn kubernetes_node_waits_for_its_vpn_also_after_a_restart() -> Result {
    // The protection must not depend on that guard.
    let config = "membership = \"kubernetes\"\nkubeconfig = \"/etc/heddle/kubeconfig\"\ndisabled_guards = [\"default_route\"]";
    let mut pair = Pair::new(Client::SingleAddress, Some(config), |internet, members| {
        let api = SocketAddr::from(([192, 0, 1, 1], 8000));
        let nodes = BTreeMap::from([
            node("server", "10.8.0.1", "10.32.1.0/24"),
            node("home", "10.8.0.2", "10.32.2.0/24"),
        ]);
        FakeApiServer::start_with(internet.fabric.space(), api, nodes, &FakeObjects::default())?;
        for member in members {
            let kubeconfig = FakeApiServer::kubeconfig(api);
            member
                .node
                .run(|| fs::write("/etc/heddle/kubeconfig", kubeconfig))?;
            member.start()?;
        }
        Ok(())
    })?;
    pair.expect_answer()?;
    pair.expect_no_leak(|pair| {
        pair.tunnel = None;
        pair.wait_for_outage()?;
        pair.home.stop(false)?;
        pair.home.start()?;
        pair.wait_for_outage()
    })?;
    pair.restart_vpn()
}

pub fn upgrade_and_return_over_a_vpn_lose_nothing() -> Result {
    let (old, new) = (Programs::of_release(PREVIOUS)?, Programs::current()?);
    let mut pair = Pair::new(Client::WgQuick, None, |_, [server, home]| {
        old.install(server)?;
        old.install(home)?;
        server.init("--underlay wg0")?;
        home.join(server).map(drop)
    })?;
    let echo = UdpEcho::start(pair.web.pod.space(), (pair.web.addresses[0], 0).into())?;
    pair.expect_answer()?;
    let interval = Duration::from_millis(20);
    let meter = LossMeter::start_at(interval, pair.client.pod.space(), echo.address())?;
    for (programs, is_pinned) in [(&new, true), (&old, false)] {
        for member in [&mut pair.home, &mut pair.server] {
            programs.install(member)?;
            member.stop(false)?;
            member.start()?;
            member.wait_ready(1)?;
            let fdb = sh(member.node.space(), "bridge fdb show dev vxlan.heddle")?;
            ensure!(fdb.contains("via wg0") == is_pinned, "{fdb}");
            meter.wait_for_datagrams(10)?;
        }
    }
    let loss = meter.stop()?;
    ensure!(loss.lost.is_empty(), "{loss:?}");
    pair.restart_vpn()?;
    // The previous release removes the routes that only this one wants.
    pair.sh("! ip route show type unreachable | grep .")
}

pub fn moved_host_sends_nothing_until_a_peer_answers() -> Result {
    let internet = Internet::new()?;
    let mut server = internet.server("server", 11)?;
    let place = |number| Place { switch: 1, number };
    let mut laptop = Machine::new(&internet.fabric, "laptop", place(12));
    laptop.boot()?;
    server.init("")?;
    laptop.member_mut()?.join(&server)?;
    laptop.member()?.wait_ready(1)?;
    let web = server.add_pod("web")?;
    let client = laptop.member()?.add_pod("client")?;
    let reaches_web = |from: &Space| {
        wait::until(wait::TIMEOUT, "an answer", || {
            ping(from, web.addresses[0]).map(drop)
        })
    };
    reaches_web(client.pod.space())?;
    let wait_for_hold = |laptop: &Machine| {
        laptop.member()?.wait_for("the hold", |status| {
            let problems = status["problems"].to_string();
            problems.contains("address has changed to 192.0.1.77")
        })
    };

    // Whoever has the server's address in the new network does not answer gossip.
    server.pause(true)?;
    laptop.move_to(place(77))?;
    wait_for_hold(&laptop)?;
    let capture = Capture::start(internet.fabric.space(), None)?;
    for is_restarted in [false, true] {
        if is_restarted {
            laptop.stop(false)?;
            laptop.member_mut()?.start()?;
            wait_for_hold(&laptop)?;
        }
        for sender in [client.pod.space(), laptop.member()?.node.space()] {
            ensure!(ping_within(sender, web.addresses[0], PATIENCE).is_err());
        }
    }
    let is_for_web = |packet: &lab::probe::Packet| {
        let is_from_laptop = packet
            .ips
            .is_some_and(|(from, _)| from.to_string() == "192.0.1.77");
        packet.ips.is_some_and(|(_, to)| to == web.addresses[0])
            || is_from_laptop && packet.vxlan.is_some()
    };
    assert_eq!(capture.stop()?.into_iter().find(is_for_web), None);

    // At its old address, the laptop needs no answer.
    laptop.move_to(place(12))?;
    reaches_web(client.pod.space())?;
    server.pause(false)?;
    laptop.move_to(place(78))?;
    reaches_web(client.pod.space())
}

/// The host's public address is 192.0.1.11.
pub fn running_node_keeps_its_private_address_and_doctor_says_how_to_change_it() -> Result {
    let internet = Internet::new()?;
    let mut host = internet.server("host", 11)?;
    host.node.space().set_trust(Trust::AsConfigured);
    let space = host.node.space();
    sh(
        space,
        "ip -4 address flush eth0; ip address add 192.168.128.11/17 dev eth0",
    )?;
    host.init("--underlay eth0")?;
    sh(
        host.node.space(),
        "ip address add 192.0.1.11/24 dev eth0; ip route replace default via 192.0.1.1",
    )?;
    host.stop(false)?;
    host.start()?;
    ensure!(host.wait_ready(0)?["endpoints"][0] == "192.168.128.11");
    let remedy = "heddle config set --force underlay 192.0.1.11";
    let findings = host.heddle("doctor --json").output()?.stdout;
    ensure!(findings.contains(remedy), "{findings}");

    host.heddle("config set underlay 192.168.128.11").ok()?;
    let findings = host.heddle("doctor --json").output()?.stdout;
    ensure!(!findings.contains(remedy), "{findings}");
    Ok(())
}
