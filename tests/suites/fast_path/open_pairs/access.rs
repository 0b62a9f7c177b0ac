//! Open pairs grant no access that the slow path refuses, and leave published ports to conntrack.
use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::{Context, bail, ensure};
use etherparse::PacketBuilder;
use itertools::iproduct;
use lab::inspect::sh;
use lab::overlay::{Cluster, NODES};
use lab::probe::{Tap, TcpEcho, UdpEcho, exchange, exchange_datagram, uninterrupted};
use lab::{Result, Space};
use netlink::Mac;

use super::pair::Pair;
use crate::fast_path::traffic::{DROP_INVALID, TIMEOUT, with_open_pairs};
use crate::networks::boundaries::expect_datagram;
use crate::networks::cluster;
use crate::networks::containers::{Container, Containers};

const FORBIDDEN: &[u8] = b"forbidden";
const ALLOWED: &[u8] = b"allowed";

/// Each network has a client on the first host. A container can join only 32 networks, so three
/// servers on the third host share them.
pub fn more_than_64_networks_are_open_and_isolated() -> Result {
    const SERVERS: usize = 3;
    const NETWORKS: usize = 66;
    let cluster = cluster("")?;
    let (member, mut all) = (&cluster.members[0], Containers::default());
    let server_of = |number: usize| format!("server{}", number % SERVERS);
    for first in 0..SERVERS {
        let numbers = (first..NETWORKS).step_by(SERVERS);
        let networks: Vec<_> = numbers.map(|number| format!("net{number}")).collect();
        all.connect(&cluster.members[2], &server_of(first), &networks.join(","))?;
    }
    for number in 0..NETWORKS {
        all.connect(member, &format!("client{number}"), &format!("net{number}"))?;
    }
    let mut listeners = Vec::new();
    for number in 0..SERVERS {
        let server = &all[&server_of(number)];
        listeners.push(Listener::bind(server.space(), server.ipv4())?);
    }
    for number in 0..NETWORKS {
        let client = &all[&format!("client{number}")];
        pair(client, &all[&server_of(number)], 0)?.wait_until_open(member)?;
        for offset in 1..SERVERS {
            listeners[(number + offset) % SERVERS].send(client.space(), FORBIDDEN)?;
        }
    }
    for (number, listener) in listeners.iter().enumerate() {
        listener.send(all[&format!("client{number}")].space(), ALLOWED)?;
        listener.expect_only_allowed()?;
    }
    Ok(())
}

/// `app` is an open pair with `web`, shares only a port list with `db`, and nothing with `blog`.
pub fn port_lists_and_other_networks_stay_closed() -> Result {
    const LIST: &str = "pg:5432:5432/udp";
    let cluster = cluster("")?;
    let (member, mut all) = (&cluster.members[0], Containers::default());
    all.connect(member, "app", &format!("shop,{LIST}"))?;
    for host in [0, 2] {
        let [web, blog, db] = ["web", "blog", "db"].map(|name| format!("{name}{host}"));
        let server_host = &cluster.members[host];
        all.connect(server_host, &web, "shop")?;
        all.connect(server_host, &blog, "blog")?;
        all.connect(server_host, &db, LIST)?;
        let app = &all["app"];
        for family in 0..2 {
            pair(app, &all[&web], family)?.wait_until_open(member)?;
            let listed = SocketAddr::new(all[&db].addresses()[family], 5432);
            Pair::on_port(app.space(), all[&db].space(), listed)?
                .ensure_tracked(&server_host.node)?;
            for other in [&all[&blog], &all[&db]] {
                for (from, to) in [(app, other), (other, app)] {
                    let address = to.addresses()[family].to_string();
                    expect_datagram(from.space(), &address, to.space(), false)?;
                }
            }
        }
    }
    Ok(())
}

/// A container leaves its network, and a container of another network takes its addresses. The
/// first datagrams after that ADD must be judged by the new network.
pub fn reused_addresses_inherit_nothing() -> Result {
    let cluster = cluster("")?;
    let (member, mut all) = (&cluster.members[0], Containers::default());
    for network in ["shop", "blog"] {
        all.connect(member, &format!("{network}-near"), network)?;
        all.connect(&cluster.members[2], &format!("{network}-far"), network)?;
    }
    let mut addresses = String::new();
    for (number, network) in ["shop", "blog"].repeat(2).into_iter().enumerate() {
        let name = format!("tenant{number}");
        all.connect_with(member, &name, network, &addresses, "{}")?;
        all.expect_matrix()?;
        for (place, host) in [("near", 0), ("far", 2)] {
            let peer = &all[&format!("{network}-{place}")];
            pair(peer, &all[&name], number / 2)?.wait_until_open(&cluster.members[host])?;
        }
        addresses = all.disconnect(&name, network)?;
    }
    Ok(())
}

/// The forger, its victim and the receivers are all open pairs with each other.
pub fn forged_frames_are_dropped() -> Result {
    let (cluster, pods) = with_open_pairs(Cluster::fixed("")?)?;
    let (member, forger) = (&cluster.members[0], &pods[0]);
    let (victim, near) = (member.add_pod("victim")?, member.add_pod("near")?);
    let own_mac = mac_of(forger.pod.space(), "eth0")?;
    let victim_mac = mac_of(victim.pod.space(), "eth0")?;
    let unknown_mac = Mac::from([2, 0, 0, 0, 0, 7]);
    let gateway_mac = mac_of(member.node.space(), "cbr0")?;
    let tap = Tap::open_for_sending(forger.pod.space(), "eth0")?;
    let receivers = [
        (&near, mac_of(near.pod.space(), "eth0")?),
        (&near, gateway_mac),
        (&pods[2], gateway_mac),
    ];
    for ((receiver, next_hop), family) in iproduct!(receivers, 0..2) {
        let (space, address) = (receiver.pod.space(), receiver.addresses[family]);
        for sender in [forger, &victim] {
            Pair::new(sender.pod.space(), space, address)?.wait_until_open(member)?;
        }
        let listener = Listener::bind(space, address)?;
        let (own, stolen) = (forger.addresses[family], victim.addresses[family]);
        for (mac, source, payload) in [
            (own_mac, stolen, FORBIDDEN),
            (victim_mac, stolen, FORBIDDEN),
            (victim_mac, own, FORBIDDEN),
            (unknown_mac, own, FORBIDDEN),
            (own_mac, own, ALLOWED),
        ] {
            tap.send(&listener.frame([mac, next_hop], source, payload)?)?;
        }
        listener.expect_only_allowed()?;
    }
    Ok(())
}

fn mac_of(space: &Space, link: &str) -> Result<Mac> {
    let link = space.netlink()?.link(link)?.context("no such link")?;
    link.mac.context("the link has no MAC")
}

/// The clients are open pairs with the server, so its replies must not bypass the reverse NAT.
pub fn published_ports_work_as_on_the_slow_path() -> Result {
    const PORTS: &str = r#"{"portMappings": [
        {"hostPort": 8080, "containerPort": 80, "protocol": "tcp"},
        {"hostPort": 8080, "containerPort": 80, "protocol": "udp"}]}"#;
    let cluster = cluster("")?;
    let (member, mut all) = (&cluster.members[0], Containers::default());
    sh(member.node.space(), DROP_INVALID)?;
    all.connect(member, "near", "heddle")?;
    all.connect(&cluster.members[2], "far", "heddle")?;
    all.connect_with(member, "server", "heddle", "", PORTS)?;
    let (server, clients) = (&all["server"], [&all["near"], &all["far"]]);
    let _tcp = TcpEcho::start(server.space(), "[::]:80".parse()?)?;
    let _udp = UdpEcho::start(server.space(), "[::]:80".parse()?)?;
    let seen_addresses = || -> Result<Vec<IpAddr>> {
        let mut seen = Vec::new();
        for (client, family) in iproduct!(clients, 0..2) {
            for to in [
                SocketAddr::new(NODES[0].1[family].parse()?, 8080),
                SocketAddr::new(server.gateways()[family], 8080),
                SocketAddr::new(server.addresses()[family], 80),
            ] {
                exchange_datagram(client.space(), to, b"published")?;
                seen.push(exchange(client.space(), to, &[7; 100_000])?.seen.ip());
            }
        }
        Ok(seen)
    };
    for (client, family) in iproduct!(clients, 0..2) {
        pair(client, server, family)?.wait_until_open(member)?;
    }
    let with_open_pairs = seen_addresses()?;
    // No host masquerades a connection to the gateway of another host.
    let to_gateway = (server.gateways()[0], 8080).into();
    let remote = exchange(all["far"].space(), to_gateway, b"remote")?;
    assert_eq!(remote.seen.ip().to_canonical(), all["far"].ipv4());
    for member in &cluster.members {
        member.close_open_pairs()?;
    }
    assert_eq!(with_open_pairs, seen_addresses()?);
    Ok(())
}

fn pair(client: &Container, server: &Container, family: usize) -> Result<Pair> {
    Pair::new(client.space(), server.space(), server.addresses()[family])
}

/// A UDP socket that gets forbidden datagrams first, and then an allowed one.
struct Listener(UdpSocket);

impl Listener {
    fn bind(space: &Space, address: IpAddr) -> Result<Self> {
        let socket = space.run(|| UdpSocket::bind((address, 0)))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self(socket))
    }

    fn send(&self, sender: &Space, payload: &[u8]) -> Result {
        let socket = sender.run(|| UdpSocket::bind("[::]:0"))?;
        socket.send_to(payload, self.0.local_addr()?)?;
        Ok(())
    }

    /// A frame with a datagram for this socket. `macs` are its source and its destination.
    fn frame(&self, macs: [Mac; 2], source: IpAddr, payload: &[u8]) -> Result<Vec<u8>> {
        let target = self.0.local_addr()?;
        let ethernet = PacketBuilder::ethernet2(macs[0].bytes(), macs[1].bytes());
        let packet = match (source, target.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => ethernet.ipv4(from.octets(), to.octets(), 64),
            (IpAddr::V6(from), IpAddr::V6(to)) => ethernet.ipv6(from.octets(), to.octets(), 64),
            _ => bail!("{source} and {target} have different families"),
        };
        let mut frame = Vec::new();
        packet.udp(7000, target.port()).write(&mut frame, payload)?;
        Ok(frame)
    }

    fn expect_only_allowed(&self) -> Result {
        let mut buffer = [0; 16];
        let (length, sender) = uninterrupted(|| self.0.recv_from(&mut buffer))?;
        ensure!(
            buffer[..length] == *ALLOWED,
            "a forbidden datagram from {sender} has reached {}",
            self.0.local_addr()?
        );
        Ok(())
    }
}
