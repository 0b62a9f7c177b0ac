//! A pod's published ports, as runtimes pass them in the `portMappings` capability.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use base::Protocol;
use cni::runtime::RuntimeConf;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub const CAPABILITY: &str = "portMappings";

/// A host port that is forwarded to a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PortMapping {
    /// The node address on which the port is published; `None` for all of the node's addresses.
    pub host_ip: Option<IpAddr>,
    /// The port on the node.
    pub host_port: u16,
    /// The port in the pod.
    pub container_port: u16,
    /// The protocol of both ports.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub protocol: Protocol,
}

impl PortMapping {
    /// The valid mappings of an attachment.
    pub fn all_of(attachment: &RuntimeConf) -> Vec<Self> {
        let listed = attachment
            .capability_args
            .get(CAPABILITY)
            .and_then(Value::as_array);
        listed
            .into_iter()
            .flatten()
            .filter_map(Self::parse)
            .collect()
    }

    /// Encodes the mapping as an element of the `portMappings` list.
    pub fn to_argument(self) -> Value {
        json!({
            "hostIP": self.host_ip.map(|address| address.to_string()).unwrap_or_default(),
            "hostPort": self.host_port,
            "containerPort": self.container_port,
            "protocol": self.protocol.keyword(),
        })
    }

    /// Parses an element of the `portMappings` list; `None` if a port or the protocol is missing or
    /// invalid. Keys are case-insensitive, because containerd capitalises them differently from the
    /// specification.
    fn parse(argument: &Value) -> Option<Self> {
        let field = |name: &str| {
            let mut fields = argument.as_object()?.iter();
            fields
                .find(|(key, _)| key.eq_ignore_ascii_case(name))
                .map(|(_, value)| value)
        };
        let text = |name| field(name).and_then(Value::as_str);
        Some(Self {
            // Runtimes pass an empty string to mean all of the node's addresses.
            host_ip: text("hostIP").and_then(|address| address.parse().ok()),
            host_port: u16::deserialize(field("hostPort")?).ok()?,
            container_port: u16::deserialize(field("containerPort")?).ok()?,
            protocol: Protocol::from_keyword(&text("protocol")?.to_ascii_lowercase())?,
        })
    }
}

/// Formats the mapping like `docker ps`: `127.0.0.1:8080->80/tcp`.
impl fmt::Display for PortMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host_ip {
            Some(address) => SocketAddr::new(address, self.host_port).fmt(f)?,
            None => self.host_port.fmt(f)?,
        }
        write!(f, "->{}/{}", self.container_port, self.protocol.keyword())
    }
}
