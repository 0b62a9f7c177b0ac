//! What the channel has to know about the nodes.

use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

use gossip::PublicKey;

/// The current nodes. The methods must not block.
pub trait Roster: Debug + Send + Sync {
    /// The address of this node's VXLAN device in the family of `to`.
    fn overlay_address(&self, to: IpAddr) -> Option<IpAddr>;

    /// Whether `address` belongs to a peer's host rather than its pods: its underlay address or its
    /// VXLAN device's address.
    fn is_peer_address(&self, address: IpAddr) -> bool;

    fn has_peer(&self, name: &str) -> bool;

    /// The peer to which this node routes all these addresses. `None` if there are no addresses, or
    /// if the peer has no key.
    fn signer_for(&self, addresses: &[IpAddr]) -> Option<Signer>;
}

#[derive(Debug)]
pub struct Signer {
    pub name: Arc<str>,
    /// The public key that membership reports.
    pub key: PublicKey,
}
