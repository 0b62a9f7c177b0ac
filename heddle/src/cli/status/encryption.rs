//! What `heddle status` says about encryption: which traffic is encrypted, and why.

use std::collections::BTreeMap;

use cli_common::output::counted;
use node_api::status::{Peer, Status};

use crate::cli::peers::{MAX_LISTED_PEERS, list_or_none};

/// One sentence about whether the traffic between nodes is encrypted.
pub fn sentence(status: &Status) -> String {
    let count = |is: fn(&Peer) -> bool| status.peers.values().filter(|peer| is(peer)).count();
    let pending = count(|peer| peer.pending_encryption.is_some());
    let encrypted = count(|peer| peer.tunnel.is_some());
    let plain = count(Peer::is_plain);
    if pending > 0 {
        let peers = counted(pending, "untrusted peer");
        return format!("traffic to {peers} is not encrypted yet");
    }
    if plain == 0 && status.encryption.is_some() {
        return "traffic between nodes is encrypted with WireGuard".to_owned();
    }
    if plain == 0 && status.tunnel_obstacle().is_some() {
        return "traffic between nodes must be encrypted, but WireGuard cannot start".to_owned();
    }
    let protection = match (&status.vpn, &status.trust) {
        (Some(vpn), _) => format!("relies on the VPN {vpn} for encryption"),
        (None, Some(_)) => "is not encrypted within trusted networks".to_owned(),
        (None, None) => "is not encrypted".to_owned(),
    };
    if encrypted == 0 {
        return format!("traffic between nodes {protection}");
    }
    let peers = counted(encrypted, "peer");
    format!("traffic to {peers} is encrypted; the rest {protection}")
}

/// The encryption details that `--verbose` adds: the trusted networks, and why the traffic to each
/// peer is or is not encrypted. Peers with the same reason share a line.
pub fn reasons(status: &Status) -> Vec<(&'static str, String)> {
    let Some(trust) = &status.trust else {
        return Vec::new();
    };
    let mut lines = vec![("trusted", list_or_none(&trust.networks))];
    if let Some(cause) = &trust.exposure {
        lines.push((
            "exposed",
            format!("every peer needs encryption, because {cause}"),
        ));
    }
    let mut groups: BTreeMap<_, Vec<&String>> = BTreeMap::new();
    for (name, peer) in &status.peers {
        if let Some(reason) = reason(peer) {
            groups.entry(reason).or_default().push(name);
        }
    }
    for ((label, reason), names) in groups {
        let peers = if names.len() > MAX_LISTED_PEERS {
            counted(names.len(), "peer")
        } else {
            list_or_none(&names)
        };
        lines.push((label, format!("to {peers}, {reason}")));
    }
    lines
}

/// Returns "encrypted" or "plain" for the traffic to a peer, together with the reason. `None` if no
/// packets are sent to the peer.
fn reason(peer: &Peer) -> Option<(&'static str, String)> {
    let is_encrypted = peer.tunnel.is_some();
    Some(match &peer.encryption_reason {
        Some(cause) if is_encrypted => ("encrypted", format!("because {cause}")),
        None if is_encrypted => ("encrypted", "for a few more seconds".to_owned()),
        _ if !peer.is_plain() => return None,
        Some(cause) => (
            "plain",
            format!("until the first handshake, although {cause}"),
        ),
        None => (
            "plain",
            "because both ends are in trusted networks".to_owned(),
        ),
    })
}

#[cfg(test)]
mod tests {
    use node_api::status::{PeerPath, PendingEncryption, TrustState, Tunnel};

    use super::*;

    #[test]
    fn mixed_cluster_shows_each_kind_of_pair() {
        let plain = Peer {
            path: PeerPath::Direct,
            ..Peer::default()
        };
        let encrypted = Peer {
            path: PeerPath::Wireguard,
            tunnel: Some(Tunnel::default()),
            encryption_reason: Some("it is public".into()),
            ..Peer::default()
        };
        let pending = Peer {
            encryption_reason: Some("it is public".into()),
            pending_encryption: Some(PendingEncryption::PeerKey),
            ..plain.clone()
        };
        let mut status = Status {
            trust: Some(TrustState::default()),
            peers: [("n2".to_owned(), plain), ("n3".to_owned(), encrypted)].into(),
            ..Status::default()
        };
        assert_eq!(
            sentence(&status),
            "traffic to 1 peer is encrypted; the rest is not encrypted within trusted networks"
        );
        status.peers.insert("n4".into(), pending);
        assert_eq!(
            sentence(&status),
            "traffic to 1 untrusted peer is not encrypted yet"
        );
        let lines: Vec<_> = reasons(&status)
            .iter()
            .map(|(label, text)| format!("{label}: {text}"))
            .collect();
        assert_eq!(
            lines,
            [
                "trusted: none",
                "encrypted: to n3, because it is public",
                "plain: to n2, because both ends are in trusted networks",
                "plain: to n4, until the first handshake, although it is public",
            ]
        );
    }
}
