//! A BGP peer's address. A link-local address can also name an interface.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// An address in the notation of RFC 4007, section 11: `192.0.2.1`, `2001:db8::1` or
/// `fe80::1%eth1`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PeerAddress {
    pub ip: IpAddr,
    /// The name of the interface, for a link-local address only.
    pub interface: Option<String>,
}

impl PeerAddress {
    /// Whether it is an IPv6 address that identifies a host only together with an interface.
    pub fn is_link_local(&self) -> bool {
        matches!(self.ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum InvalidAddress {
    #[error("{0:?} is not an IP address: write it as 192.0.2.1 or fe80::1%eth1")]
    Syntax(String),
    #[error("{0:?} has an interface, but is not link-local: write {1}")]
    NotLinkLocal(String, IpAddr),
    #[error("{0:?} has no valid interface name: write it as {1}%eth1")]
    Interface(String, IpAddr),
}

impl TryFrom<String> for PeerAddress {
    type Error = InvalidAddress;

    fn try_from(text: String) -> Result<Self, InvalidAddress> {
        let (ip, interface) = match text.split_once('%') {
            Some((ip, interface)) => (ip, Some(interface.to_owned())),
            None => (text.as_str(), None),
        };
        let Ok(ip) = ip.parse() else {
            return Err(InvalidAddress::Syntax(text));
        };
        let address = Self { ip, interface };
        match &address.interface {
            Some(_) if !address.is_link_local() => Err(InvalidAddress::NotLinkLocal(text, ip)),
            Some(name) if cni::check_interface_name(name).is_err() => {
                Err(InvalidAddress::Interface(text, ip))
            }
            _ => Ok(address),
        }
    }
}

impl From<PeerAddress> for String {
    fn from(address: PeerAddress) -> Self {
        address.to_string()
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.interface {
            Some(interface) => write!(f, "{}%{interface}", self.ip),
            None => self.ip.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_link_local_addresses_have_an_interface() {
        for text in ["192.0.2.1", "fd00::1", "fe80::1", "fe80::1%eth1.100"] {
            assert_eq!(
                PeerAddress::try_from(text.to_owned()).unwrap().to_string(),
                text
            );
        }
        for (text, expected) in [
            ("router", "is not an IP address"),
            ("192.0.2.1/24", "is not an IP address"),
            ("fd00::1%eth1", "is not link-local: write fd00::1"),
            ("fe80::1%", "has no valid interface name"),
            ("fe80::1%name-is-too-long", "has no valid interface name"),
        ] {
            let error = PeerAddress::try_from(text.to_owned())
                .unwrap_err()
                .to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
