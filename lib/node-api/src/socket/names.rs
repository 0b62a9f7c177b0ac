//! What `heddle names` exchanges with the daemon.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// `GET` lists the names, `PUT` adds a [`NameSelection`] and `DELETE` removes one.
pub const PATH: &str = "/names";

/// A name with one address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedName {
    /// Without the domain. It ends with a dot and `network`, if that is present.
    pub name: String,
    /// The network in which the name resolves. Omitted for `heddle`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// An address in a CIDR of the node.
    pub address: IpAddr,
    /// The node that publishes the record.
    pub node: String,
    /// Who has provided the name.
    pub origin: NameOrigin,
    /// Whether it resolves.
    pub state: NameState,
}

/// Who has provided a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum NameOrigin {
    /// The runtime, as the first name of a container.
    Container,
    /// The runtime, as a further name.
    Alias,
    /// `heddle names add`.
    Manual,
}

/// Whether a name resolves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum NameState {
    /// The name resolves.
    Active,
    /// The node of the name is down, or does not answer.
    Down,
    /// `heddle names remove` has withdrawn it from a running container. Only its own node lists it.
    Removed,
}

/// The records that a command applies to.
#[derive(Debug)]
pub struct NameSelection {
    /// The name as the operator typed it.
    pub name: String,
    /// `None` for all addresses of the name on this node.
    pub address: Option<IpAddr>,
}

impl NameSelection {
    /// The path of a request, with its query.
    pub fn path(&self) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.append_pair("name", &self.name);
        if let Some(address) = self.address {
            query.append_pair("address", &address.to_string());
        }
        format!("{PATH}?{}", query.finish())
    }

    /// The selection in the query of a request. `None` if the query is malformed.
    pub fn parse(query: &str) -> Option<Self> {
        let value = |name: &str| {
            form_urlencoded::parse(query.as_bytes())
                .find(|(key, _)| key == name)
                .map(|(_, value)| value.into_owned())
        };
        let address = match value("address") {
            Some(text) => Some(text.parse().ok()?),
            None => None,
        };
        Some(Self {
            name: value("name")?,
            address,
        })
    }
}
