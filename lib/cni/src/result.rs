//! The result of ADD: interfaces, addresses, routes and DNS settings (specification, section 5,
//! "Add Success").

mod decode;
mod encode;

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::Deserialize;

/// The result of ADD, in the 1.1.0 format. [`AddResult::from_json`] and [`AddResult::to_json`]
/// convert other versions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AddResult {
    /// The interfaces that the plugins created, on the host and in the container.
    pub interfaces: Vec<Interface>,
    pub ips: Vec<IpConfig>,
    pub routes: Vec<Route>,
    pub dns: Dns,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct Interface {
    /// The name in its network namespace.
    pub name: String,
    /// The hardware address, if the interface has one.
    #[serde(deserialize_with = "decode::non_zero")]
    pub mac: Option<String>,
    /// The MTU in bytes (1.1.0).
    #[serde(deserialize_with = "decode::non_zero")]
    pub mtu: Option<u32>,
    /// The value of `CNI_NETNS`; `None` for a host interface.
    #[serde(deserialize_with = "decode::non_zero")]
    pub sandbox: Option<String>,
    /// The socket path of a userspace interface (1.1.0).
    #[serde(deserialize_with = "decode::non_zero")]
    pub socket_path: Option<String>,
    /// The PCI address of the device (1.1.0), e.g. `0000:00:1f.6`.
    #[serde(rename = "pciID", deserialize_with = "decode::non_zero")]
    pub pci_id: Option<String>,
}

/// An address of the attachment.
#[derive(Clone, Debug, PartialEq)]
pub struct IpConfig {
    /// Index into [`AddResult::interfaces`].
    pub interface: Option<usize>,
    /// The address with the prefix length of its subnet.
    pub address: IpNetwork,
    /// The gateway of that subnet.
    pub gateway: Option<IpAddr>,
}

/// A route in the container. `Some(0)` is a real value; only `None` means unset.
#[derive(Clone, Debug, Deserialize, PartialEq)]
pub struct Route {
    #[serde(deserialize_with = "decode::cidr")]
    pub dst: IpNetwork,
    /// The next hop.
    #[serde(default, deserialize_with = "decode::address")]
    pub gw: Option<IpAddr>,
    /// The path MTU in bytes.
    pub mtu: Option<u32>,
    /// The MSS to advertise, in bytes.
    pub advmss: Option<u32>,
    /// The route's metric; the lowest wins.
    pub priority: Option<u32>,
    pub table: Option<u32>,
    /// The scope as in rtnetlink(7): 0 global, 253 link, 254 host.
    pub scope: Option<u8>,
}

impl Route {
    /// A route to `dst` without other attributes.
    pub fn to(dst: IpNetwork) -> Self {
        Route {
            dst,
            gw: None,
            mtu: None,
            advmss: None,
            priority: None,
            table: None,
            scope: None,
        }
    }
}

/// DNS settings, as in resolv.conf(5).
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default)]
pub struct Dns {
    /// Addresses of name servers, in order of priority.
    pub nameservers: Vec<String>,
    #[serde(deserialize_with = "decode::non_zero")]
    pub domain: Option<String>,
    pub search: Vec<String>,
    /// Resolver options, e.g. `ndots:5`.
    pub options: Vec<String>,
}

#[cfg(test)]
mod tests;
