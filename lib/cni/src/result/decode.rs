//! Deserializes results of all versions: `prevResult`, the output of a delegate, and cached
//! results.
//!
//! The JSON is first read into the `Wire…` types, which mirror Go's keys and zero values, and then
//! converted to an [`AddResult`].

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::{AddResult, Dns, Interface, IpConfig, Route};
use crate::{Code, Error, Result, Version, go_json, parse_cidr};

impl AddResult {
    /// Deserializes a result in the format of its `cniVersion`, or of `fallback` if it contains
    /// none.
    ///
    /// # Errors
    /// Code 6 if the version is unknown or a value has the wrong type. A type error names the key
    /// and the value.
    pub fn from_json(doc: &Value, fallback: Version) -> Result<Self> {
        let version = doc
            .as_object()
            .and_then(|object| go_json::find_key(object, "cniVersion"))
            .and_then(|(_, version)| version.as_str())
            .filter(|version| !version.is_empty());
        let version = match version {
            None => fallback,
            Some(text) => text.parse().map_err(|_| {
                Error::new(
                    Code::Decode,
                    format!("unsupported CNI result version {text:?}"),
                )
            })?,
        };
        let result = if version < Version::V0_3_0 {
            go_json::from_value(doc).map(FamilyResult::into_result)
        } else {
            go_json::from_value(doc).map(ListResult::into_result)
        };
        result.map_err(|e| Error::new(Code::Decode, e.to_string()))
    }
}

/// The format of 0.1.0 and 0.2.0: one address per family.
#[derive(Deserialize)]
struct FamilyResult {
    ip4: Option<WireFamily>,
    ip6: Option<WireFamily>,
    #[serde(default)]
    dns: WireDns,
}

/// The value of `ip4` or `ip6`.
#[derive(Deserialize)]
struct WireFamily {
    ip: Cidr,
    #[serde(default)]
    gateway: Address,
    #[serde(default)]
    routes: Vec<WireRoute>,
}

impl FamilyResult {
    fn into_result(self) -> AddResult {
        let mut result = AddResult {
            dns: self.dns.into(),
            ..AddResult::default()
        };
        for family in [self.ip4, self.ip6].into_iter().flatten() {
            result.ips.push(IpConfig {
                interface: None,
                address: family.ip.0,
                gateway: family.gateway.0,
            });
            result
                .routes
                .extend(family.routes.into_iter().map(Route::from));
        }
        result
    }
}

/// The format of 0.3.0 and later. Keys that the version does not define are accepted.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ListResult {
    interfaces: Vec<WireInterface>,
    ips: Vec<WireIp>,
    routes: Vec<WireRoute>,
    dns: WireDns,
}

impl ListResult {
    fn into_result(self) -> AddResult {
        let interfaces: Vec<_> = self.interfaces.into_iter().map(Interface::from).collect();
        // Some plugins return an out-of-range index. Such an address can only belong to the
        // container's interface.
        let container = interfaces
            .iter()
            .position(|interface| interface.sandbox.is_some());
        let count = interfaces.len();
        let valid_index = |index: usize| {
            if index < count {
                Some(index)
            } else {
                container
            }
        };
        AddResult {
            interfaces,
            ips: self
                .ips
                .into_iter()
                .map(|ip| IpConfig {
                    interface: ip.index().and_then(valid_index),
                    address: ip.address.0,
                    gateway: ip.gateway.0,
                })
                .collect(),
            routes: self.routes.into_iter().map(Route::from).collect(),
            dns: self.dns.into(),
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WireInterface {
    #[serde(default)]
    name: String,
    #[serde(default)]
    mac: String,
    #[serde(default)]
    mtu: u32,
    #[serde(default)]
    sandbox: String,
    #[serde(default)]
    socket_path: String,
    #[serde(default, rename = "pciID")]
    pci_id: String,
}

impl From<WireInterface> for Interface {
    fn from(wire: WireInterface) -> Self {
        Interface {
            name: wire.name,
            mac: non_empty(wire.mac),
            mtu: (wire.mtu != 0).then_some(wire.mtu),
            sandbox: non_empty(wire.sandbox),
            socket_path: non_empty(wire.socket_path),
            pci_id: non_empty(wire.pci_id),
        }
    }
}

#[derive(Deserialize)]
struct WireIp {
    interface: Option<i64>,
    address: Cidr,
    #[serde(default)]
    gateway: Address,
}

impl WireIp {
    /// The index into `interfaces`. Older plugins write -1 for an address without an interface.
    fn index(&self) -> Option<usize> {
        usize::try_from(self.interface?).ok()
    }
}

#[derive(Debug, Deserialize)]
pub struct WireRoute {
    dst: Cidr,
    #[serde(default)]
    gw: Address,
    mtu: Option<u32>,
    advmss: Option<u32>,
    priority: Option<u32>,
    table: Option<u32>,
    scope: Option<u8>,
}

impl From<WireRoute> for Route {
    fn from(wire: WireRoute) -> Self {
        Route {
            dst: wire.dst.0,
            gw: wire.gw.0,
            mtu: wire.mtu,
            advmss: wire.advmss,
            priority: wire.priority,
            table: wire.table,
            scope: wire.scope,
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct WireDns {
    nameservers: Vec<String>,
    domain: String,
    search: Vec<String>,
    options: Vec<String>,
}

impl From<WireDns> for Dns {
    fn from(wire: WireDns) -> Self {
        Dns {
            nameservers: wire.nameservers,
            domain: non_empty(wire.domain),
            search: wire.search,
            options: wire.options,
        }
    }
}

fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// An address with a prefix length, parsed as strictly as Go parses it.
#[derive(Debug)]
struct Cidr(IpNetwork);

impl<'de> Deserialize<'de> for Cidr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        parse_cidr(&text).map(Cidr).map_err(D::Error::custom)
    }
}

/// An address; Go may serialize an absent one as the empty string.
#[derive(Debug, Default)]
struct Address(Option<IpAddr>);

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text.is_empty() {
            return Ok(Address(None));
        }
        let address = text
            .parse()
            .map_err(|_| D::Error::custom(format!("invalid IP address: {text}")))?;
        Ok(Address(Some(address)))
    }
}
