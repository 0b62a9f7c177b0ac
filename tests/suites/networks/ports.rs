//! Tests networks that allow only some ports. Real connections are checked against this rule: the
//! client must be in the network of the server's address, and on both of their hosts, that network or
//! another limited one that they share must allow the port.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::thread;

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, gossip_config};
use lab::probe::{TcpEcho, UdpEcho, exchange, exchange_datagram};
use lab::{Result, releases, wait};
use netlink::nft::{self, Element, Family, Key, Table, Transaction};
use socket2::{Domain, Socket, Type};

use super::containers::{Containers, SILENCE};
use super::{cluster, started};
use lab::releases::Programs;

const NETWORKS: [&str; 3] = ["heddle", "pg", "metrics"];
const PORTS: [u16; 3] = [5432, 8001, 53];
/// The port lists to test. Each entry has the list as a suffix for the network's name, followed by
/// the TCP ports and the UDP ports from [`PORTS`] that it allows.
const LISTS: [List; 5] = [
    ("", &PORTS, &PORTS),
    (":5432", &[5432], &[]),
    (":5432:53/udp", &[5432], &[53]),
    (":8000-8099:8001/udp", &[8001], &[8001]),
    (":53-5432:1-65535/udp", &[53, 5432], &PORTS),
];

type List = (&'static str, &'static [u16], &'static [u16]);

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
    (1..4).try_for_each(|seed| compare(&cluster, seed, None))
}

pub fn lists_hold_beside_the_previous_release() -> Result {
    let cluster = Cluster::new(&gossip_config(&["192.0.1.11"], "names = true"))?;
    Programs::of_release(releases::PREVIOUS)?.install(&cluster.members[2])?;
    let cluster = started(cluster)?;
    (5..7).try_for_each(|seed| compare(&cluster, seed, Some(2)))
}

/// Checks random lists, changes them in place, and checks again. `old_host` runs the previous
/// release, which does not combine lists.
fn compare(cluster: &Cluster, seed: u64, old_host: Option<usize>) -> Result {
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
    let first_lists = lists;
    let value = |host: usize, it: usize| format!("{}{}", NETWORKS[it], first_lists[host][it].0);
    let (mut all, mut placements) = (Containers::default(), Vec::new());
    for number in 0..8 {
        let (name, host) = (format!("s{seed}c{number}"), number % 3);
        // Some pairs share both limited networks, on one host and on two.
        let mut networks = if number < 4 {
            vec![1, 2]
        } else {
            vec![1 + choose(2), choose(3)]
        };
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
    for is_changed in [false, true] {
        if is_changed {
            for (member, of_host) in cluster.members.iter().zip(&mut lists) {
                for (network, list) in NETWORKS
                    .iter()
                    .zip(of_host)
                    .filter(|(_, it)| !it.0.is_empty())
                {
                    *list = LISTS[1 + choose(LISTS.len() - 1)];
                    change_list(member, network, list.0)?;
                }
            }
        }
        let (mut cells, mut expected) = (Vec::new(), BTreeSet::new());
        for (number, client) in placements.iter().enumerate() {
            for server in placements.iter().filter(|it| it.name != client.name) {
                for &network in &server.networks {
                    let (_, addresses) =
                        &all[&server.name].interfaces[&value(server.host, network)];
                    for (address, port, is_tcp) in
                        itertools::iproduct!(addresses, PORTS, [true, false])
                    {
                        let cell = (number, SocketAddr::new(address.ip(), port), is_tcp);
                        let has_port =
                            |(_, tcp, udp): List| if is_tcp { tcp } else { udp }.contains(&port);
                        let allows = |host: usize| {
                            let shared = client
                                .networks
                                .iter()
                                .filter(|it| server.networks.contains(it));
                            let mut others = shared
                                .map(|it| lists[host][*it])
                                .filter(|it| !it.0.is_empty());
                            has_port(lists[host][network])
                                || (Some(host) != old_host && others.any(has_port))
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
        expect_cells(&all, &placements, &cells, &expected)
            .with_context(|| format!("seed {seed}: {lists:?}"))?;
    }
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

/// Edits the files beside the leases, as `heddle networks create` does on a host with a runtime, and
/// waits for the daemon's rules.
fn change_list(member: &Member, network: &str, list: &str) -> Result {
    let script = format!(
        r#"sed -i 's|\.ports={network}:[^ ]*|.ports={network}{list}|' /var/lib/cni/networks/.heddle/.names/heddle/[0-9f]*
        curl -sSf --unix-socket /run/heddle/heddle.sock -H 'Content-Type: application/json' \
            -d '{{"addresses": [], "networks": "heddle"}}' http://localhost/networks"#
    );
    sh(member.node.space(), &script).map(drop)
}

/// A forbidden connection must never reach the server. Allowed connections are retried, because so
/// many simultaneous attempts can overflow a queue.
fn expect_cells(
    all: &Containers,
    placements: &[Placement],
    cells: &[Cell],
    expected: &BTreeSet<Cell>,
) -> Result {
    ensure!(!expected.is_empty() && expected.len() < cells.len());
    let mut missing = expected.clone();
    let mut leaks = BTreeSet::new();
    wait::until(wait::TIMEOUT, "the allowed connections", || {
        let (arrived, answered) = attempt(all, placements, cells)?;
        leaks.extend(&arrived - expected);
        missing = &missing - &answered;
        ensure!(missing.is_empty(), "{missing:?} are missing");
        Ok(())
    })?;
    ensure!(leaks.is_empty(), "{leaks:?} have arrived");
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
    let expect = |member: &Member, command: &str, text: &str| {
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

/// The set is filled directly, because that many datagrams would take too long.
pub fn full_flow_set_affects_one_network_and_is_reported() -> Result {
    let cluster = cluster("")?;
    let member = &cluster.members[1];
    let mut all = Containers::default();
    for (name, network) in itertools::iproduct!(["client", "server"], ["busy", "calm"]) {
        all.connect(
            member,
            &format!("{network}-{name}"),
            &format!("{network}:53/udp"),
        )?;
    }
    let flood = |port: u32| {
        Key::flow(
            ([10, 0, 0, (port >> 16) as u8], port as u16).into(),
            ([10, 0, 0, 9], 53).into(),
        )
    };
    let flows: Vec<Element> = (0..262_144).map(|port| flood(port).into()).collect();
    member.node.space().run(|| {
        let mut handle = nft::Handle::new()?;
        flows.chunks(4096).try_for_each(|batch| {
            let mut transaction = Transaction::new(Table::new(Family::Bridge, "heddle_networks"));
            transaction.add_elements("flows4-busy", batch);
            handle.commit(&transaction)
        })
    })?;
    let server = |name: &str| UdpEcho::start(all[name].space(), (all[name].ipv4(), 53).into());
    let (busy, calm) = (server("busy-server")?, server("calm-server")?);
    exchange_datagram(all["calm-client"].space(), calm.address(), b"hello")?;
    let socket = all["busy-client"]
        .space()
        .run(|| UdpSocket::bind("0.0.0.0:0"))?;
    socket.send_to(b"hello", busy.address())?;
    let warning = format!("replies from {} to new flows are dropped", busy.address());
    member
        .wait_for("the warning", |status| {
            status["warnings"].to_string().contains(&warning)
        })
        .map(drop)
}
