//! The paths to the peers, as the daemon's probes measured them.
//!
//! If a peer does not respond, this check sends a probe over the underlay. The response shows whether the node, its daemon or
//! the path is at fault.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use node_api::channel::Kind;
use node_api::channel::probe::payload;
use node_api::config::{Config, MembershipKind};
use node_api::status::{Peer, PeerState, Relay, RelayCause, Status};

use super::context::Context;
use super::problem::Problem;

/// IPv6 needs 1280 bytes, and the headers of the tunnel up to 80.
const RAISE_MTU: &str = "raise the MTU of that link to 1360 or more, or let it pass fragments";
const UNDERLAY_TIMEOUT: Duration = Duration::from_millis(400);
/// The number of unreachable peers that are probed over the underlay, to bound the duration of the check.
const MAX_PROBED: usize = 3;
/// In bytes.
const PROBE_SIZE: u32 = 64;

pub fn check(context: &mut Context) -> Option<Vec<Problem>> {
    let status = context.status.as_ref().ok()?;
    let mut blockades = context.blockades.iter();
    let own_blockade = blockades.find(|blockade| blockade.is_certain && blockade.separates_nodes());
    let mut probed = 0;
    let mut problems = Vec::new();
    for (name, peer) in &status.peers {
        problems.extend(match peer.state {
            PeerState::Established if peer.is_direct_path_filtered => Some(Problem::warning(
                name,
                "packets with pod addresses are lost on the direct path, so VXLAN is used",
                "disable the source and destination check of the cloud network for both nodes, or allow the pod CIDRs, then systemctl restart heddle; or set \"routing\" to \"vxlan\"",
            )),
            PeerState::Established if peer.relay.is_some() && peer.reason.is_none() => {
                peer.relay.as_ref().map(|relay| relayed(name, relay))
            }
            PeerState::Established => unreachable_endpoint(name, peer)
                .or_else(|| small_mtu(name, peer, status)),
            // The daemon reports it as a problem of its own.
            PeerState::Failed => None,
            PeerState::Unreachable | PeerState::Down if own_blockade.is_some() => own_blockade.map(|blockade| Problem::error(
                name,
                format!("{}: the {} of this host refuses its packets", peer.state, blockade.chain()),
                blockade.commands().join("; "),
            )),
            // The daemon has removed its routes, and another host may have its address.
            PeerState::Down if peer.down_since.is_some() && peer.pod_cidrs.is_empty() => {
                let remedy = format!("start {name}; if it will never return: heddle forget {name}");
                Some(Problem::error(name, peer.reason.as_deref().unwrap_or("down"), remedy))
            }
            PeerState::Unreachable | PeerState::Down if probed < MAX_PROBED => {
                probed += 1;
                Some(unreachable(name, peer, context.config))
            }
            PeerState::Unreachable | PeerState::Down => Some(Problem::error(
                name,
                peer.state.to_string(),
                "heddle peers shows the reason",
            )),
            state => Some(Problem::warning(
                name,
                state.as_str(),
                "heddle peers shows the reason",
            )),
        });
    }
    Some(problems)
}

/// NAT on both sides is no fault.
fn relayed(name: &str, relay: &Relay) -> Problem {
    let text = format!("through {}, because {}", relay.node, relay.reason);
    match relay.cause {
        RelayCause::Blocked => {
            Problem::warning(name, text, "open this port and the next one on the path")
        }
        RelayCause::SmallMtu => Problem::warning(name, text, RAISE_MTU),
        RelayCause::Untested
        | RelayCause::Nat
        | RelayCause::RandomNat
        | RelayCause::Families
        | RelayCause::KeyRotation => Problem::ok(name, text),
    }
}

fn unreachable_endpoint(name: &str, peer: &Peer) -> Option<Problem> {
    let (unreachable, used) = (peer.unreachable_endpoint?, peer.endpoint?);
    Some(Problem::warning(
        name,
        format!("its underlay address {unreachable} does not respond, so packets use {used}"),
        format!("ip address show on {name}: has it lost {unreachable}?"),
    ))
}

/// Packets of the minimum MTU are lost, or pods learn a lower MTU from their node.
fn small_mtu(name: &str, peer: &Peer, status: &Status) -> Option<Problem> {
    if let Some(reason) = &peer.reason {
        return Some(Problem::error(
            name,
            format!("{reason}: the MTU of a link on the path is too small"),
            RAISE_MTU,
        ));
    }
    let (path, own) = (peer.mtu?, status.mtu?);
    let is_ipv6 = |ip: Option<&IpAddr>| ip.is_some_and(IpAddr::is_ipv6);
    // The outer header of VXLAN is longer than that for most other peers.
    let own = match is_ipv6(peer.endpoint.as_ref()) && !is_ipv6(status.endpoints.first()) {
        true => own.saturating_sub(20),
        false => own,
    };
    (path < own).then(|| {
        let text =
            format!("the path carries packets of up to {path} bytes, so its routes have that MTU");
        Problem::ok(name, text)
    })
}

fn unreachable(name: &str, peer: &Peer, config: &Config) -> Problem {
    let reason = peer
        .reason
        .as_deref()
        .unwrap_or("no gossip from its daemon");
    let state = &peer.state;
    let Some(endpoint) = peer.endpoint else {
        let remedy = format!("heddle doctor on {name}");
        return Problem::error(name, format!("{state}: {reason}"), remedy);
    };
    // A port is suspected only if the peer's daemon is known to run, and its tunnel loses the probes.
    let has_direct_tunnel = *state == PeerState::Unreachable && peer.relay.is_none();
    let port = peer.path.port(config).filter(|_| has_direct_tunnel);
    let port_remedy = port.map_or_else(String::new, |port| {
        format!("; open UDP port {port} on the path")
    });
    let sends_gossip =
        config.membership == MembershipKind::Gossip && *state == PeerState::Unreachable;
    match probe_underlay(endpoint, config.probe_port) {
        Response::Daemon => {
            let address = peer.pod_cidrs.first().map(ipnetwork::IpNetwork::network);
            let address = address.map_or_else(|| "ADDRESS".to_owned(), |ip| ip.to_string());
            Problem::error(
                name,
                format!("{state}: {reason} (its daemon responds at {endpoint})"),
                format!("heddle trace node {address}; heddle doctor on {name}{port_remedy}"),
            )
        }
        Response::PortUnreachable => Problem::error(
            name,
            format!("{state}: the node responds at {endpoint}, but no daemon is running"),
            format!("systemctl start heddle on {name}; journalctl -u heddle shows why it ended"),
        ),
        // Across the internet, the port of the probes is usually closed.
        Response::None if peer.tunnel.is_some() && sends_gossip => Problem::error(
            name,
            format!("{state}: {reason}"),
            format!("heddle doctor on {name}{port_remedy}"),
        ),
        Response::None => Problem::error(
            name,
            format!(
                "{state}: no response from {endpoint}: the node is off, disconnected, or behind a firewall"
            ),
            format!("ping {endpoint}; if {name} was removed for good: heddle forget {name}"),
        ),
    }
}

/// The response to a probe over the underlay.
enum Response {
    Daemon,
    /// ICMP port unreachable: the node runs, its daemon does not.
    PortUnreachable,
    None,
}

fn probe_underlay(endpoint: IpAddr, port: u16) -> Response {
    let any: IpAddr = match endpoint {
        IpAddr::V4(_) => std::net::Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    let exchange = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.set_read_timeout(Some(UNDERLAY_TIMEOUT))?;
        socket.connect(SocketAddr::new(endpoint, port))?;
        socket.send(&payload(Kind::ProbeRequest, 0, endpoint, PROBE_SIZE))?;
        socket.recv(&mut [0; 1_500])
    };
    match exchange() {
        Ok(_) => Response::Daemon,
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Response::PortUnreachable,
        Err(_) => Response::None,
    }
}
