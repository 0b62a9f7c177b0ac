//! What `heddle networks` and `heddle trace` exchange with the daemon.

use std::net::IpAddr;

/// `GET` lists the networks.
pub use cni::admission::PATH;
use serde::{Deserialize, Serialize};

/// `GET` on this path plus `/SOURCE/DESTINATION` returns the reason why the node would refuse a
/// connection between these addresses, or `null`. The query string gives the port, as in `?53/udp`.
pub const REFUSAL_PATH: &str = "/networks/refusal";

/// `GET` on this path plus `/SOURCE/DESTINATION/PROTOCOL/PORT`, with the protocol as a number, returns
/// whether the node forwards these packets as an open pair's.
pub const OPEN_PAIR_PATH: &str = "/networks/open-pair";

/// A network that a container uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedNetwork {
    /// The network's name, which is the same on all nodes.
    pub name: String,
    /// The network's containers, sorted by node and name. The network `heddle` omits containers
    /// that have neither a name nor another network.
    pub containers: Vec<ListedContainer>,
}

/// A container in one network. Containers with the same name on the same node are combined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedContainer {
    /// The container's primary name, or its address if it has no name.
    pub name: String,
    /// The node on which the container runs.
    pub node: String,
    /// The addresses of the container's interface in this network.
    pub addresses: Vec<IpAddr>,
    /// Whether the container's runtime has declared the network internal.
    pub internal: bool,
    /// The network's allowed ports, as set in the container's runtime, such as `5432`, `8000-8099`
    /// or `53/udp`. Absent if all ports are allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ports: Option<Vec<String>>,
}
