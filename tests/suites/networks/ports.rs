//! Tests networks that allow only some ports. Real connections are checked against this rule: the
//! client and the server must share a network, and that network must allow the port on both of
//! their hosts.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::thread;

use anyhow::ensure;
use lab::overlay::{Cluster, gossip_config};
use lab::probe::{TcpEcho, UdpEcho, exchange, exchange_datagram};
use lab::{Result, releases, wait};
use socket2::{Domain, Socket, Type};

use super::containers::{Containers, SILENCE};
use super::{cluster, started};
use lab::releases::Programs;

const NETWORKS: [&str; 3] = ["heddle", "pg", "metrics"];
const PORTS: [u16; 3] = [5432, 8001, 53];
/// The port lists to test. Each entry has the list as a suffix for the network's name, followed by
/// the TCP ports and the UDP ports from [`PORTS`] that it allows.
const LISTS: [(&str, &[u16], &[u16]); 5] = [
    ("", &PORTS, &PORTS),
    (":5432", &[5432], &[]),
    (":5432:53/udp", &[5432], &[53]),
    (":8000-8099:8001/udp", &[8001], &[8001]),
    (":53-5432:1-65535/udp", &[53, 5432], &PORTS),
];

/// One connection to try: the client's index, the server's address, and whether it uses TCP.
type Cell = (usize, SocketAddr, bool);

struct Placement {
    name: String,
    host: usize,
    /// Indexes into [`NETWORKS`], one for each interface.
    networks: Vec<usize>,
}

pub fn random_lists_give_the_expected_connectivity() -> Result {
    let cluster = cluster("")?;
    (1..5).try_for_each(|seed| compare(&cluster, seed))
}

pub fn lists_hold_beside_the_previous_release() -> Result {
    let cluster = Cluster::new(&gossip_config(&["192.0.1.11"], "names = true"))?;
    Programs::of_release(releases::PREVIOUS)?.install(&cluster.members[2])?;
    let cluster = started(cluster)?;
    (5..8).try_for_each(|seed| compare(&cluster, seed))
}

fn compare(cluster: &Cluster, seed: u64) -> Result {
    let mut hasher = DefaultHasher::new();
    let mut choose = |count: usize| {
        seed.hash(&mut hasher);
        hasher.finish() as usize % count
    };
    // The port lists, indexed by host and network. The default network has no list.
    let mut lists = [[LISTS[0]; 3]; 3];
    for of_host in &mut lists {
        of_host[1..].fill_with(|| LISTS[choose(LISTS.len())]);
    }
    let value = |host: usize, it: usize| format!("{}{}", NETWORKS[it], lists[host][it].0);
    let (mut all, mut placements) = (Containers::default(), Vec::new());
    for number in 0..8 {
        let (name, host) = (format!("s{seed}c{number}"), number % 3);
        let mut networks = vec![1 + choose(2), choose(3)];
        networks.dedup();
        for network in &networks {
            all.connect(&cluster.members[host], &name, &value(host, *network))?;
        }
        placements.push(Placement {
            name,
            host,
            networks,
        });
    }
    let (mut cells, mut expected) = (Vec::new(), BTreeSet::new());
    for (number, client) in placements.iter().enumerate() {
        for server in placements.iter().filter(|it| it.name != client.name) {
            for &network in &server.networks {
                let (_, addresses) = &all[&server.name].interfaces[&value(server.host, network)];
                for (address, port) in itertools::iproduct!(addresses, PORTS) {
                    for is_tcp in [true, false] {
                        let cell = (number, SocketAddr::new(address.ip(), port), is_tcp);
                        let allows = |host: usize| {
                            let (_, tcp, udp) = lists[host][network];
                            if is_tcp { tcp } else { udp }.contains(&port)
                        };
                        let is_allowed = client.networks.contains(&network)
                            && allows(client.host)
                            && allows(server.host);
                        expected.extend(is_allowed.then_some(cell));
                        cells.push(cell);
                    }
                }
            }
        }
    }
    ensure!(!expected.is_empty() && expected.len() < cells.len());
    // A forbidden connection must never reach the server. Allowed connections are retried, because
    // so many simultaneous attempts can overflow a queue.
    let mut missing = expected.clone();
    wait::until(wait::TIMEOUT, "the allowed connections", || {
        let (arrived, answered) = attempt(&all, &placements, &cells)?;
        let leaks = &arrived - &expected;
        assert!(leaks.is_empty(), "seed {seed}: {leaks:?} with {lists:?}");
        missing = &missing - &answered;
        ensure!(
            missing.is_empty(),
            "seed {seed}: {missing:?} with {lists:?}"
        );
        Ok(())
    })?;
    for Placement {
        name,
        host,
        networks,
    } in &placements
    {
        for network in networks {
            all.disconnect(name, &value(*host, *network))?;
        }
    }
    Ok(())
}

/// Tries all the connections in `cells` at once. Returns those that reach the server, and those
/// that get its answer.
fn attempt(
    all: &Containers,
    placements: &[Placement],
    cells: &[Cell],
) -> Result<(BTreeSet<Cell>, BTreeSet<Cell>)> {
    let mut servers = Vec::new();
    for (placement, port) in itertools::iproduct!(placements, PORTS) {
        let container = &all[&placement.name];
        let addresses = container.interfaces.values().flat_map(|(_, it)| it);
        for address in addresses.map(|it| (it.ip(), port)) {
            let bind = || Result::Ok((TcpListener::bind(address)?, UdpSocket::bind(address)?));
            servers.push(container.space().run(bind)?);
        }
    }
    let (mut arrived, mut answered) = (BTreeSet::new(), BTreeSet::new());
    // One client at a time, to stay below the limit of open files.
    for of_client in cells.chunk_by(|one, other| one.0 == other.0) {
        let client = of_client[0].0;
        let sockets = all[&placements[client].name].space().run(|| {
            let open = |&(_, to, is_tcp): &Cell| {
                let kind = if is_tcp { Type::STREAM } else { Type::DGRAM };
                let socket = Socket::new(Domain::for_address(to), kind, None)?;
                socket.set_nonblocking(true)?;
                // A non-blocking TCP connect fails with EINPROGRESS, so ignore errors.
                if socket.connect(&to.into()).is_ok() && !is_tcp {
                    socket.send(&[client as u8])?;
                }
                Result::Ok(socket)
            };
            of_client.iter().map(open).collect::<Result<Vec<_>>>()
        })?;
        thread::sleep(SILENCE);
        for (_, server) in &servers {
            server.set_nonblocking(true)?;
            let mut sender = [0];
            while let Ok((_, from)) = server.recv_from(&mut sender) {
                arrived.insert((sender[0].into(), server.local_addr()?, false));
                server.send_to(&sender, from)?;
            }
        }
        thread::sleep(SILENCE / 2);
        for (cell @ (_, _, is_tcp), socket) in of_client.iter().zip(sockets) {
            let has_answer = match is_tcp {
                true => socket.peer_addr().is_ok(),
                false => UdpSocket::from(socket).recv(&mut [0]).is_ok(),
            };
            answered.extend(has_answer.then_some(*cell));
        }
    }
    Ok((&arrived | &answered, answered))
}

/// Tests one client on the same host as the server, and one on another host. The server's host
/// lacks `br_netfilter`.
pub fn allowed_ports_work_and_others_are_explained() -> Result {
    const LIST: &str = "pg:5432:53/udp";
    let cluster = cluster("")?;
    let [_, local, remote] = &cluster.members[..] else {
        anyhow::bail!("three members");
    };
    let mut all = Containers::default();
    all.connect(local, "db", LIST)?;
    all.connect(local, "near", LIST)?;
    all.connect(remote, "far", "pg")?;
    let any = IpAddr::from(Ipv6Addr::UNSPECIFIED);
    let _tcp = TcpEcho::start(all["db"].space(), (any, 5432).into())?;
    let _udp = UdpEcho::start(all["db"].space(), (any, 53).into())?;
    for (client, address) in itertools::iproduct!(["near", "far"], all["db"].addresses()) {
        // Send enough data for TCP to reach the fast path, and for UDP to be fragmented.
        exchange(all[client].space(), (address, 5432).into(), &[7; 1 << 20])?;
        exchange_datagram(all[client].space(), (address, 53).into(), &[7; 4000])?;
    }
    let expect = |member: &lab::overlay::Member, command: &str, text: &str| {
        wait::until(wait::TIMEOUT, command, || {
            let output = member.heddle(command).output()?;
            ensure!(output.stdout.contains(text), "{output:?}");
            Ok(())
        })
    };
    expect(remote, "networks", "pg (ports 5432,53/udp)")?;
    expect(remote, "doctor", "ports differ")?;
    for (member, client) in [(local, "near"), (remote, "far")] {
        expect(member, &format!("trace {client} db:5432"), "5432 answers")?;
        expect(member, &format!("trace {client} db:80"), "port not allowed")?;
        let socket = all[client].space().run(|| UdpSocket::bind("0.0.0.0:0"))?;
        socket.send_to(b"hello", (all["db"].ipv4(), 5432))?;
        let flows = format!("flows --refused --pod {client}");
        expect(local, &flows, "port not allowed")?;
    }
    Ok(())
}

/// The bridge's nftables table remembers the UDP flow, and a restarted daemon must keep that entry.
pub fn stream_to_a_silent_client_survives_a_restart() -> Result {
    let mut cluster = cluster("")?;
    let member = &mut cluster.members[1];
    let mut all = Containers::default();
    all.connect(member, "server", "feed:53/udp")?;
    all.connect(member, "client", "feed:53/udp")?;
    let server = all["server"]
        .space()
        .run(|| UdpSocket::bind("0.0.0.0:53"))?;
    let client = all["client"].space().run(|| UdpSocket::bind("0.0.0.0:0"))?;
    server.set_read_timeout(Some(wait::TIMEOUT))?;
    client.set_read_timeout(Some(wait::TIMEOUT))?;
    client.send_to(b"subscribe", (all["server"].ipv4(), 53))?;
    let (_, subscriber) = server.recv_from(&mut [0; 16])?;
    member.stop(false)?;
    member.start()?;
    // Add a container, because that blocks until the new daemon has written its tables.
    member.wait_ready(2)?;
    all.connect(member, "later", "feed:53/udp")?;
    server.send_to(b"news", subscriber)?;
    ensure!(client.recv(&mut [0; 16])? == 4);
    Ok(())
}
