//! Decides for one peer, from [`node_api::trust`] and any handover in progress, which of its
//! addresses may exchange plain packets with this node, and whether this node sends through the
//! tunnel.

use std::net::IpAddr;

use node_api::Node;
use node_api::config::{Config, Encryption};
use node_api::status::PendingEncryption;
use node_api::trust::EncryptionCause;

use crate::overlay::underlay::{Underlay, Vtep};
use crate::overlay::wireguard::handovers::Handover;

#[derive(Debug)]
pub(super) struct Protection {
    /// `None` if both nodes trust the path.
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
        let cause = underlay.trust.encryption_cause(peer, addresses);
        // Ignore a handover step that is outdated, because the addresses or the need for encryption
        // have changed since.
        let applies = |step: &Handover| match step {
            _ if config.encryption == Encryption::Required => false,
            Handover::AwaitsHandshake(plain) => cause.is_some() && addresses == Some(*plain),
            Handover::AdmitsPlain => cause.is_some(),
            Handover::KeepsTunnel => cause.is_none(),
        };
        let handover = underlay.handovers.get(&peer.name).copied().filter(applies);
        // A trusted peer's on-link addresses are plain too, even a global IPv6 address, because
        // packets to them don't leave the LAN.
        let is_plain = |ip: &IpAddr| match cause {
            None => underlay.trust.covers(*ip) || underlay.is_on_link(*ip),
            Some(_) => handover.is_some(),
        };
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

    /// Whether packets to the peer must go through WireGuard. Without a tunnel, they are not sent.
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

    /// Explains why the peer is unreachable if it needs a tunnel for which a key is missing.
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
