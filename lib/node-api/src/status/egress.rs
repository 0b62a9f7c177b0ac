//! The egress addresses in the status document.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::ListedProblem;

/// A Service whose pods use its address for outbound connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct EgressService {
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// The source addresses of the pods' outbound connections, at most one per address family.
    pub egress_addresses: Vec<EgressAddress>,
    /// Destination CIDRs for which the Service's pods do not use an egress address; omitted if
    /// there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schemas", schemars(with = "Vec<String>"))]
    pub egress_exclude: Vec<IpNetwork>,
    /// Why pods do not use the egress addresses.
    pub problems: Vec<ListedProblem>,
}

/// An egress address, and the node through which its connections leave.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct EgressAddress {
    /// The address.
    pub address: IpAddr,
    /// Who answers ARP or NDP requests for the address, such as a node's name or `nobody`.
    pub holder: Option<String>,
}
