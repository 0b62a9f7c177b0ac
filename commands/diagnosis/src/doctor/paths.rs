//! Checks the paths to the peers, as measured by the daemon's probes.
//!
//! If a peer does not respond, this check sends probes over the underlay. The response shows
//! whether the node, its daemon or the path is at fault.

mod ipv6;

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use base::IpFamily;
use local_node::firewall::Blockade;
use node_api::channel::Kind;
use node_api::channel::probe::payload;
use node_api::config::{Config, MembershipKind};
use node_api::status::{Peer, PeerPath, PeerState, Relay, RelayCause, Status};
use overlay_daemon::inspect::is_private;

use super::context::Context;
use super::encryption;
use super::problem::NodeProblem;
use crate::addresses::{connect_udp, is_hidden};

/// IPv6 needs 1280 bytes, and the tunnel headers take up to 80.
const RAISE_MTU: &str = "raise the MTU of that link to 1360 or more, or let it pass fragments";
/// The time between two probes over the underlay.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// How many probes to send to a silent peer. Only an ICMP error shows that its daemon has stopped.
/// The peer's kernel sends one such error per second, and our own daemon's probes compete for it,
/// so we keep probing for two seconds.
const MAX_PROBES: usize = 40;
/// The maximum number of unreachable peers to probe over the underlay. This bounds the check's
/// duration.
const MAX_PROBED: usize = 3;
/// The size of a probe in bytes.
const PROBE_SIZE: u32 = 64;
/// How much longer an IPv6 header is than an IPv4 header, in bytes.
const IPV6_EXTRA_HEADER: u32 = 20;
const MAX_RESPONSE_LENGTH: usize = 1_500;
const SEE_PEERS: &str = "heddle peers shows the reason";

/// Reports peers that don't respond or have an unusual path, then peers that lose IPv6 packets.
pub fn check(context: &mut Context) -> Option<Vec<NodeProblem>> {
    let status = context.daemon_status()?;
    // A hidden host opens all connections itself, so its closed ports don't explain a silent peer.
    let is_hidden = is_hidden(context.config, status);
    let own_blockade = |peer| {
        context.blockades.iter().find(|blockade| {
            !is_hidden && blockade.is_certain && blockade.separates_from(peer, context.config)
        })
    };
    let mut probed = 0;
    let mut problems = Vec::new();
    for (name, peer) in &status.peers {
        match peer.state {
            PeerState::Established => problems.extend(established(name, peer, status)),
            // The daemon reports a failed peer as a problem of its own.
            PeerState::Failed => {}
            PeerState::Unreachable | PeerState::Down => {
                if let Some(blockade) = own_blockade(peer) {
                    problems.push(blocked(context, name, peer, blockade));
                } else if has_lost_its_routes(peer) {
                    // No probe is sent, because another host may have the peer's address.
                    let remedy = format!(
                        "start {name}{}",
                        removal_advice(name, context.config, status)
                    );
                    problems.push(NodeProblem::error(
                        name,
                        peer.reason.as_deref().unwrap_or("down"),
                        remedy,
                    ));
                } else if probed < MAX_PROBED {
                    probed += 1;
                    problems.push(probe_unreachable(name, peer, context.config, status));
                } else {
                    problems.push(NodeProblem::error(name, peer.state.to_string(), SEE_PEERS));
                }
            }
            PeerState::Probing | PeerState::Waiting | PeerState::Suspect => {
                problems.push(NodeProblem::warning(name, peer.state.as_str(), SEE_PEERS));
            }
        }
    }
    problems.extend(no_result(status));
    problems.extend(ipv6::problems(status, context.config));
    Some(problems)
}

/// An error if peers are still being probed and none has answered. In a large cluster, the first
/// round takes longer than `heddle doctor` waits.
fn no_result(status: &Status) -> Option<NodeProblem> {
    let has = |state| status.peers.values().any(|peer| peer.state == state);
    (has(PeerState::Probing) && !has(PeerState::Established)).then(|| {
        NodeProblem::error(
            "peers",
            "none has answered a probe yet",
            "run `heddle doctor` again in a minute",
        )
    })
}

/// Reports anything unusual about the path to a peer that answers probes.
fn established(name: &str, peer: &Peer, status: &Status) -> Option<NodeProblem> {
    if peer.is_direct_path_filtered {
        return Some(NodeProblem::warning(
            name,
            "packets with addresses in the cluster CIDR are lost on the direct path, so VXLAN is used",
            "disable the source and destination check of the cloud network for both nodes, or allow their subnets, then restart the daemon; or set \"routing\" to \"vxlan\"",
        ));
    }
    // An established peer has a `reason` only if large packets are lost. `small_mtu` reports that
    // error instead.
    if let Some(relay) = &peer.relay
        && peer.reason.is_none()
    {
        return Some(relayed(name, relay));
    }
    unreachable_endpoint(name, peer).or_else(|| small_mtu(name, peer, status))
}

/// The problem for a peer whose packets this host's firewall refuses.
fn blocked(context: &Context, name: &str, peer: &Peer, blockade: &Blockade) -> NodeProblem {
    let cause = format!(
        "{}: the {} of this host refuses its packets",
        peer.state,
        blockade.chain()
    );
    NodeProblem::error(name, cause, blockade.commands(context.config).join("; "))
}

/// Advice on removing a peer for good. It is empty if this node reaches no peer at all: the others
/// may be fine, and may have removed this node.
fn removal_advice(name: &str, config: &Config, status: &Status) -> String {
    let mut peers = status.peers.values();
    if !peers.any(|peer| peer.state == PeerState::Established) {
        return String::new();
    }
    let removal = match config.membership {
        MembershipKind::Gossip | MembershipKind::Etcd => format!("heddle forget {name}"),
        MembershipKind::Kubernetes => format!("kubectl delete node {name}"),
        MembershipKind::Static => "delete it from the nodes file".to_owned(),
    };
    format!("; if {name} was removed permanently: {removal}")
}

/// Whether a peer has been down for so long that the daemon has removed its routes.
fn has_lost_its_routes(peer: &Peer) -> bool {
    peer.state == PeerState::Down && peer.down_since.is_some() && peer.pod_cidrs.is_empty()
}

/// Explains why a peer is reached through a relay. This is only a warning if the operator can fix
/// the cause. NAT on both sides, for example, is not a fault.
fn relayed(name: &str, relay: &Relay) -> NodeProblem {
    let text = format!("through {}, because {}", relay.node, relay.reason);
    match relay.cause {
        RelayCause::Blocked => NodeProblem::warning(name, text, "open this port on the path"),
        RelayCause::SmallMtu => NodeProblem::warning(name, text, RAISE_MTU),
        RelayCause::Untested | RelayCause::Nat | RelayCause::RandomNat | RelayCause::Families => {
            NodeProblem::ok(name, text)
        }
    }
}

/// Warns if the daemon has switched to another of the peer's underlay addresses.
fn unreachable_endpoint(name: &str, peer: &Peer) -> Option<NodeProblem> {
    let unreachable = peer.unreachable_endpoint?;
    let used = peer.endpoint?;
    Some(NodeProblem::warning(
        name,
        format!("its underlay address {unreachable} does not respond, so packets use {used}"),
        format!("ip address show on {name}: has it lost {unreachable}?"),
    ))
}

/// Checks the path MTU to an established peer. It is an error if even minimum-MTU packets are lost,
/// which the daemon reports in `peer.reason`. A path MTU below the pods' MTU only gets an `ok`
/// line, because the pods learn it from their node.
fn small_mtu(name: &str, peer: &Peer, status: &Status) -> Option<NodeProblem> {
    if let Some(reason) = &peer.reason {
        return Some(NodeProblem::error(
            name,
            format!("{reason}: the MTU of a link on the path is too small"),
            RAISE_MTU,
        ));
    }
    let path = peer.mtu?;
    let mut expected = status.mtu?;
    let peer_family = peer.endpoint.map(IpFamily::of);
    let preferred_family = status.endpoints.first().copied().map(IpFamily::of);
    // The pods' MTU allows for an outer IPv4 header, but the tunnel to this peer uses IPv6.
    if peer_family == Some(IpFamily::Ipv6) && preferred_family != Some(IpFamily::Ipv6) {
        expected = expected.saturating_sub(IPV6_EXTRA_HEADER);
    }
    (path < expected).then(|| {
        let text =
            format!("the path carries packets of up to {path} bytes, so its routes have that MTU");
        NodeProblem::ok(name, text)
    })
}

/// Sends a probe over the underlay to a peer that is unreachable or down, and derives the cause
/// from the response.
fn probe_unreachable(name: &str, peer: &Peer, config: &Config, status: &Status) -> NodeProblem {
    let reason = peer
        .reason
        .as_deref()
        .unwrap_or("no gossip from its daemon");
    let state = &peer.state;
    // In this node's network, a hidden Node's address leads nowhere, or to another machine.
    if peer.is_hidden && config.membership == MembershipKind::Kubernetes {
        let remedy = format!(
            "read the daemon's log on {name} with `crictl logs`; its router and the control plane's firewall must let it reach UDP port {} of the control plane",
            config.wireguard_port
        );
        let cause =
            format!("{state}: {reason}; that Node is behind NAT, so it has to connect first");
        return NodeProblem::error(name, cause, remedy);
    }
    let Some(endpoint) = peer.endpoint else {
        let remedy = format!("heddle doctor on {name}");
        return NodeProblem::error(name, format!("{state}: {reason}"), remedy);
    };
    // Only suspect the path's UDP port if the peer isn't known to be down and there is no relay in
    // between.
    let suspects_port = *state == PeerState::Unreachable && peer.relay.is_none();
    let mismatch = encryption::possible_mismatch(peer, config, status)
        .map_or_else(String::new, |advice| format!("; {advice}"));
    let port_remedy = match peer.path.port(config) {
        Some(port) if suspects_port => format!("; open UDP port {port} on the path{mismatch}"),
        _ => mismatch.clone(),
    };
    // With gossip, "unreachable" means that the peer's gossip still arrives, so its daemon is
    // running.
    let sends_gossip =
        config.membership == MembershipKind::Gossip && *state == PeerState::Unreachable;
    let uses_wireguard = peer.tunnel.is_some();
    match probe_underlay(endpoint, config.probe_port) {
        Ok(()) => {
            let address = match peer.pod_cidrs.first() {
                Some(cidr) => cidr.network().to_string(),
                None => "ADDRESS".to_owned(),
            };
            NodeProblem::error(
                name,
                format!("{state}: {reason} (its daemon responds at {endpoint})"),
                format!("heddle trace node {address}; heddle doctor on {name}{port_remedy}"),
            )
        }
        // ICMP port unreachable.
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => NodeProblem::error(
            name,
            format!("{state}: the node responds at {endpoint}, but no daemon is running"),
            if config.membership == MembershipKind::Kubernetes {
                format!("kubectl heddle doctor --privileged --node {name}")
            } else {
                format!(
                    "systemctl start heddle on {name}; journalctl -u heddle shows why it stopped"
                )
            },
        ),
        // WireGuard peers may be across the internet, where the probe port is usually closed.
        // Silence therefore says nothing about a peer whose daemon is known to be running.
        Err(_) if uses_wireguard && sends_gossip => NodeProblem::error(
            name,
            format!("{state}: {reason}"),
            format!("heddle doctor on {name}{port_remedy}"),
        ),
        // A timeout, or an error such as "no route to host".
        Err(_) => NodeProblem::error(
            name,
            format!(
                "{state}: no response from {endpoint}: the node is off, disconnected, or behind a firewall"
            ),
            format!(
                "ping {endpoint}{mismatch}{}{}",
                nat_advice(endpoint, peer, config),
                removal_advice(name, config, status)
            ),
        ),
    }
}

/// Advice for a silent Node that may be in another site, although it doesn't count as hidden.
fn nat_advice(endpoint: IpAddr, peer: &Peer, config: &Config) -> &'static str {
    let is_routed = matches!(peer.path, PeerPath::Vxlan | PeerPath::Wireguard);
    if config.membership == MembershipKind::Kubernetes && is_routed && is_private(endpoint) {
        r#"; Nodes in different sites behind NAT need a control plane with a public address, on its interface or as an ExternalIP with "public_address""#
    } else {
        ""
    }
}

/// Sends a series of probes to a peer's underlay address, stopping at the first reply or error.
fn probe_underlay(endpoint: IpAddr, port: u16) -> io::Result<()> {
    let socket = connect_udp(endpoint, port, PROBE_INTERVAL)?;
    let probe = payload(Kind::ProbeRequest, 0, endpoint, PROBE_SIZE);
    for _ in 0..MAX_PROBES {
        socket.send(&probe)?;
        match socket.recv(&mut [0; MAX_RESPONSE_LENGTH]) {
            Ok(_) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Err(ErrorKind::TimedOut.into())
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::thread;

    use super::*;

    #[test]
    fn stopped_daemon_is_recognized_if_the_first_probes_get_no_icmp_error() {
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap();
        silent
            .set_read_timeout(Some(Duration::from_secs(10)))
            .unwrap();
        // The port is closed when the thread ends.
        let peer = thread::spawn(move || {
            for _ in 0..3 {
                silent.recv(&mut [0; MAX_RESPONSE_LENGTH]).unwrap();
            }
        });
        let response = probe_underlay(address.ip(), address.port());
        assert_eq!(response.unwrap_err().kind(), ErrorKind::ConnectionRefused);
        peer.join().unwrap();
    }
}
