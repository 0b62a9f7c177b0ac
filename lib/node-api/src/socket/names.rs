//! What `heddle names` exchanges with the daemon.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::parameter;

/// `GET` lists the names, `PUT` adds a [`NameSelection`] and `DELETE` removes one.
pub const PATH: &str = "/names";

/// A name with one address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedName {
    /// The name without the domain. If `network` is present, the name ends with a dot and the
    /// network's name.
    pub name: String,
    /// The network in which the name resolves. Omitted for the network `heddle`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// An address in one of the node's subnets.
    pub address: IpAddr,
    /// The node that publishes the record.
    pub node: String,
    /// Where the name comes from.
    pub origin: NameOrigin,
    /// Whether the name resolves.
    pub state: NameState,
}

/// Where a name comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum NameOrigin {
    /// A container's primary name, from the runtime.
    Container,
    /// An additional name of a container, from the runtime.
    Alias,
    /// Added with `heddle names add`.
    Manual,
}

/// Whether a name resolves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum NameState {
    /// The name resolves.
    Active,
    /// The node that publishes the name is down, or does not answer.
    Down,
    /// `heddle names remove` has withdrawn the name from a running container. Only that container's
    /// node lists the name.
    Removed,
}

/// The records that a command applies to.
#[derive(Debug)]
pub struct NameSelection {
    /// The name as the operator typed it.
    pub name: String,
    /// `None` for all addresses of the name on this node.
    pub address: Option<IpAddr>,
    /// Whether an added name is tied to the container that has the address. Such a name is removed
    /// when the container's lease ends.
    pub ends_with_lease: bool,
}

impl NameSelection {
    /// The path of a request, with its query.
    pub fn path(&self) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.append_pair("name", &self.name);
        if let Some(address) = self.address {
            query.append_pair("address", &address.to_string());
        }
        if self.ends_with_lease {
            query.append_pair("until", "release");
        }
        format!("{PATH}?{}", query.finish())
    }

    /// The selection in the query of a request. `None` if the query is malformed.
    pub fn parse(query: &str) -> Option<Self> {
        let address = match parameter(query, "address") {
            Some(text) => Some(text.parse().ok()?),
            None => None,
        };
        Some(Self {
            name: parameter(query, "name")?,
            address,
            ends_with_lease: parameter(query, "until").is_some(),
        })
    }
}
