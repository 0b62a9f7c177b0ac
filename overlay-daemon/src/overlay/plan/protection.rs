//! Decides how the traffic to one peer is protected: which of the peer's addresses may exchange
//! plain packets with this node, and whether this node sends through the tunnel. The decision
//! depends on [`node_api::trust`], and on whether a handover to or from WireGuard is in progress.

use std::net::IpAddr;

use node_api::Node;
use node_api::config::{Config, Encryption};
use node_api::status::PendingEncryption;
use node_api::trust::EncryptionCause;

use crate::overlay::underlay::{Underlay, Vtep};
use crate::overlay::wireguard::handovers::Handover;

#[derive(Debug)]
pub(super) struct Protection {
    /// Why the traffic must be encrypted; `None` if both nodes trust the path.
    pub cause: Option<EncryptionCause>,
    pub handover: Option<Handover>,
    /// The peer's underlay addresses that may exchange plain packets with this node.
    pub plain_endpoints: Vec<IpAddr>,
    /// Which node, if any, lacks a WireGuard key.
    pub missing_key: Option<PendingEncryption>,
}

impl Protection {
    pub fn new(peer: &Node, vtep: Option<Vtep>, underlay: &Underlay, config: &Config) -> Self {
        let addresses = vtep.map(|vtep| underlay.addresses_for(vtep));
        let is_hidden = underlay.findings.behind_nat.hidden.contains(&peer.name);
        let cause = underlay.trust.encryption_cause(peer, addresses);
        let cause = cause.or(is_hidden.then_some(EncryptionCause::PeerIsHidden));
        // Ignore a handover step if the addresses or the need for encryption have changed since the
        // step began.
        let applies = |step: &Handover| match step {
            _ if config.encryption == Encryption::Required => false,
            Handover::AwaitsHandshake(plain) => cause.is_some() && addresses == Some(*plain),
            Handover::AdmitsPlain => cause.is_some(),
            Handover::KeepsTunnel => cause.is_none(),
        };
        let handover = underlay.handovers.get(&peer.name).copied().filter(applies);
        // If the peer is trusted, also allow plain packets to its on-link addresses, even to a
        // global IPv6 address. Such packets don't leave the LAN.
        let is_trusted = |ip: IpAddr| match cause {
            None => underlay.trust.covers(ip) || underlay.is_on_link(ip),
            Some(_) => handover.is_some(),
        };
        let is_plain =
            |ip: &IpAddr| is_trusted(*ip) && underlay.plain_links.obstacle(*ip).is_none();
        let missing_key = if underlay.tunnels.is_none() {
            Some(PendingEncryption::OwnKey)
        } else {
            peer.tunnel_keys
                .is_none()
                .then_some(PendingEncryption::PeerKey)
        };
        Self {
            cause,
            handover,
            plain_endpoints: peer.endpoints.iter().copied().filter(is_plain).collect(),
            missing_key,
        }
    }

    /// Whether packets to the peer must go through WireGuard. If so, and there is no tunnel, the
    /// packets are not sent at all.
    pub fn sends_encrypted(&self) -> bool {
        match self.handover {
            Some(Handover::AwaitsHandshake(_)) => false,
            Some(Handover::AdmitsPlain | Handover::KeepsTunnel) => true,
            None => self.cause.is_some(),
        }
    }

    pub fn pending_encryption(&self) -> Option<PendingEncryption> {
        let is_waiting = matches!(self.handover, Some(Handover::AwaitsHandshake(_)));
        is_waiting.then(|| self.missing_key.unwrap_or(PendingEncryption::Handshake))
    }

    /// If the peer is unreachable because one of the two nodes has no WireGuard key, returns a
    /// message that explains this.
    pub fn missing_key_problem(&self) -> Option<String> {
        let cause = self.cause.filter(|_| self.sends_encrypted())?;
        let (lack, remedy) = match self.missing_key? {
            PendingEncryption::OwnKey => ("this node runs no WireGuard", "run `heddle doctor`"),
            _ => ("it has no WireGuard key", "run `heddle doctor` on it"),
        };
        Some(format!(
            "{lack}, but the traffic must be encrypted because {cause}: {remedy}"
        ))
    }
}
