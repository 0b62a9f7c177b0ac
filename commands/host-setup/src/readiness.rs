//! The last step of `heddle init` and `heddle join`: waits until the node is ready and can exchange
//! packets with its peers. If that doesn't happen, reports the cause.
//!
//! A *blockade* is a chain in this host's firewall that drops or rejects cluster traffic. A
//! blockade is *certain* if the packets are sure to be refused. It is uncertain if the chain has a
//! rule that we cannot evaluate and that might accept them. A blockade *separates nodes* if it
//! refuses the UDP datagrams between the hosts. It *separates containers* if it refuses to forward
//! the containers' packets.

use std::time::{Duration, Instant};

use cli_common::output::{Failure, Result, counted, print_error};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use local_node::api;
use local_node::firewall::{Blockade, blockades};
use node_api::config::{Config, MembershipKind};
use node_api::status::{Peer, PeerState, Received, Status};
use node_api::tunnels::EncryptionMode;
use overlay_daemon::inspect::MIN_IPV6_MTU;
use tokio::time::sleep;

use crate::summary::{COMMAND_INDENT, Summary};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the command waits for further peers after it has reached the first one.
const LATE_PEERS: Duration = Duration::from_secs(3);
/// The maximum number of unreached peers to warn about.
const LISTED_PEERS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The first node, which needs no peer.
    First,
    /// A joining node, which must reach a peer if the cluster has any. The command waits until the
    /// node knows this many peers.
    Joining(usize),
}

/// Waits until the node is set up and, if it's joining, reaches a peer in both directions. Returns
/// the status and its summary.
pub async fn wait(config: &Config, role: Role, timeout: Duration) -> Result<(Status, Summary)> {
    let status = poll_status(config, role, timeout).await?;
    let blockades = find_blockades(config, Some(&status));
    let mut summary = warn_of(config, &blockades);
    if is_joining_with_small_mtu(&status, role) {
        let problems = status.problems.iter();
        let warnings = problems.map(|problem| format!("warning: {problem}"));
        summary.warnings.extend(warnings);
    }
    let failure = if !is_set_up(&status, role) {
        Some(why_not_ready(config, &status, role, timeout))
    } else if role == Role::First {
        None
    } else {
        why_peers_are_unreached(config, &status, role, &blockades)
    };
    if let Some(failure) = failure {
        // Print the warnings first, because the error message refers to the commands in them.
        summary.print()?;
        return Err(Failure::new(format!(
            "{failure}; the daemon keeps trying; to undo this command, run `heddle leave --force`"
        )));
    }
    add_result(&mut summary, &status, role);
    Ok((status, summary))
}

/// Polls the status until the node works, waiting is pointless, or the timeout expires. Returns the
/// last response.
async fn poll_status(config: &Config, role: Role, timeout: Duration) -> Result<Status> {
    let mut deadline = Instant::now() + timeout;
    loop {
        // A daemon that is still starting does not respond, so a failure counts only at the
        // deadline.
        let response = api::status(config).await;
        if let Ok(status) = &response {
            if is_complete(status, role) || is_cut_off_by_own_firewall(config, status) {
                return response;
            }
            if is_set_up(status, role) && status.peers.values().any(is_reached) {
                deadline = deadline.min(Instant::now() + LATE_PEERS);
            }
        }
        if Instant::now() >= deadline {
            return response;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether the node itself is as ready as it can become.
fn is_set_up(status: &Status, role: Role) -> bool {
    status.ready || is_joining_with_small_mtu(status, role)
}

/// A host whose MTU is too small for its IPv6 range can't start containers, so it never becomes
/// ready. It can still be an elector and reach other hosts' containers.
fn is_joining_with_small_mtu(status: &Status, role: Role) -> bool {
    role != Role::First
        && status.pod_cidrs.iter().any(IpNetwork::is_ipv6)
        && status.mtu.is_some_and(|mtu| mtu < MIN_IPV6_MTU)
}

/// The message for a node that is not ready after the timeout.
fn why_not_ready(config: &Config, status: &Status, role: Role, timeout: Duration) -> String {
    let cause = status
        .problems
        .first()
        .map_or("run `heddle doctor`", String::as_str);
    let failure = format!("not ready after {} s: {cause}", timeout.as_secs());
    // The issuer has just answered over TCP and sent the gossip keys. If the problem were NAT, or
    // gossip that this node cannot decrypt, the status would have a warning. So if the node has
    // neither peers nor warnings, no gossip is arriving at all.
    let is_gossip_lost = matches!(role, Role::Joining(1..))
        && status.underlay.is_some()
        && status.pod_cidrs.is_empty()
        && status.peers.is_empty()
        && status.warnings.is_empty();
    if !is_gossip_lost {
        return failure;
    }
    let port = config.gossip_port;
    format!(
        "{failure}; the node that issued the token responds over TCP, so if its gossip does not arrive, allow UDP port {port} between the nodes"
    )
}

/// The error message for a joining node that is ready but lacks connectivity, or `None` if the join
/// counts as successful. Reaching one peer is enough for success, unless this host's own firewall
/// blocks the cluster's traffic.
fn why_peers_are_unreached(
    config: &Config,
    status: &Status,
    role: Role,
    blockades: &[Blockade],
) -> Option<String> {
    let node = &status.node;
    if let Some(cause) = own_firewall_cause(blockades, Blockade::separates_containers) {
        return Some(format!(
            "the containers of {node} reach no other node: {cause}"
        ));
    }
    // `Joining(0)` expects no peer: the command is being rerun on a node that may be alone.
    if status.peers.is_empty() && role != Role::Joining(0) {
        return Some(format!("{node} knows no other node: run `heddle doctor`"));
    }
    let (name, peer) = status.peers.iter().find(|(_, peer)| !is_reached(peer))?;
    let reaches_none = !status.peers.values().any(is_reached);
    // A node that can use relays works even if its own ports are closed. Blame such a node's
    // firewall only if the node reaches no peer at all.
    if (reaches_none || needs_open_ports(config, status))
        && let Some(cause) = own_firewall_cause(blockades, Blockade::separates_nodes)
    {
        return Some(format!("{node} does not reach {name}: {cause}"));
    }
    if reaches_none {
        let advice = blocked_port(config, peer).unwrap_or_default();
        return Some(format!(
            "{node} reaches no other node: {}{advice}",
            obstacle(name, peer)
        ));
    }
    None
}

/// Finds the first blockade that is certain and for which `is_relevant` is true. Returns a message
/// that names the blockade's chain.
fn own_firewall_cause(
    blockades: &[Blockade],
    is_relevant: fn(&Blockade) -> bool,
) -> Option<String> {
    let blockade = blockades
        .iter()
        .find(|blockade| blockade.is_certain && is_relevant(blockade))?;
    Some(format!(
        "the {} of this host refuses the packets: run the commands above",
        blockade.chain()
    ))
}

/// If a peer's gossip arrives but the probes over the data path don't, returns the advice to open
/// that path's UDP port.
fn blocked_port(config: &Config, peer: &Peer) -> Option<String> {
    let port = peer.path.port(config)?;
    let is_blocked = config.membership == MembershipKind::Gossip
        && peer.state == PeerState::Unreachable
        && peer.relay.is_none();
    is_blocked.then(|| format!("; its gossip arrives, so allow UDP port {port} between the nodes"))
}

/// Whether this node must accept incoming connections. A node can do without them only if it can
/// use relays and is exposed. A node that is not exposed may have unencrypted paths, which need
/// open ports.
fn needs_open_ports(config: &Config, status: &Status) -> bool {
    let trust = status.trust.as_ref();
    let has_relays = EncryptionMode::stored(config)
        .relayed_port(config)
        .is_some();
    !has_relays || trust.is_some_and(|trust| trust.exposure.is_none())
}

/// The chains in this host's firewall that refuse traffic that the node needs. If the rules cannot
/// be read, prints a warning and returns no chains.
pub fn find_blockades(config: &Config, status: Option<&Status>) -> Vec<Blockade> {
    let mut found = match blockades(config, status) {
        Ok(found) => found,
        Err(error) => {
            print_error(&format!(
                "warning: cannot read the rules of this host's firewall: {error}"
            ));
            return Vec::new();
        }
    };
    if status.is_none() {
        // The daemon hasn't started yet, so ignore the policy of iptables' FORWARD chain, which it
        // will override with its own rules.
        found.retain(|blockade| !blockade.is_opened_by_daemon(config));
    }
    found
}

/// Builds a summary with a warning for each blockade. Each warning is followed by the commands that
/// would allow the blocked traffic.
pub fn warn_of(config: &Config, blockades: &[Blockade]) -> Summary {
    let mut summary = Summary::default();
    for blockade in blockades {
        summary.warnings.push(format!(
            "warning: {}: {blockade}\n  To allow this traffic, run these commands, and save the rules:",
            blockade.chain()
        ));
        for command in blockade.commands(config) {
            summary.warnings.push(format!("{COMMAND_INDENT}{command}"));
        }
    }
    summary
}

/// Adds whether the node is ready, and which peers it reaches.
fn add_result(summary: &mut Summary, status: &Status, role: Role) {
    let node = &status.node;
    summary.result.push(if status.ready {
        let cidrs = status.pod_cidrs.iter().join(", ");
        format!("{node} is ready\nits containers get addresses from {cidrs}")
    } else {
        format!("{node} has joined, but cannot start containers")
    });
    if role == Role::First || status.peers.is_empty() {
        return;
    }
    let unreached: Vec<_> = status
        .peers
        .iter()
        .filter(|(_, peer)| !is_reached(peer))
        .collect();
    let total = status.peers.len();
    summary.result.push(format!(
        "connected to {} of {}",
        total - unreached.len(),
        counted(total, "peer")
    ));
    for (name, peer) in unreached.into_iter().take(LISTED_PEERS) {
        let obstacle = obstacle(name, peer);
        summary.warnings.push(format!("warning: {obstacle}"));
    }
}

/// Whether there is nothing left to wait for.
fn is_complete(status: &Status, role: Role) -> bool {
    match role {
        Role::First => status.ready,
        Role::Joining(peers) => {
            is_set_up(status, role)
                && status.peers.len() >= peers
                && status.peers.values().all(is_reached)
        }
    }
}

/// Whether the node reaches no peer, and this host's firewall is certain to refuse the peers'
/// packets. In that case, waiting longer does not help.
fn is_cut_off_by_own_firewall(config: &Config, status: &Status) -> bool {
    let is_lost = |peer: &Peer| {
        let receives_nothing = peer.received_ipv4 == Some(Received::None)
            || peer.received_ipv6 == Some(Received::None);
        !is_reached(peer) && (peer.state == PeerState::Unreachable || receives_nothing)
    };
    let is_cut_off = status.ready && !status.peers.is_empty() && status.peers.values().all(is_lost);
    if !is_cut_off || !needs_open_ports(config, status) {
        return false;
    }
    // If the rules can't be read, keep waiting. `find_blockades` reports the error afterwards.
    blockades(config, Some(status))
        .is_ok_and(|found| own_firewall_cause(&found, Blockade::separates_nodes).is_some())
}

/// Whether packets pass in both directions: the peer answers this node's probes, and the peer's own
/// probes arrive here. The second check catches a local firewall that accepts only replies.
fn is_reached(peer: &Peer) -> bool {
    let arrives = |received| matches!(received, Some(Received::All | Received::Small));
    // Both fields are `None` if the nodes have no address family in common.
    let is_unreported = peer.received_ipv4.is_none() && peer.received_ipv6.is_none();
    peer.state == PeerState::Established
        && (arrives(peer.received_ipv4) || arrives(peer.received_ipv6) || is_unreported)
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

    #[test]
    fn host_with_too_small_an_mtu_joins_without_being_ready() {
        let peer = Peer {
            state: PeerState::Established,
            ..Peer::default()
        };
        let mut status = Status {
            node: "n2".into(),
            pod_cidrs: vec!["fd00:32::/64".parse().unwrap()],
            mtu: Some(MIN_IPV6_MTU - 1),
            peers: [("n1".into(), peer)].into(),
            ..Status::default()
        };
        assert!(is_complete(&status, Role::Joining(1)));
        assert!(!is_complete(&status, Role::First));
        let mut summary = Summary::default();
        add_result(&mut summary, &status, Role::Joining(1));
        assert_eq!(
            summary.result[0],
            "n2 has joined, but cannot start containers"
        );

        status.mtu = Some(MIN_IPV6_MTU);
        assert!(!is_complete(&status, Role::Joining(1)));
    }
}
