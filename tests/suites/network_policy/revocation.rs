//! Existing connections that a change of the policies forbids, with and without the fast path.
use std::io::{Read, Write};
use std::net::{IpAddr, TcpStream, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::failure::{Failure, ensure_fails};
use lab::overlay::Placed;
use lab::probe::{LossMeter, UdpEcho, ping, uninterrupted};
use lab::{Result, repeat_during};
use serde_json::json;

use crate::network_policy::TIMEOUT;
use crate::network_policy::testbed::{Testbed, policy};

/// Round trips that make a connection busy enough for the fast path.
const ROUND_TRIPS: usize = 160;
/// The time without a datagram after which a server is considered cut off. It sends every
/// millisecond.
const SILENCE: Duration = Duration::from_millis(300);

pub fn revoked_connections_end() -> Result {
    end_revoked_connections("fast_path = false")
}

pub fn revoked_connections_end_on_the_fast_path() -> Result {
    end_revoked_connections("fast_path = true")
}

/// As soon as a policy is applied, no packet of a forbidden connection arrives, and no other one
/// is lost.
fn end_revoked_connections(config: &str) -> Result {
    let testbed = Testbed::with(24, config)?;
    let server = testbed.add(0, "server", "app=server")?;
    let clients = [
        testbed.add(0, "near", "app=client")?,
        testbed.add(1, "far", "app=client")?,
    ];
    let friend = testbed.add(1, "friend", "app=friend")?;
    wait_for_fast_path(&testbed, config, [2, 2])?;
    // Pods and policies have separate watches, so the policy could overtake the addresses of the
    // friend.
    testbed.wait_until_applied()?;
    // A new IPv6 address is reachable only after the kernel has joined its solicited-node multicast
    // group.
    for address in &server.addresses {
        ping(friend.pod.space(), *address)?;
    }
    let _services = testbed.serve(&server, &[80])?;
    let addresses = server.addresses.iter();
    let echoes = addresses.map(|address| UdpEcho::start(server.pod.space(), (*address, 80).into()));
    let _echoes: Vec<_> = echoes.collect::<Result<_>>()?;
    let addresses = server.addresses.iter();
    let meters = addresses
        .clone()
        .map(|address| LossMeter::start(friend.pod.space(), (*address, 80).into()));
    let meters: Vec<_> = meters.collect::<Result<_>>()?;
    let ends = clients
        .iter()
        .flat_map(|client| addresses.clone().map(move |address| (client, *address)));
    let service = IpAddr::from([10, 96, 0, 1]);
    let rule = format!("ip daddr {service} dnat to {}", server.addresses[0]);
    let table = format!(
        "table ip s {{ chain c {{ type nat hook prerouting priority dstnat; {rule}; }}; }}"
    );
    testbed.members[0].node.command("nft").arg(table).ok()?;
    let (mut streams, mut sockets) = (Vec::new(), Vec::new());
    for (client, address) in ends.chain([(&clients[0], service)]) {
        let mut stream = client.pod.run(|| TcpStream::connect((address, 80)))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        // The server starts with a line.
        let mut byte = [0];
        while byte != *b"\n" {
            stream.read_exact(&mut byte)?;
        }
        let socket = open(client, address)?;
        for _ in 0..ROUND_TRIPS {
            stream.write_all(b"x")?;
            stream.read_exact(&mut [0])?;
            socket.send(b"x")?;
            uninterrupted(|| socket.recv(&mut [0]))?;
        }
        streams.push((address, stream));
        sockets.push((address, socket));
    }
    let allowed = json!([{"from": [{"podSelector": {"matchLabels": {"app": "friend"}}}]}]);
    let spec = json!({"podSelector": {"matchLabels": {"app": "server"}}, "ingress": allowed});
    testbed.objects.set("networkpolicies", policy("p", &spec));
    testbed.wait_until_applied()?;
    for (address, socket) in sockets {
        let echo = socket
            .send(b"x")
            .and_then(|_| uninterrupted(|| socket.recv(&mut [0])));
        ensure_fails(echo, Failure::Unreachable)
            .with_context(|| format!("UDP to {address} continues"))?;
    }
    for (address, mut stream) in streams {
        let echo = stream
            .write_all(b"x")
            .and_then(|()| uninterrupted(|| stream.read(&mut [0])));
        let error = echo
            .err()
            .with_context(|| format!("TCP to {address} continues"))?;
        ensure!(
            error.kind() == std::io::ErrorKind::ConnectionReset,
            "TCP to {address}: {error}"
        );
    }
    for meter in meters {
        let loss = meter.stop()?;
        ensure!(loss.lost.is_empty(), "an allowed connection: {loss:?}");
    }
    Ok(())
}

pub fn revoked_udp_servers_are_cut_off() -> Result {
    cut_off_udp_servers("fast_path = false")
}

pub fn revoked_udp_servers_are_cut_off_on_the_fast_path() -> Result {
    cut_off_udp_servers("fast_path = true")
}

/// A server that sends to its client all the time, while the client sends nothing: all packets are
/// replies.
fn cut_off_udp_servers(config: &str) -> Result {
    let testbed = Testbed::with(24, config)?;
    let server = testbed.add(0, "server", "app=server")?;
    let client = testbed.add(1, "client", "app=client")?;
    wait_for_fast_path(&testbed, config, [1, 1])?;
    let (mut senders, mut sockets) = (Vec::new(), Vec::new());
    for address in &server.addresses {
        let sender = server.pod.run(|| UdpSocket::bind((*address, 80)))?;
        sender.set_read_timeout(Some(TIMEOUT))?;
        let socket = open(&client, *address)?;
        for _ in 0..ROUND_TRIPS {
            socket.send(b"x")?;
            let (_, from) = uninterrupted(|| sender.recv_from(&mut [0]))?;
            sender.send_to(b"x", from)?;
            uninterrupted(|| socket.recv(&mut [0]))?;
        }
        senders.push((sender, socket.local_addr()?));
        sockets.push(socket);
    }
    let send = || {
        for (sender, to) in &senders {
            // A refused datagram causes an error of the next call.
            let _ = sender.send_to(b"x", to);
        }
        thread::sleep(Duration::from_millis(1));
        Ok(())
    };
    repeat_during(send, || {
        for socket in &sockets {
            uninterrupted(|| socket.recv(&mut [0])).context("without a policy")?;
        }
        let all = json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]});
        testbed.objects.set("networkpolicies", policy("p", &all));
        testbed.wait_until_applied()?;
        for socket in &sockets {
            socket.set_read_timeout(Some(SILENCE))?;
            let start = Instant::now();
            while uninterrupted(|| socket.recv(&mut [0])).is_ok() {
                ensure!(start.elapsed() < TIMEOUT, "the server is not cut off");
            }
        }
        Ok(())
    })
}

fn open(client: &Placed, server: IpAddr) -> Result<UdpSocket> {
    let any: IpAddr = if server.is_ipv4() {
        [0; 4].into()
    } else {
        [0; 16].into()
    };
    let socket = client.pod.run(|| UdpSocket::bind((any, 0)))?;
    client.pod.run(|| socket.connect((server, 80)))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

/// Waits until the links of all pods have the fast path if `config` enables it.
fn wait_for_fast_path(testbed: &Testbed, config: &str, pods: [u64; 2]) -> Result {
    for (member, pods) in testbed.members.iter().zip(pods) {
        if config == "fast_path = true" {
            member.wait_for("the fast path", |status| {
                status["fast_path"]["links"] == pods
            })?;
        }
    }
    Ok(())
}
