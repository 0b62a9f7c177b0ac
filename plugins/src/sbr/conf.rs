//! The configuration of the `sbr` plugin.

use std::net::IpAddr;

use cni::{Call, Error, IpConfig, Result};
use serde::Deserialize;

use crate::shared::subnet::same_family;

#[derive(Debug)]
pub struct SbrConf {
    /// An existing routing table to use; sbr leaves its routes alone. `None` gives each address its
    /// own table. With 0, the kernel picks an empty table, which it supports only for IPv4.
    pub table: Option<u32>,
    /// Gateways that override the IPAM plugin's, at most one per address family.
    gateways: Vec<IpAddr>,
    /// Whether the main table keeps the routes to the pod's subnets, with the pod's address as the
    /// preferred source.
    pub source_hints: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Keys {
    table: Option<i64>,
    gateways: Vec<String>,
    add_source_hints: bool,
}

impl SbrConf {
    /// Reads and validates the keys.
    ///
    /// # Errors
    /// Code 7 for an invalid value.
    pub fn of(call: &Call) -> Result<Self> {
        let mut keys: Keys = call.conf.parse()?;
        if keys.table.is_some() {
            // A configured table gets no default route.
            keys.gateways.clear();
        }
        let mut gateways: Vec<IpAddr> = Vec::new();
        for text in keys.gateways {
            let gateway = text.parse().map_err(|_| {
                Error::invalid_value(
                    "gateways",
                    &text,
                    "expected an address such as \"10.1.2.1\"",
                )
            })?;
            if let Some(other) = gateways.iter().find(|other| same_family(**other, gateway)) {
                return Err(Error::invalid_config(format!(
                    "\"gateways\" contains two addresses of one family, {other} and {gateway}: remove one of them"
                )));
            }
            gateways.push(gateway);
        }
        Ok(Self {
            table: keys.table.map(table).transpose()?,
            gateways,
            source_hints: keys.add_source_hints,
        })
    }

    #[cfg(test)]
    pub fn for_tests(table: Option<u32>, source_hints: bool) -> Self {
        Self {
            table,
            gateways: Vec::new(),
            source_hints,
        }
    }

    /// Whether an address of the pod gets a rule.
    pub fn has_rule_for(&self, ip: &IpConfig) -> bool {
        self.table != Some(0) || ip.address.is_ipv4()
    }

    /// The gateway for packets from an address of the pod.
    pub fn gateway_for(&self, ip: &IpConfig) -> Option<IpAddr> {
        let mut configured = self.gateways.iter();
        let configured = configured.find(|gateway| same_family(**gateway, ip.address.ip()));
        configured.copied().or(ip.gateway)
    }
}

fn table(number: i64) -> Result<u32> {
    u32::try_from(number).map_err(|_| {
        Error::invalid_value(
            "table",
            number,
            "expected a routing table up to 4294967295; remove the key for separate tables",
        )
    })
}
