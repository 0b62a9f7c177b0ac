//! Hosts and containers with several addresses.

use std::net::{IpAddr, Ipv6Addr, UdpSocket};

use anyhow::Context;
use lab::inspect::sh;
use lab::probe::{TcpEcho, UdpEcho, exchange, exchange_datagram, uninterrupted};
use lab::{Result, Space, wait};

use super::cluster;
use super::containers::{Containers, Party};

const PORT: u16 = 7000;

/// The server leaves the source of its replies to the kernel, and the clients accept only that
/// which they have asked.
pub fn udp_replies_come_from_the_asked_address() -> Result {
    let cluster = cluster("")?;
    let [n1, _, n3] = &cluster.members[..] else {
        unreachable!()
    };
    let mut all = Containers::default();
    let mapping = format!(r#"{{"hostPort": {PORT}, "containerPort": {PORT}, "protocol": "udp"}}"#);
    all.connect(n1, "echo", "back:internal")?;
    all.connect_with(
        n1,
        "echo",
        "front",
        "",
        &format!(r#"{{"portMappings": [{mapping}]}}"#),
    )?;
    all.connect(n1, "echo", "side")?;
    all.connect(n1, "near", "back:internal,front,side")?;
    all.connect(n3, "far", "back:internal,front,side")?;
    let server = all["echo"].space();
    let _echo = UdpEcho::start(server, (Ipv6Addr::UNSPECIFIED, PORT).into())?;
    let expect_reply = |client: &Space, address: IpAddr| {
        wait::until(wait::TIMEOUT, "reply", || {
            exchange_datagram(client, (address, PORT).into(), b"hello")
        })
    };
    for address in Party::new(server, "")?.addresses {
        for client in [
            all["near"].space(),
            all["far"].space(),
            n1.node.space(),
            n3.node.space(),
        ] {
            expect_reply(client, address)?;
        }
    }
    for address in ["192.0.1.11", "fd00:1::11"] {
        expect_reply(cluster.fabric.space(), address.parse()?)?;
        expect_reply(all["near"].space(), address.parse()?)?;
    }

    // A server with a socket for each address chooses the right source itself, also for a client
    // that asks all from one port.
    let client = all["near"].pod.run(|| UdpSocket::bind("[::]:0"))?;
    client.set_read_timeout(Some(wait::TIMEOUT))?;
    for address in Party::new(server, "")?.addresses {
        let echo = UdpEcho::start(server, (address, PORT + 1).into())?;
        client.send_to(b"hello", echo.address())?;
        let (_, source) = uninterrupted(|| client.recv_from(&mut [0; 8]))?;
        assert_eq!(source.ip().to_canonical(), address);
    }
    Ok(())
}

/// One peer has a direct route to the container, and the other one VXLAN.
pub fn hosts_connect_from_each_of_their_addresses() -> Result {
    let cluster = cluster("")?;
    let mut all = Containers::default();
    all.connect(&cluster.members[0], "web", "shop")?;
    let web = all["web"].space();
    let _echo = UdpEcho::start(web, (Ipv6Addr::UNSPECIFIED, PORT).into())?;
    for member in &cluster.members {
        let host = member.node.space();
        let further: [IpAddr; 2] = ["203.0.113.7".parse()?, "2001:db8::7".parse()?];
        for (source, destination) in further.into_iter().zip(all["web"].addresses()) {
            sh(host, &format!("ip address add {source} dev lo"))?;
            let replied = wait::until(wait::TIMEOUT, "reply", || {
                let socket = host.run(|| UdpSocket::bind((source, 0)))?;
                socket.connect((destination, PORT))?;
                socket.set_read_timeout(Some(wait::TIMEOUT / 30))?;
                socket.send(b"hello")?;
                Ok(uninterrupted(|| socket.recv(&mut [0; 8]))?)
            });
            replied.with_context(|| format!("from {source} of {}", host.name()))?;
        }
    }
    Ok(())
}

pub fn server_connects_back_to_a_client_with_two_interfaces() -> Result {
    let cluster = cluster("")?;
    let mut all = Containers::default();
    all.connect(&cluster.members[1], "near", "back")?;
    all.connect(&cluster.members[2], "far", "back")?;
    for network in ["front", "back"] {
        all.connect(&cluster.members[1], "app", network)?;
    }
    let listen =
        |name: &str| TcpEcho::start(all[name].space(), (Ipv6Addr::UNSPECIFIED, PORT).into());
    let _echoes = [listen("app")?, listen("near")?, listen("far")?];
    for server in ["near", "far"] {
        for address in all[server].addresses() {
            let seen = exchange(all["app"].space(), (address, PORT).into(), b"hello")?.seen;
            exchange(
                all[server].space(),
                (seen.ip().to_canonical(), PORT).into(),
                b"hello",
            )?;
        }
    }
    Ok(())
}
