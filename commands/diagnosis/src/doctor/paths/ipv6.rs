//! Finds peers that answer over IPv4 but not to the daemon's IPv6 probes.
//!
//! A host firewall may drop only the probes and still forward the containers' packets, so a ping
//! over the same path confirms the loss. Clusters are dual-stack by default, so a path that never
//! carried IPv6 and that no container tries to use is not an error.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use base::IpFamily::Ipv6;
use netlink::conntrack;
use node_api::config::Config;
use node_api::status::{Peer, Status};
use socket2::{Domain, Protocol, Socket, Type};

use crate::addresses::overlay_address;
use crate::doctor::problem::NodeProblem;

/// Together, the attempts outlast one retransmission of neighbour discovery.
const ATTEMPTS: usize = 4;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(400);
/// An ICMPv6 echo request. The kernel fills in the checksum (RFC 3542, section 3.1).
const ECHO_REQUEST: [u8; 8] = [128, 0, 0, 0, b'h', b'd', 0, 1];
const ECHO_REPLY_TYPE: u8 = 129;

/// Returns a problem for each peer that loses IPv6 probes.
pub fn problems(status: &Status, config: &Config) -> Vec<NodeProblem> {
    let affected = status.peers.iter().filter_map(|(name, peer)| {
        let cause = peer.ipv6_problem.as_ref()?;
        Some((name, peer, cause, overlay_address(&peer.pod_cidrs, Ipv6)?))
    });
    let targets: BTreeSet<IpAddr> = affected.clone().map(|(.., address)| address).collect();
    let Some(source) = overlay_address(&status.pod_cidrs, Ipv6).filter(|_| !targets.is_empty())
    else {
        return Vec::new();
    };
    // Without CAP_NET_RAW we cannot ping, so trust the daemon's finding.
    let answering = ping(source, &targets).unwrap_or_default();
    let awaited = awaited_servers().unwrap_or_default();
    let problems = affected.map(|(name, peer, cause, address)| {
        let is_on_peer = |server: &IpAddr| peer.pod_cidrs.iter().any(|cidr| cidr.contains(*server));
        if answering.contains(&address) {
            filtered_probes(name, config)
        } else if peer.has_had_ipv6 == Some(true) || awaited.iter().any(is_on_peer) {
            NodeProblem::error(name, cause, remedy(name, peer, address))
        } else {
            let text = format!("{cause}; no connection is waiting for IPv6");
            NodeProblem::warning(name, text, remedy(name, peer, address))
        }
    });
    problems.collect()
}

/// The IPv6 servers that recently failed to answer a TCP connection.
fn awaited_servers() -> netlink::Result<BTreeSet<IpAddr>> {
    let mut servers = BTreeSet::new();
    conntrack::Handle::new()?
        .unanswered(|entry| entry.responder.is_ipv6() && servers.insert(entry.responder))?;
    Ok(servers)
}

fn filtered_probes(name: &str, config: &Config) -> NodeProblem {
    NodeProblem::warning(
        name,
        "it answers pings over IPv6, but a firewall drops the daemon's IPv6 probes",
        format!(
            "on both nodes, allow UDP port {} from the cluster's IPv6 range",
            config.probe_port
        ),
    )
}

fn remedy(name: &str, peer: &Peer, address: IpAddr) -> String {
    let mut remedy = format!("run `heddle trace node {address}`, and `heddle doctor` on {name}");
    if let Some(endpoint) = peer.endpoint {
        remedy += &format!("; `ip route get {endpoint}` shows whether a VPN diverts the packets");
    }
    remedy
}

/// The targets that answer an echo request from `source`.
fn ping(source: IpAddr, targets: &BTreeSet<IpAddr>) -> io::Result<BTreeSet<IpAddr>> {
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
    socket.bind(&SocketAddr::new(source, 0).into())?;
    // The standard library's datagram calls also work on a raw socket.
    let socket = UdpSocket::from(socket);
    socket.set_read_timeout(Some(ATTEMPT_TIMEOUT))?;
    let mut answering = BTreeSet::new();
    let mut reply = [0; ECHO_REQUEST.len()];
    for _ in 0..ATTEMPTS {
        for target in targets.difference(&answering) {
            // A request that cannot be sent counts as lost.
            let _ = socket.send_to(&ECHO_REQUEST, SocketAddr::new(*target, 0));
        }
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        while answering.len() < targets.len() && Instant::now() < deadline {
            match socket.recv_from(&mut reply) {
                Ok((_, from)) if reply[0] == ECHO_REPLY_TYPE && targets.contains(&from.ip()) => {
                    answering.insert(from.ip());
                }
                Ok(_other) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
    }
    Ok(answering)
}
