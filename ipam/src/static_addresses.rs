//! `static`: returns the addresses in the configuration. The plugin does not store anything.

use std::net::IpAddr;

use cni::{
    AddResult, Call, Code, Dns, Error, IpConfig, Plugin, Result, Route, Version, parse_cidr,
};
use ipnetwork::IpNetwork;
use serde::Deserialize;

use crate::requests::{KNOWN_ARGS, Requests, parse_ipam, parse_optional};

#[derive(Debug)]
pub struct Static;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RawIpam {
    addresses: Vec<RawAddress>,
    routes: Vec<Route>,
    dns: Dns,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RawAddress {
    address: String,
    gateway: String,
}

impl Plugin for Static {
    fn about(&self) -> &'static str {
        "CNI static plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        configured_result(call)
    }

    fn del(&self, _call: &Call) -> Result<()> {
        Ok(())
    }

    /// Fails if `prevResult` has a different gateway for a configured address. A missing address is
    /// not an error, because the runtime may have requested a different one during ADD.
    fn check(&self, call: &Call) -> Result<()> {
        let previous = call.require_prev_result()?;
        for expected in configured_result(call)?.ips {
            let mut ips = previous.ips.iter();
            let Some(found) = ips.find(|ip| ip.address == expected.address) else {
                continue;
            };
            if expected.gateway.is_some() && found.gateway != expected.gateway {
                return Err(Error::new(
                    Code::Internal,
                    format!(
                        "the gateway of {} is {} in \"prevResult\", but {} in the configuration",
                        expected.address,
                        format_gateway(found.gateway),
                        format_gateway(expected.gateway)
                    ),
                ));
            }
        }
        Ok(())
    }

    fn gc(&self, _call: &Call) -> Result<()> {
        Ok(())
    }

    fn status(&self, call: &Call) -> Result<()> {
        configured_result(call).map(drop)
    }
}

fn format_gateway(gateway: Option<IpAddr>) -> String {
    gateway.map_or("absent".to_owned(), |gateway| gateway.to_string())
}

/// Builds the result. Its addresses come from the first non-empty source: `runtimeConfig.ips`,
/// `args.cni.ips`, or `ipam.addresses` combined with `CNI_ARGS`.
fn configured_result(call: &Call) -> Result<AddResult> {
    let ipam: RawIpam = parse_ipam(call)?;
    let requests: Requests = call.conf.parse()?;
    let is_overridden =
        !requests.args.cni.ips.is_empty() || !requests.runtime_config.ips.is_empty();
    let mut ips = Vec::new();
    // Don't parse addresses that are overridden: they may be placeholders.
    if !is_overridden {
        for raw in &ipam.addresses {
            ips.push(IpConfig {
                interface: None,
                address: parse_address("ipam.addresses", &raw.address)?,
                gateway: parse_optional("ipam.addresses.gateway", &raw.gateway)?,
            });
        }
    }
    apply_cni_args(call, &mut ips)?;
    for (key, list) in [
        ("args.cni.ips", &requests.args.cni.ips),
        ("runtimeConfig.ips", &requests.runtime_config.ips),
    ] {
        if !list.is_empty() {
            ips.clear();
            for text in list {
                ips.push(IpConfig {
                    interface: None,
                    address: parse_address(key, text)?,
                    gateway: None,
                });
            }
        }
    }
    if call.conf.version < Version::V0_3_0 {
        require_one_per_family(&ips)?;
    }
    Ok(AddResult {
        ips,
        routes: ipam.routes,
        dns: ipam.dns,
        ..AddResult::default()
    })
}

/// Applies `CNI_ARGS`. `IP=A/B,C/D` adds addresses. `GATEWAY=G,H` assigns each gateway to the
/// addresses whose subnet contains it.
fn apply_cni_args(call: &Call, ips: &mut Vec<IpConfig>) -> Result<()> {
    let mut args = call.args.parse(KNOWN_ARGS)?;
    for text in split(args.remove("IP")) {
        let address = parse_cidr(&text).map_err(|_| {
            Error::new(Code::InvalidEnvironment, format!("CNI_ARGS: IP={text}: expected an address with prefix length, such as 10.0.0.5/24"))
        })?;
        ips.push(IpConfig {
            interface: None,
            address,
            gateway: None,
        });
    }
    for text in split(args.remove("GATEWAY")) {
        let gateway: IpAddr = text.parse().map_err(|_| {
            Error::new(
                Code::InvalidEnvironment,
                format!("CNI_ARGS: GATEWAY={text}: expected an address such as 10.0.0.1"),
            )
        })?;
        for ip in ips.iter_mut().filter(|ip| ip.address.contains(gateway)) {
            ip.gateway = Some(gateway);
        }
    }
    Ok(())
}

/// Splits a comma-separated argument. A missing argument yields an empty list.
fn split(text: Option<String>) -> Vec<String> {
    let text = text.unwrap_or_default();
    text.split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .map(str::to_owned)
        .collect()
}

fn require_one_per_family(ips: &[IpConfig]) -> Result<()> {
    let ipv4_count = ips.iter().filter(|ip| ip.address.is_ipv4()).count();
    let ipv6_count = ips.len() - ipv4_count;
    for (family, count) in [("IPv4", ipv4_count), ("IPv6", ipv6_count)] {
        if count > 1 {
            return Err(Error::invalid_config(format!(
                "CNI version 0.2.0 and before does not support more than 1 address per family: remove all but one {family} address, or set \"cniVersion\" to 0.3.0 or later"
            )));
        }
    }
    Ok(())
}

fn parse_address(key: &str, text: &str) -> Result<IpNetwork> {
    parse_cidr(text).map_err(|_| {
        Error::invalid_config(format!(
            "{key}: the 'address' field is expected to be in CIDR notation, got: '{text}'; use for example \"10.0.0.5/24\""
        ))
    })
}
