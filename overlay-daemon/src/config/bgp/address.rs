//! The address of a peer, with the interface of a link-local one.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// An address in the notation of RFC 4007, section 11: `192.0.2.1`, `2001:db8::1` or `fe80::1%eth1`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PeerAddress {
    /// The address.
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

impl FromStr for PeerAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (ip, interface) = match text.split_once('%') {
            Some((ip, interface)) => (ip, Some(interface.to_owned())),
            None => (text, None),
        };
        let ip = ip.parse().map_err(|_| {
            format!("{text:?} is not an IP address: write it as 192.0.2.1 or fe80::1%eth1")
        })?;
        let address = Self { ip, interface };
        match &address.interface {
            Some(_) if !address.is_link_local() => Err(format!(
                "{text:?} has an interface, but is not link-local: write {ip}"
            )),
            Some(name) if cni::check_interface_name(name).is_err() => Err(format!(
                "{text:?} has no valid interface name: write it as {ip}%eth1"
            )),
            _ => Ok(address),
        }
    }
}

impl TryFrom<String> for PeerAddress {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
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
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_link_local_addresses_have_an_interface() {
        for text in ["192.0.2.1", "fd00::1", "fe80::1", "fe80::1%eth1.100"] {
            assert_eq!(text.parse::<PeerAddress>().unwrap().to_string(), text);
        }
        for (text, expected) in [
            ("router", "is not an IP address"),
            ("192.0.2.1/24", "is not an IP address"),
            ("fd00::1%eth1", "is not link-local: write fd00::1"),
            ("fe80::1%", "has no valid interface name"),
            ("fe80::1%name-is-too-long", "has no valid interface name"),
        ] {
            let error = text.parse::<PeerAddress>().unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
