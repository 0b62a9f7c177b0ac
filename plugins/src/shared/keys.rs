//! Configuration keys that several plugins share: `mtu`, `mac`, `dns` and `ipMasqBackend`.

use cni::{Call, Code, Dns, Error, Result};
use netlink::Mac;
use serde::Deserialize;

/// The `CNI_ARGS` key that a pod uses to request an exemption from the source check.
pub const ALLOWED_SOURCES: &str = "ALLOWED_SOURCES";

/// Smallest MTU for IPv4, in bytes (RFC 791; `ETH_MIN_MTU` in the kernel).
const MIN_MTU: u32 = 68;
/// Largest MTU of an Ethernet device, in bytes (`ETH_MAX_MTU`, include/uapi/linux/if_ether.h).
pub const MAX_MTU: u32 = 65_535;

/// The `dns` key, parsed so that missing fields can be distinguished from empty lists.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct RawDns {
    nameservers: Option<Vec<String>>,
    domain: Option<String>,
    search: Option<Vec<String>>,
    options: Option<Vec<String>>,
}

impl RawDns {
    /// The DNS settings that override the IPAM plugin's, or `None` if no field is set. As with the
    /// reference plugins, an empty list counts as set but an empty `domain` does not.
    pub fn replacement(self) -> Option<Dns> {
        let domain = self.domain.filter(|domain| !domain.is_empty());
        let is_present = self.nameservers.is_some()
            || domain.is_some()
            || self.search.is_some()
            || self.options.is_some();
        is_present.then(|| Dns {
            nameservers: self.nameservers.unwrap_or_default(),
            domain,
            search: self.search.unwrap_or_default(),
            options: self.options.unwrap_or_default(),
        })
    }
}

/// The MAC address in `runtimeConfig` or `args.cni`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct RawMac {
    /// Not validated; see [`mac`].
    pub mac: Option<String>,
}

/// Validates `mtu`, in bytes. Returns `None` for 0, which selects a default; `automatic` describes
/// that default in the error message.
///
/// # Errors
/// Code 7 if the value is out of range.
pub fn mtu(value: i64, automatic: &str) -> Result<Option<u32>> {
    match u32::try_from(value) {
        Ok(0) => Ok(None),
        Ok(mtu @ MIN_MTU..=MAX_MTU) => Ok(Some(mtu)),
        _ => Err(Error::invalid_config(format!(
            "\"mtu\": {value} is not an MTU: write {MIN_MTU} to {MAX_MTU}, or 0 for {automatic}"
        ))),
    }
}

/// A place that may contain a MAC address, with its value.
#[derive(Debug)]
pub enum MacSource {
    /// A configuration key, identified by its path.
    Key(&'static str, Option<String>),
    CniArgs(Option<String>),
}

/// Returns the MAC address from the first source that has one.
///
/// # Errors
/// Code 7, or 4 if the source is `CNI_ARGS`, for a value that is not a unicast MAC address.
pub fn mac<const N: usize>(sources: [MacSource; N]) -> Result<Option<Mac>> {
    for source in sources {
        let (key, text, code) = match source {
            MacSource::Key(key, text) => (key, text, Code::InvalidConfig),
            MacSource::CniArgs(text) => ("CNI_ARGS MAC", text, Code::InvalidEnvironment),
        };
        let Some(text) = text.filter(|text| !text.is_empty()) else {
            continue;
        };
        let mac: Mac = text.parse().map_err(|_| {
            Error::new(
                code,
                format!("{key}: {text:?} is not a MAC address such as \"0a:58:0a:16:00:05\""),
            )
        })?;
        if mac.is_multicast() {
            return Err(Error::new(
                code,
                format!(
                    "{key}: {text:?} is a multicast address, which an interface cannot have: clear the lowest bit of the first byte"
                ),
            ));
        }
        return Ok(Some(mac));
    }
    Ok(None)
}

/// The value of `MAC` in `CNI_ARGS`.
///
/// # Errors
/// Code 4 for unknown arguments. Arguments meant for the IPAM plugin or the source check are
/// accepted.
pub fn mac_from_cni_args(call: &Call) -> Result<MacSource> {
    let mut args = call
        .args
        .parse(&["IP", "GATEWAY", "MAC", ALLOWED_SOURCES])?;
    Ok(MacSource::CniArgs(args.remove("MAC")))
}

/// Checks `ipMasqBackend`. Heddle always uses nftables; `iptables` is accepted with a warning.
///
/// # Errors
/// Code 2 for an unknown backend.
pub fn check_masquerade_backend(backend: Option<&str>) -> Result<()> {
    match backend {
        None | Some("" | "nftables") => Ok(()),
        Some("iptables") => {
            cni::warn(
                "heddle: \"ipMasqBackend\": \"iptables\" is treated as \"nftables\": the rules are in Heddle's own nftables table",
            );
            Ok(())
        }
        Some(other) => Err(Error::new(
            Code::UnsupportedField,
            format!(
                "\"ipMasqBackend\": {other:?} is not supported: write \"nftables\", or remove the key"
            ),
        )),
    }
}
