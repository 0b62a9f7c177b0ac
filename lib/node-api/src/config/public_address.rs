//! The value of `public_address`, and whether a node behind NAT can use relays.
//!
//! A *relay* is an elector or a control-plane Node that forwards the encrypted packets of two nodes
//! that cannot reach each other. Relayed packets use *transit addresses*, which are in `TRANSIT_PREFIX` and exist only
//! inside WireGuard tunnels.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use feature_types::members::TRANSIT_PREFIX;
use serde::{Deserialize, Serialize};

use super::host::{self, Host};
use super::validate::invalid;
use super::{Config, MembershipKind};
use crate::view::is_host;
use crate::{Problem, overlap};

/// The port for relayed packets is `wireguard_port` plus this offset. Peers compute the port in the
/// same way, so the offset must not change between releases.
pub const RELAYED_PORT_OFFSET: u16 = 2;

/// Where hosts of other sites reach a node behind NAT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum PublicAddress {
    Address(IpAddr),
    /// At the address of this name.
    Name(String),
    /// `"auto"`: at the address from which its packets arrive.
    Auto,
    /// `"none"`: nowhere.
    Hidden,
    /// `"ExternalIP"`: each Node of Kubernetes at its address of this type.
    ExternalIp,
}

#[derive(Debug, thiserror::Error)]
#[error(r#"{0:?} is not the address or name of a host: write one without a port, or "auto", "none" or "ExternalIP""#)]
pub struct InvalidPublicAddress(String);

impl FromStr for PublicAddress {
    type Err = InvalidPublicAddress;

    fn from_str(text: &str) -> Result<Self, InvalidPublicAddress> {
        match host::parse(text) {
            Ok((Host::Address(ip), None)) if is_host(ip) && !TRANSIT_PREFIX.contains(ip) => {
                Ok(Self::Address(ip))
            }
            Ok((Host::Name(name), None)) => Ok(match name.as_str() {
                "auto" => Self::Auto,
                "none" => Self::Hidden,
                "externalip" => Self::ExternalIp,
                _ => Self::Name(name),
            }),
            _ => Err(InvalidPublicAddress(text.to_owned())),
        }
    }
}

impl TryFrom<String> for PublicAddress {
    type Error = InvalidPublicAddress;

    fn try_from(text: String) -> Result<Self, InvalidPublicAddress> {
        text.parse()
    }
}

impl From<PublicAddress> for String {
    fn from(address: PublicAddress) -> Self {
        address.to_string()
    }
}

impl fmt::Display for PublicAddress {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Address(ip) => ip.fmt(f),
            Self::Name(name) => f.write_str(name),
            Self::Auto => f.write_str("auto"),
            Self::Hidden => f.write_str("none"),
            Self::ExternalIp => f.write_str("ExternalIP"),
        }
    }
}

impl Config {
    /// Whether nodes with this configuration are set up for relays as soon as they run WireGuard.
    /// Kubernetes nodes are only while a Node is hidden.
    pub fn supports_relays(&self) -> bool {
        self.membership == MembershipKind::Gossip && self.allows_relays()
    }

    /// Whether this configuration leaves room for relays. If the relayed port or the transit
    /// addresses are used for something else, it is still valid, but relays are unavailable.
    pub fn allows_relays(&self) -> bool {
        let others = [
            self.vxlan_port,
            self.gossip_port,
            self.probe_port,
            self.names_port,
        ];
        let port = self.wireguard_port.checked_add(RELAYED_PORT_OFFSET);
        matches!(
            self.membership,
            MembershipKind::Gossip | MembershipKind::Kubernetes
        ) && port.is_some_and(|port| !others.contains(&port))
            && !self
                .cluster_cidrs
                .iter()
                .any(|range| overlap(*range, TRANSIT_PREFIX))
    }

    pub(super) fn validate_public_address(&self) -> Result<(), Problem> {
        const KEY: &str = "public_address";
        match self.public_address {
            Some(PublicAddress::Address(ip))
                if self.cluster_cidrs.iter().any(|range| range.contains(ip)) =>
            {
                Err(invalid(
                    KEY,
                    format!("{ip} is within \"cluster_cidrs\""),
                    "write the address of this node's router",
                ))
            }
            Some(PublicAddress::Hidden) if !self.supports_relays() => {
                let cause = format!(
                    r#""none" requires relays, which use the second port after "wireguard_port" and {}"#,
                    TRANSIT_PREFIX
                );
                Err(invalid(KEY, cause, "give the other keys other values"))
            }
            _ => Ok(()),
        }
    }
}
