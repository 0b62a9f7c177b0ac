//! The egress addresses in the status document.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::ListedProblem;

/// A Service that gives its address to the connections of its pods.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct EgressService {
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// The addresses from which its pods connect to the outside, at most one of each family.
    pub egress_addresses: Vec<EgressAddress>,
    /// The CIDRs that its pods reach without an egress address; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub egress_exclude: Vec<IpNetwork>,
    /// Why pods do not use them.
    pub problems: Vec<ListedProblem>,
}

/// An egress address, and the node through which its connections leave.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct EgressAddress {
    /// The address.
    pub address: IpAddr,
    /// Who answers ARP or NDP requests for it, such as a node's name or `nobody`.
    pub holder: Option<String>,
}
