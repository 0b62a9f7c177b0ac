//! The end of `heddle init` and `heddle join`: waits until the node is ready and packets pass, and names the cause if they do not.

use std::time::{Duration, Instant};

use cli_common::output::{Failure, Result, print, print_error};
use diagnosis::firewall::{Blockade, blockades};
use itertools::Itertools;
use node_api::config::{Config, MembershipKind};
use node_api::status::{Peer, PeerState, Received, Status};
use tokio::time::sleep;

use crate::cli::status;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the command waits for further peers after it has reached the first one.
const LATE_PEERS: Duration = Duration::from_secs(3);
/// The number of unreached peers that are named.
const LISTED_PEERS: usize = 3;

/// What the node is in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It needs no peer.
    First,
    /// It has to reach a peer, if the cluster has any. The command waits until it knows this number of them.
    Joining(usize),
}

/// Returns the status when the node is ready and, if it joins, reaches a peer in both directions.
pub async fn wait(config: &Config, role: Role, timeout: Duration) -> Result<Status> {
    let mut deadline = Instant::now() + timeout;
    let status = loop {
        match status::request(config).await {
            Ok(status)
                if is_complete(&status, role) || is_cut_off_by_own_firewall(config, &status) =>
            {
                break status;
            }
            result if Instant::now() >= deadline => break result?,
            Ok(status) if status.ready && status.peers.values().any(is_reached) => {
                deadline = deadline.min(Instant::now() + LATE_PEERS);
            }
            _ => {}
        }
        sleep(POLL_INTERVAL).await;
    };
    let blockades = print_blockades(config, Some(&status))?;
    match failure(config, &status, role, &blockades, timeout) {
        None => Ok(status),
        Some(failure) => Err(Failure::new(format!(
            "{failure}; the daemon keeps trying, and `heddle leave --force` undoes this command"
        ))),
    }
}

/// What does not work, and why; `None` if the command succeeds.
fn failure(
    config: &Config,
    status: &Status,
    role: Role,
    blockades: &[Blockade],
    timeout: Duration,
) -> Option<String> {
    let node = &status.node;
    let own_firewall = |separates: fn(&Blockade) -> bool| {
        let blockade = blockades
            .iter()
            .find(|blockade| blockade.is_certain && separates(blockade))?;
        Some(format!(
            "the {} of this host refuses the packets: run the commands above",
            blockade.chain()
        ))
    };
    if !status.ready {
        let cause = status
            .problems
            .first()
            .map_or("run `heddle doctor`", String::as_str);
        let failure = format!("not ready after {} s: {cause}", timeout.as_secs());
        // The issuer has just answered by TCP, and has passed on its keys. NAT and unreadable gossip cause warnings.
        let is_gossip_lost = matches!(role, Role::Joining(1..))
            && status.underlay.is_some()
            && status.pod_cidrs.is_empty()
            && status.peers.is_empty()
            && status.warnings.is_empty();
        if is_gossip_lost {
            let port = config.gossip_port;
            return Some(format!(
                "{failure}; the issuer of the token answers by TCP, so if its gossip is missing, allow UDP port {port} between the nodes"
            ));
        }
        return Some(failure);
    }
    if role == Role::First {
        return None;
    }
    if let Some(cause) = own_firewall(Blockade::separates_containers) {
        return Some(format!(
            "the containers of {node} reach no other node: {cause}"
        ));
    }
    let unreached = status.peers.iter().find(|(_, peer)| !is_reached(peer));
    let reaches_some = status.peers.values().any(is_reached);
    let own_cause = own_firewall(Blockade::separates_nodes)
        .filter(|_| !reaches_some || needs_open_ports(config));
    match (unreached, own_cause) {
        (Some((name, _)), Some(cause)) => Some(format!("{node} does not reach {name}: {cause}")),
        (Some((name, peer)), None) if !reaches_some => Some(format!(
            "{node} reaches no other node: {}{}",
            obstacle(name, peer),
            blocked_port(config, peer).unwrap_or_default()
        )),
        (None, _) if !reaches_some && role != Role::Joining(0) => {
            Some(format!("{node} knows no other node: run `heddle doctor`"))
        }
        _ => None,
    }
}

/// The advice for a peer whose gossip arrives, while its tunnel carries no probes.
fn blocked_port(config: &Config, peer: &Peer) -> Option<String> {
    let port = peer.path.port(config)?;
    let is_blocked = config.membership == MembershipKind::Gossip
        && peer.state == PeerState::Unreachable
        && peer.relay.is_none();
    is_blocked.then(|| format!("; its gossip arrives, so allow UDP port {port} between the nodes"))
}

/// With relays, a node can be the one that dials all others.
fn needs_open_ports(config: &Config) -> bool {
    config.relayed_ports().is_none()
}

/// Prints the chains of this host that refuse what the node needs, with the rules that would accept it, and returns them.
pub fn print_blockades(config: &Config, status: Option<&Status>) -> Result<Vec<Blockade>> {
    let mut found = blockades(config, status).unwrap_or_else(|error| {
        print_error(&format!(
            "warning: cannot read the rules of this host's firewall: {error}"
        ));
        Vec::new()
    });
    // A daemon adds its own rules to the chain FORWARD of iptables.
    found.retain(|blockade| status.is_some() || !blockade.is_opened_by_daemon(config));
    for blockade in &found {
        print(&format!(
            "warning: {}: {blockade}. To allow that, run these commands, and save the rules:",
            blockade.chain()
        ))?;
        for command in blockade.commands() {
            print(&format!("    {command}"))?;
        }
    }
    Ok(found)
}

/// Prints that the node is ready, and which peers it reaches.
pub fn print_result(status: &Status, role: Role) -> Result<()> {
    let cidrs = status.pod_cidrs.iter().join(", ");
    print(&format!(
        "{} is ready: its containers get addresses of {cidrs}",
        status.node
    ))?;
    if role == Role::First || status.peers.is_empty() {
        return Ok(());
    }
    let unreached: Vec<_> = status
        .peers
        .iter()
        .filter(|(_, peer)| !is_reached(peer))
        .collect();
    let total = status.peers.len();
    print(&format!(
        "packets pass in both directions with {} of {total} other nodes",
        total - unreached.len()
    ))?;
    for (name, peer) in unreached.into_iter().take(LISTED_PEERS) {
        print(&format!("warning: {}", obstacle(name, peer)))?;
    }
    Ok(())
}

fn is_complete(status: &Status, role: Role) -> bool {
    match role {
        Role::First => status.ready,
        Role::Joining(peers) => {
            status.ready && status.peers.len() >= peers && status.peers.values().all(is_reached)
        }
    }
}

/// Waiting does not help then.
fn is_cut_off_by_own_firewall(config: &Config, status: &Status) -> bool {
    let mut peers = status.peers.values();
    let is_lost = |peer: &Peer| {
        peer.state == PeerState::Unreachable
            || [peer.received_ipv4, peer.received_ipv6].contains(&Some(Received::None))
    };
    let is_cut_off = status.ready
        && !status.peers.is_empty()
        && peers.all(|peer| is_lost(peer) && !is_reached(peer));
    is_cut_off
        && needs_open_ports(config)
        && blockades(config, Some(status)).is_ok_and(|found| {
            found
                .iter()
                .any(|blockade| blockade.is_certain && blockade.separates_nodes())
        })
}

/// The peer answers this node's probes, and its own probes arrive, which a firewall that accepts only replies would drop.
fn is_reached(peer: &Peer) -> bool {
    let received = [peer.received_ipv4, peer.received_ipv6];
    let arrives =
        |received: &Option<Received>| matches!(received, Some(Received::All | Received::Small));
    peer.state == PeerState::Established
        && (received.iter().any(arrives) || received == [None, None])
}

fn obstacle(name: &str, peer: &Peer) -> String {
    match (&peer.reason, peer.state) {
        (_, PeerState::Established) => {
            format!("{name} answers, but none of its own packets has arrived")
        }
        (Some(reason), state) => format!("{name} is {state}: {reason}"),
        (None, state) => format!("{name} is {state}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_needs_packets_in_both_directions() {
        let is_complete_with = |state, received| {
            let peer = Peer {
                state,
                received_ipv4: Some(received),
                ..Peer::default()
            };
            let status = Status {
                ready: true,
                peers: [("n1".into(), peer)].into(),
                ..Status::default()
            };
            assert!(is_complete(&status, Role::First));
            is_complete(&status, Role::Joining(1))
        };
        assert!(is_complete_with(PeerState::Established, Received::All));
        assert!(!is_complete_with(
            PeerState::Established,
            Received::Untested
        ));
        assert!(!is_complete_with(PeerState::Established, Received::None));
        assert!(!is_complete_with(PeerState::Unreachable, Received::All));
    }
}
