//! The nodes of a cluster, and its electors.

use std::net::{IpAddr, Ipv6Addr};

use ipnetwork::{IpNetwork, Ipv6Network};
use serde::{Deserialize, Serialize};

/// The range of all transit addresses, which exist only inside WireGuard tunnels.
pub const TRANSIT_PREFIX: IpNetwork =
    match Ipv6Network::new_checked(Ipv6Addr::from_bits(TRANSIT_BITS), 32) {
        Some(network) => IpNetwork::V6(network),
        None => unreachable!(),
    };
/// The first address of [`TRANSIT_PREFIX`].
pub const TRANSIT_BITS: u128 = 0xfd68_6564 << 96;
/// The maximum number of electors: five, plus one during a manual change.
pub const MAX_ELECTORS: usize = 6;
/// The width of each of the three fields in an elector list's number. From the highest bits to the
/// lowest, they are: the count of forced changes, a random value chosen at the last forced change,
/// and the count of changes since then.
pub const NUMBER_PART_BITS: u32 = 20;

/// What a node publishes about itself. The kernel objects for a peer are derived from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Unique name in the cluster.
    pub name: String,
    /// Underlay addresses that accept VXLAN, at most one per address family.
    pub endpoints: Vec<IpAddr>,
    pub vtep_mac: [u8; 6],
    /// Node CIDRs, at most one per address family; empty until the node owns one.
    pub pod_cidrs: Vec<IpNetwork>,
    /// Public keys of the WireGuard devices; `None` if the node does not encrypt.
    #[serde(default)]
    pub tunnel_keys: Option<TunnelKeys>,
    /// Whether the node accepts unencrypted traffic from its trusted networks. The field is not
    /// serialized, because adding a field would break the signed format of gossip records. Instead,
    /// each membership source transmits the flag separately.
    #[serde(skip)]
    pub is_trusting: bool,
}

/// A node's public WireGuard key, in the format of signed gossip records. Peers use only `keys[0]`.
/// `keys[1]` is the next key while the node prepares a key rotation, and otherwise equals
/// `keys[0]`. `uses_second` is unused, but stored records have a signature that covers it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TunnelKeys {
    pub keys: [[u8; 32]; 2],
    pub uses_second: bool,
}

impl TunnelKeys {
    pub fn new(key: [u8; 32]) -> Self {
        Self::with_next(key, key)
    }

    pub fn with_next(key: [u8; 32], next: [u8; 32]) -> Self {
        Self {
            keys: [key, next],
            uses_second: false,
        }
    }

    pub fn key(&self) -> [u8; 32] {
        self.keys[0]
    }
}

/// The state of the last key rotation that this process coordinated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RotationProgress {
    #[default]
    Idle,
    Running,
    /// The rotation stalled because these nodes did not confirm a step.
    Stalled(Vec<String>),
    /// All nodes have only the new key.
    Done,
}

/// Splits an elector list's number (see [`NUMBER_PART_BITS`]) into the count of forced changes and
/// the count of ordinary changes since the last forced one.
pub fn count_changes(number: u64) -> (u64, u64) {
    let forced = number >> (2 * NUMBER_PART_BITS);
    let ordinary = number % (1 << NUMBER_PART_BITS);
    (forced, ordinary)
}
