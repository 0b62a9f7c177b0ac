//! The configuration of the ptp plugin.

use cni::{Call, Dns, Result};
use serde::Deserialize;

use crate::shared::ipam;
use crate::shared::keys::{self, RawDns};

#[derive(Debug)]
pub struct PtpConf {
    /// Masquerade packets to addresses outside the pod's own subnet.
    pub ip_masq: bool,
    /// Drop packets whose source is not one of the pod's addresses.
    pub source_check: bool,
    /// MTU in bytes. `None` means the uplink's MTU.
    pub mtu: Option<u32>,
    /// DNS settings that override the IPAM plugin's.
    pub dns: Option<Dns>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Raw {
    ip_masq: bool,
    ip_masq_backend: Option<String>,
    source_check: bool,
    mtu: i64,
    dns: Option<RawDns>,
}

impl PtpConf {
    /// Reads and validates the configuration.
    ///
    /// # Errors
    /// Code 7 for an invalid value, code 2 for an unknown masquerade backend.
    pub fn from_call(call: &Call) -> Result<Self> {
        let raw: Raw = call.conf.parse()?;
        if raw.ip_masq {
            keys::check_masquerade_backend(raw.ip_masq_backend.as_deref())?;
        }
        ipam::require(call)?;
        Ok(Self {
            ip_masq: raw.ip_masq,
            source_check: raw.source_check,
            mtu: keys::mtu(raw.mtu, "that of the default route's link")?,
            dns: raw.dns.and_then(RawDns::replacement),
        })
    }
}
