//! What lies beside the pairs of containers: hosts, the outside, and the bridge.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::Context;
use lab::failure::{Failure, ensure_fails};
use lab::inspect::sh;
use lab::overlay::Placed;
use lab::probe::{TcpEcho, exchange, ping, uninterrupted};
use lab::{Result, Space, wait};

use super::cluster;
use super::containers::{Containers, SILENCE};
use crate::multicast::groups::Listener;

const PORT: u16 = 7000;

/// Whether a datagram to an address arrives at `PORT` of a namespace. A reply could be dropped for
/// other reasons.
pub fn expect_datagram(from: &Space, destination: &str, to: &Space, arrives: bool) -> Result {
    let listener = to.run(|| UdpSocket::bind(("::", PORT)))?;
    listener.set_read_timeout(Some(SILENCE))?;
    let attempt = || -> Result {
        from.run(|| {
            let socket = UdpSocket::bind("[::]:0")?;
            socket.set_broadcast(true)?;
            socket.send_to(b"hello", (destination, PORT))
        })?;
        Ok(uninterrupted(|| listener.recv(&mut [0; 8])).map(drop)?)
    };
    let result = if arrives {
        wait::until(wait::TIMEOUT, "the datagram", attempt)
    } else {
        ensure_fails(attempt(), Failure::TimedOut)
    };
    result.with_context(|| format!("from {} to {destination} of {}", from.name(), to.name()))
}

/// The link-local address of an interface as a container writes it, as soon as it is usable.
pub fn link_local(space: &Space, interface: &str) -> Result<String> {
    let script = format!(
        "ip -6 -o address show dev {interface} scope link -tentative | grep -o 'fe80[^/]*'"
    );
    Ok(format!(
        "{}%eth0",
        wait::until(wait::TIMEOUT, &script, || sh(space, &script))?.trim()
    ))
}

pub fn hosts_and_published_ports_are_open_except_to_internal_networks() -> Result {
    let cluster = cluster("direct_access = [\"0.0.0.0/0\", \"::/0\"]")?;
    let outside = cluster.fabric.space();
    let mapping = |protocol| {
        format!(r#"{{"hostPort": {PORT}, "containerPort": {PORT}, "protocol": "{protocol}"}}"#)
    };
    let ports = format!(
        r#"{{"portMappings": [{}, {}]}}"#,
        mapping("tcp"),
        mapping("udp")
    );
    // With and without br_netfilter.
    for (member, number) in cluster.members.iter().zip([11, 12]) {
        let (mut all, host) = (Containers::default(), member.node.space());
        let remote = format!("remote{number}");
        all.connect(&cluster.members[2], &remote, "blog")?;
        for (name, networks) in [
            ("plain", "heddle"),
            ("blog", "blog"),
            ("db", "back:internal"),
            ("app", "back:internal"),
        ] {
            all.connect(member, name, networks)?;
        }
        let own = [format!("192.0.1.{number}"), format!("fd00:1::{number}")];
        link_local(all["db"].space(), "eth0")?;
        expect_datagram(all["db"].space(), &link_local(host, "cbr0")?, host, false)?;
        let mut targets = vec![
            ("192.0.1.1".to_owned(), outside),
            ("fd00:1::1".to_owned(), outside),
        ];
        targets.extend(
            all["db"]
                .gateways()
                .iter()
                .map(IpAddr::to_string)
                .chain(own.clone())
                .map(|address| (address, host)),
        );
        targets.extend(
            all[&remote]
                .gateways()
                .iter()
                .map(|address| (address.to_string(), cluster.members[2].node.space())),
        );
        for (address, space) in targets {
            expect_datagram(all["blog"].space(), &address, space, true)?;
            expect_datagram(all["db"].space(), &address, space, false)?;
        }
        for address in all["db"].addresses() {
            cluster
                .members
                .iter()
                .try_for_each(|member| ping(member.node.space(), address).map(drop))?;
        }
        let [plain, blog] = ["plain", "blog"].map(|name| all[name].ipv4());
        sh(
            outside,
            &format!(
                "for to in {plain} {blog}; do ip route add $to via {}; done",
                own[0]
            ),
        )?;
        expect_datagram(outside, &plain.to_string(), all["plain"].space(), true)?;
        expect_datagram(outside, &blog.to_string(), all["blog"].space(), false)?;

        all.connect_with(member, "app", "front", "", &ports)?;
        let _server = TcpEcho::start(all["app"].space(), SocketAddr::new("::".parse()?, PORT))?;
        expect_datagram(all["app"].space(), "192.0.1.1", outside, true)?;
        for address in &own {
            for client in ["plain", "blog", "app", &remote]
                .map(|name| all[name].space())
                .into_iter()
                .chain([outside, host])
            {
                exchange(client, SocketAddr::new(address.parse()?, PORT), b"hello")?;
            }
            expect_datagram(all["db"].space(), address, all["app"].space(), false)?;
        }
    }
    Ok(())
}

pub fn no_frame_bypasses_the_rules() -> Result {
    let cluster = cluster("multicast = true")?;
    let remote = cluster.members[2].add_pod("remote")?;
    for member in &cluster.members[..2] {
        let mut all = Containers::default();
        for (name, networks) in [
            ("plain", "heddle"),
            ("both", "heddle,blog"),
            ("shop", "shop"),
            ("blog", "blog"),
        ] {
            all.connect(member, name, networks)?;
        }
        let [both, shop] = ["both", "shop"].map(|name| Placed {
            pod: all[name].pod.clone(),
            addresses: all[name].addresses(),
        });
        let isolated = Listener::join(&shop, "239.1.1.1")?;
        Listener::join(&both, "239.1.1.1")?.wait_for(&remote)?;
        ensure_fails(isolated.receive(), Failure::TimedOut)?;
        for (from, to, arrives) in [
            ("plain", "both", true),
            ("plain", "shop", false),
            ("shop", "plain", false),
            ("blog", "shop", false),
        ] {
            let (sender, receiver) = (all[from].space(), all[to].space());
            link_local(sender, "eth0")?;
            for destination in [
                "255.255.255.255",
                "ff02::1%eth0",
                &link_local(receiver, "eth0")?,
            ] {
                expect_datagram(sender, destination, receiver, arrives)?;
            }
            // A container with CAP_NET_ADMIN chooses the MAC, and an address that no rule knows.
            let mac = sh(
                receiver,
                "ip address replace 203.0.113.9 dev eth0; ip -brief link show eth0 | grep -o '..:..:[0-9a-f:]*'",
            )?;
            for address in [all[to].ipv4().to_string(), "203.0.113.9".into()] {
                for mac in [mac.trim(), "ff:ff:ff:ff:ff:ff"] {
                    sh(
                        sender,
                        &format!(
                            "ip address flush to 203.0.113.9; ip route replace {address} dev eth0; ip neighbour replace {address} lladdr {mac} dev eth0"
                        ),
                    )?;
                    expect_datagram(sender, &address, receiver, arrives)?;
                }
            }
        }
    }
    Ok(())
}
