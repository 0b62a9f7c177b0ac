//! Names the likely cause when a pair of nodes needs encryption but has no tunnel.

use std::net::IpAddr;

use installer::kernel::feature_remedy;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use local_node::firewall::Blockade;
use netlink::features::WIREGUARD;
use node_api::config::{Config, Encryption, MembershipKind};
use node_api::status::{Peer, PeerState, PendingEncryption, Status};

use crate::addresses::is_hidden;
use crate::doctor::problem::NodeProblem;

/// The maximum number of peers that one problem lists by name or address.
const MAX_LISTED: usize = 5;
const COMPARE_LISTS: &str =
    "\"trusted_networks\" is the same on both nodes, as `heddle status --verbose` shows it";
const COMPARE_KEYS: &str = "each node's \"wireguard_key\" in the nodes file is the public key that `heddle status` shows there";

/// A state in which a peer waits for encryption. The function returns what the peer is waiting for
/// (a key or a handshake), and the string describes the effect on the peer's traffic.
type Wait = (fn(&Peer) -> Option<PendingEncryption>, &'static str);

const WAITS: [Wait; 2] = [
    (
        |peer| peer.missing_key,
        "no path, because the traffic must be encrypted",
    ),
    (
        |peer| peer.pending_encryption,
        "the traffic is not encrypted yet, although it must be",
    ),
];

/// Returns one error for each group of peers that are in the same [`Wait`] state for the same
/// reason.
pub fn problems(status: &Status, config: &Config, blockades: &[Blockade]) -> Vec<NodeProblem> {
    let mut problems = Vec::new();
    for ((awaited_by, effect), awaited) in
        WAITS.into_iter().cartesian_product(PendingEncryption::ALL)
    {
        // Skip peers that are down: the `paths` check reports them.
        let is_affected =
            |peer: &Peer| awaited_by(peer) == Some(awaited) && peer.state != PeerState::Down;
        let peers = status.peers.iter().filter(|(_, peer)| is_affected(peer));
        let (names, peers): (Vec<&String>, Vec<&Peer>) = peers.unzip();
        let Some(first) = peers.first() else {
            continue;
        };
        let (cause, mut remedy) = match awaited {
            PendingEncryption::OwnKey => without_own_key(status, config),
            PendingEncryption::PeerKey => without_peer_key(status, config),
            PendingEncryption::Handshake => without_handshake(config, blockades),
        };
        if let Some(command) = trust_command(&peers, status, config) {
            remedy += &format!("; or, if you trust the network between the nodes, {command}");
        }
        let has_hidden_node = is_hidden(config, status) || peers.iter().any(|peer| peer.is_hidden);
        if has_hidden_node && config.membership == MembershipKind::Kubernetes {
            remedy += "; or, if no NAT separates the Nodes, give them and the control plane the same label topology.kubernetes.io/region";
        }
        let reason = first.encryption_reason.as_deref().unwrap_or_default();
        let text = format!("{effect} ({reason}): {cause}");
        problems.push(NodeProblem::error(subject(&names), text, remedy));
    }
    if problems.is_empty() && status.tunnel_obstacle().is_some() {
        let (cause, remedy) = without_own_key(status, config);
        let text = format!("other nodes could only connect with encryption, but {cause}");
        let remedy = format!("{remedy}; or add the nodes' network to \"trusted_networks\"");
        problems.push(NodeProblem::warning("this node", text, remedy));
    }
    problems
}

/// If the peer has a WireGuard key but is unreachable, the two nodes' settings may disagree.
/// Returns advice on which setting to compare, or `None` if no mismatch would explain the failure.
pub fn possible_mismatch(peer: &Peer, config: &Config, status: &Status) -> Option<String> {
    if peer.state != PeerState::Unreachable || !peer.has_wireguard_key {
        return None;
    }
    let is_unanswered = peer
        .tunnel
        .as_ref()
        .is_some_and(|it| it.handshake_s.is_none());
    let comparison = if is_unanswered {
        (config.membership == MembershipKind::Static).then_some(COMPARE_KEYS)
    } else {
        // If only one node of a pair trusts the other's address, one node encrypts and the other
        // does not, so each drops the other's packets.
        is_trusting(status).then_some(COMPARE_LISTS)
    };
    Some(format!("check that {}", comparison?))
}

fn is_trusting(status: &Status) -> bool {
    let trust = status.trust.as_ref();
    trust.is_some_and(|trust| trust.exposure.is_none())
}

fn subject(names: &[&String]) -> String {
    let listed = names.iter().take(MAX_LISTED).join(", ");
    match names.len().saturating_sub(MAX_LISTED) {
        0 => listed,
        rest => format!("{listed} and {rest} more"),
    }
}

/// The cause and the remedy if this node runs no WireGuard.
fn without_own_key(status: &Status, config: &Config) -> (String, String) {
    let Some(obstacle) = status.tunnel_obstacle() else {
        let remedy = "the daemon's log shows why it has not reloaded with WireGuard";
        return (PendingEncryption::OwnKey.to_string(), remedy.to_owned());
    };
    let remedy = if config.tunnel_obstacle(is_trusting(status)).is_some() {
        "change that setting".to_owned()
    } else {
        feature_remedy(&WIREGUARD)
    };
    (
        format!("WireGuard cannot start, because {obstacle}"),
        remedy,
    )
}

/// The cause and the remedy if the peer publishes no key.
fn without_peer_key(status: &Status, config: &Config) -> (String, String) {
    let (cause, mut remedy) = if config.membership == MembershipKind::Static {
        (
            "the peer has no \"wireguard_key\" in the nodes file",
            "add the public key that `heddle status` shows on the peer to the file on every node"
                .to_owned(),
        )
    } else {
        (
            "the peer has no WireGuard key, so its daemon is stopped, or cannot start WireGuard",
            "run `heddle doctor` on the peer".to_owned(),
        )
    };
    // A peer whose `trusted_networks` includes this node creates no key, so the cause may be that
    // the two nodes have different lists.
    if is_trusting(status) {
        remedy += &format!("; check that {COMPARE_LISTS}");
    }
    (cause.to_owned(), remedy)
}

/// The cause and the remedy if both nodes have keys, but no handshake succeeds.
fn without_handshake(config: &Config, blockades: &[Blockade]) -> (String, String) {
    let port = config.wireguard_port;
    let failure = PendingEncryption::Handshake;
    let mut cause = format!("{failure}, so UDP port {port} is probably filtered");
    let mut remedy = format!("allow UDP port {port} between the nodes, in both directions");
    if let Some(blockade) = blockades.iter().find(|it| it.node_ports().contains(&port)) {
        cause += &format!(", for example by the {} of this host", blockade.chain());
        remedy += &format!("; on this host: {}", blockade.commands(config).join("; "));
    }
    if config.membership == MembershipKind::Static {
        remedy += &format!("; check that {COMPARE_KEYS}");
    }
    (cause, remedy)
}

/// Advice on adding these peers to `trusted_networks`. Returns `None` if the traffic would need
/// encryption anyway, because `encryption` is `"required"` or one of the nodes is hidden behind
/// NAT. Also returns `None` if the advice needs the current list and the status lacks it.
fn trust_command(peers: &[&Peer], status: &Status, config: &Config) -> Option<String> {
    let is_hidden = is_hidden(config, status) || peers.iter().any(|peer| peer.is_hidden);
    if config.encryption == Encryption::Required || is_hidden {
        return None;
    }
    if peers.len() > MAX_LISTED || config.membership == MembershipKind::Kubernetes {
        return Some("add it to \"trusted_networks\" on all nodes".to_owned());
    }
    // Setting `trusted_networks` replaces the default list, so the command must include the
    // networks that are trusted already.
    let mut networks = status.trust.as_ref()?.networks.clone();
    let endpoints = peers.iter().filter_map(|peer| peer.endpoint);
    let is_used = |own: &IpAddr| endpoints.clone().any(|ip| ip.is_ipv4() == own.is_ipv4());
    // Always include this node's first address, because the node encrypts all its traffic unless
    // that address is trusted.
    let own = status.endpoints.iter().copied();
    let own = own.clone().take(1).chain(own.filter(is_used));
    for address in own.chain(endpoints.clone()) {
        if !networks.iter().any(|network| network.contains(address)) {
            networks.push(IpNetwork::from(address));
        }
    }
    let list = networks.iter().join(",");
    Some(format!(
        "run this on each of them: heddle config set trusted_networks {list}"
    ))
}

#[cfg(test)]
mod tests {
    use node_api::Severity;
    use node_api::status::{PeerPath, TrustState};

    use super::*;

    /// The status of a node in a trusted network, whose only peer has a public address.
    fn with_peer(change: impl FnOnce(&mut Peer)) -> Status {
        let mut peer = Peer {
            state: PeerState::Established,
            path: PeerPath::Vxlan,
            endpoint: Some([192, 0, 2, 2].into()),
            ..Peer::default()
        };
        change(&mut peer);
        Status {
            endpoints: vec![[10, 0, 0, 1].into(), "2001:db8::1".parse().unwrap()],
            trust: Some(TrustState {
                networks: vec!["10.0.0.0/8".parse().unwrap()],
                ..TrustState::default()
            }),
            peers: [("n2".to_owned(), peer)].into(),
            ..Status::default()
        }
    }

    /// Asserts that there is exactly one problem and that it is an error. Returns its text and
    /// remedy.
    fn error(status: &Status, config: &Config) -> String {
        let [problem] = problems(status, config, &[]).try_into().unwrap();
        assert_eq!(problem.severity, Severity::Error);
        format!("{problem} -> {}", problem.remedy.as_ref().unwrap())
    }

    #[test]
    fn pending_pair_fails_with_its_likely_cause() {
        use MembershipKind::{Gossip, Static};
        use PendingEncryption::{Handshake, OwnKey, PeerKey};
        assert_eq!(problems(&with_peer(|_| {}), &Config::default(), &[]), []);
        for (membership, awaited, expected) in [
            (Gossip, OwnKey, "this node runs no WireGuard"),
            (Gossip, PeerKey, "cannot start WireGuard"),
            (Gossip, Handshake, "allow UDP port 7950"),
            (Static, PeerKey, "no \"wireguard_key\" in the nodes file"),
            (Static, Handshake, COMPARE_KEYS),
        ] {
            let config = Config {
                membership,
                ..Config::default()
            };
            let text = error(
                &with_peer(|peer| peer.pending_encryption = Some(awaited)),
                &config,
            );
            assert!(text.contains(expected), "{text}");
            assert!(
                text.ends_with("trusted_networks 10.0.0.0/8,192.0.2.2/32"),
                "{text}"
            );
        }
    }

    #[test]
    fn remedy_for_missing_tunnels_fits_the_obstacle() {
        let mut status = with_peer(|peer| peer.missing_key = Some(PendingEncryption::OwnKey));
        status.trust.as_mut().unwrap().obstacle = Some("of an obstacle".into());
        let mut config = Config::default();
        assert!(error(&status, &config).contains("modprobe -a wireguard"));
        config.membership = MembershipKind::Etcd;
        assert!(error(&status, &config).contains("of an obstacle -> change that setting"));
    }

    #[test]
    fn only_a_silent_peer_with_a_key_may_have_another_list() {
        for has_key in [false, true] {
            let status = with_peer(|peer| {
                peer.state = PeerState::Unreachable;
                peer.has_wireguard_key = has_key;
            });
            let advice = possible_mismatch(&status.peers["n2"], &Config::default(), &status);
            assert_eq!(advice.is_some(), has_key);
        }
    }
}
