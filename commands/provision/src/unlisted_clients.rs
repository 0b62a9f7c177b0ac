//! The error for an upgrade that would lock out clients of a host's containers.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use itertools::Itertools;

/// The maximum number of clients that the message lists.
const LISTED: usize = 5;

/// Machines outside the cluster are connected to unpublished container ports. The new daemon would
/// refuse these clients, because `direct_access` does not list their networks.
#[derive(Debug, thiserror::Error)]
#[error(
    "containers have connections from {} to ports that are not published, and the new daemon refuses networks that \"direct_access\" does not list: \
     run `heddle config set direct_access NETWORK,...` with their networks (0.0.0.0/0,::/0 admits everyone, and {} admits no outsider)",
    base::short_list(addresses, LISTED),
    cluster_cidrs.iter().join(",")
)]
pub struct UnlistedClients {
    pub addresses: Vec<IpAddr>,
    pub cluster_cidrs: Vec<IpNetwork>,
}
