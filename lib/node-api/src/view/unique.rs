//! The values that no two nodes may have in common.

use std::fmt;
use std::net::IpAddr;

use base::Mac;
use ipnetwork::IpNetwork;

use crate::Node;
use crate::tunnel_keys::encode_key;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum UniqueValue {
    Name(String),
    VtepMac(Mac),
    Endpoint(IpAddr),
    PodCidr(IpNetwork),
    TunnelKey([u8; 32]),
}

impl fmt::Display for UniqueValue {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Name(name) => write!(f, "name {name}"),
            Self::VtepMac(mac) => write!(f, "VTEP MAC {mac}"),
            Self::Endpoint(ip) => write!(f, "underlay address {ip}"),
            Self::PodCidr(cidr) => write!(f, "subnet {cidr}"),
            Self::TunnelKey(key) => write!(f, "WireGuard key {}", encode_key(key)),
        }
    }
}

/// The values of a node that must be unique, except its CIDRs, which may also overlap partially.
pub(super) fn unique_values(node: &Node) -> impl Iterator<Item = UniqueValue> + use<'_> {
    let endpoints = node.endpoints.iter().map(|ip| UniqueValue::Endpoint(*ip));
    [
        UniqueValue::Name(node.name.clone()),
        UniqueValue::VtepMac(Mac::from(node.vtep_mac)),
    ]
    .into_iter()
    .chain(endpoints)
    .chain(tunnel_keys(node).map(UniqueValue::TunnelKey))
}

pub(super) fn tunnel_keys(node: &Node) -> impl Iterator<Item = [u8; 32]> + use<'_> {
    node.tunnel_keys.iter().flat_map(|keys| keys.keys)
}
