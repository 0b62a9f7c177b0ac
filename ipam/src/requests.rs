//! The configuration that both plugins read: the `ipam` key, and the addresses requested by the
//! user (`args`) or by the runtime (`runtimeConfig`).

use std::net::IpAddr;

use cni::{Call, Error, Result};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The keys `args` and `runtimeConfig` of the network configuration.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Requests {
    pub args: Args,
    pub runtime_config: RuntimeConfig,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Args {
    pub cni: CniArgs,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct CniArgs {
    pub ips: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RuntimeConfig {
    /// The `ips` capability.
    pub ips: Vec<String>,
    /// The `ipRanges` capability.
    pub ip_ranges: Vec<Vec<RawRange>>,
}

/// A range as written in the configuration. Missing keys are empty strings.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RawRange {
    pub subnet: String,
    pub range_start: String,
    pub range_end: String,
    pub gateway: String,
}

/// The `CNI_ARGS` keys that the IPAM plugins accept. They ignore `MAC`, which is meant for the
/// calling plugin.
pub const KNOWN_ARGS: &[&str] = &["IP", "GATEWAY", "MAC"];

/// Parses the plugin's own settings, which are under the `ipam` key.
pub fn parse_ipam<T: DeserializeOwned>(call: &Call) -> Result<T> {
    let ipam: Option<T> = call.conf.parse_key(&["ipam"])?;
    ipam.ok_or_else(|| Error::invalid_config("IPAM config missing 'ipam' key"))
}

/// Parses `text`, the value of `key`, as an address; `None` if it is empty.
pub fn parse_optional(key: &str, text: &str) -> Result<Option<IpAddr>> {
    match text {
        "" => Ok(None),
        text => text
            .parse()
            .map(Some)
            .map_err(|_| Error::invalid_value(key, text, "expected an IP address")),
    }
}
