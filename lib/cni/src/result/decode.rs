//! Deserializes CNI results of any version. They come from `prevResult`, from a delegated plugin's
//! output, or from the cache.
//!
//! The JSON is first parsed into version-specific types, and then converted to an [`AddResult`].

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
    dns: Dns,
}

/// The value of `ip4` or `ip6`.
#[derive(Deserialize)]
struct WireFamily {
    #[serde(deserialize_with = "cidr")]
    ip: IpNetwork,
    #[serde(default, deserialize_with = "address")]
    gateway: Option<IpAddr>,
    #[serde(default)]
    routes: Vec<Route>,
}

impl FamilyResult {
    fn into_result(self) -> AddResult {
        let mut result = AddResult {
            dns: self.dns,
            ..AddResult::default()
        };
        for family in [self.ip4, self.ip6].into_iter().flatten() {
            result.ips.push(IpConfig {
                interface: None,
                address: family.ip,
                gateway: family.gateway,
            });
            result.routes.extend(family.routes);
        }
        result
    }
}

/// The format of 0.3.0 and later. Keys that the version does not define are accepted.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ListResult {
    interfaces: Vec<Interface>,
    ips: Vec<WireIp>,
    routes: Vec<Route>,
    dns: Dns,
}

impl ListResult {
    fn into_result(self) -> AddResult {
        let interfaces = self.interfaces;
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
                    address: ip.address,
                    gateway: ip.gateway,
                })
                .collect(),
            routes: self.routes,
            dns: self.dns,
        }
    }
}

#[derive(Deserialize)]
struct WireIp {
    interface: Option<i64>,
    #[serde(deserialize_with = "cidr")]
    address: IpNetwork,
    #[serde(default, deserialize_with = "address")]
    gateway: Option<IpAddr>,
}

impl WireIp {
    /// The index into `interfaces`. Older plugins write -1 for an address without an interface.
    fn index(&self) -> Option<usize> {
        usize::try_from(self.interface?).ok()
    }
}

/// Deserializes an optional value, treating Go's zero value, such as the empty string, as absent.
pub fn non_zero<'de, D, T>(deserializer: D) -> std::result::Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default + PartialEq,
{
    let value = T::deserialize(deserializer)?;
    Ok((value != T::default()).then_some(value))
}

/// An address with a prefix length, parsed as strictly as Go parses it.
pub fn cidr<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> std::result::Result<IpNetwork, D::Error> {
    parse_cidr(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// An address; Go may serialize an absent one as the empty string.
pub fn address<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> std::result::Result<Option<IpAddr>, D::Error> {
    let Some(text) = non_zero::<D, String>(deserializer)? else {
        return Ok(None);
    };
    let invalid = |_| D::Error::custom(format!("invalid IP address: {text}"));
    text.parse().map(Some).map_err(invalid)
}
