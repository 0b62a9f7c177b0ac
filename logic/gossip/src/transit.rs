//! Addresses derived from a node's key, which therefore stay the same wherever the node is. They
//! exist only inside WireGuard tunnels.
//!
//! ```text
//! | fd68:6564 | lane (32 bits) | node id (64 bits) |
//! ```

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use feature_types::members::TRANSIT_BITS;
pub use feature_types::members::TRANSIT_PREFIX as PREFIX;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::signature::PublicKey;

/// The first 64 bits of a node's public key or, on Kubernetes, of a hash of its name.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeId(pub u64);

/// The part of a transit address that selects how a packet travels: through the direct tunnel, or
/// through a certain relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lane(u32);

impl NodeId {
    pub fn of(key: PublicKey) -> Self {
        let first_bytes = std::array::from_fn(|index| key.bytes()[index]);
        Self(u64::from_be_bytes(first_bytes))
    }

    pub fn address(self, lane: Lane) -> IpAddr {
        Ipv6Addr::from_bits(lane.bits() | u128::from(self.0)).into()
    }
}

impl Lane {
    /// A placeholder that never appears in a packet: the sender replaces it with a working lane.
    pub const ANY: Self = Self(0);
    /// The tunnel between the two nodes.
    pub const DIRECT: Self = Self(1);

    /// The lane through this relay: the upper half of its id, with the highest bit set so that it
    /// differs from [`Lane::ANY`] and [`Lane::DIRECT`].
    pub fn through(relay: NodeId) -> Self {
        let upper_half = (relay.0 >> 32) as u32;
        Self(upper_half | (1 << 31))
    }

    /// The addresses of all nodes on the lane.
    pub fn range(self) -> IpNetwork {
        base::with_prefix(Ipv6Addr::from_bits(self.bits()).into(), 64)
    }

    /// The lane's addresses without a node id: prefix and lane in the upper 64 bits.
    fn bits(self) -> u128 {
        TRANSIT_BITS | (u128::from(self.0) << 64)
    }
}

/// The parts of a transit address; `None` for other addresses.
pub fn split(address: IpAddr) -> Option<(Lane, NodeId)> {
    let IpAddr::V6(v6) = address else { return None };
    let bits = v6.to_bits();
    let lane = Lane((bits >> 64) as u32);
    let node = NodeId(bits as u64);
    PREFIX.contains(address).then_some((lane, node))
}

pub(crate) fn is_transit(address: SocketAddr) -> bool {
    PREFIX.contains(address.ip())
}

/// Whether the address is private (RFC 1918, RFC 6598 or RFC 4193), so other sites may use it too.
pub fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_private() || matches!(v4.octets(), [100, 64..128, ..]),
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}
