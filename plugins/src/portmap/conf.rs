//! The configuration of portmap: its keys, and the port mappings that the runtime passes.

use std::net::IpAddr;

use base::{IpFamily, Protocol};
use cni::{Call, Error, Result};
use serde::Deserialize;

use super::condition::{self, Conditions};

/// The default `markMasqBit` (mark 0x2000), same as the reference plugin's.
pub const DEFAULT_MARK_BIT: u8 = 13;

#[derive(Debug)]
pub struct PortmapConf {
    /// Masquerade packets from the pod's own link and from 127.0.0.0/8.
    pub snat: bool,
    /// Masquerade all packets to host ports.
    pub masq_all: bool,
    /// The packet mark bit (0 to 31) that selects packets for masquerading.
    pub mark_bit: u8,
    /// Ports that the node itself uses, such as the daemon's.
    pub reserved_ports: Vec<(Protocol, u16)>,
    /// The unparsed conditions for IPv4 and IPv6. They are parsed only if the call maps a port.
    conditions: [Vec<String>; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mapping {
    pub protocol: Protocol,
    pub host_port: u16,
    pub container_port: u16,
    /// The host's address; `None` for all addresses.
    pub host_ip: Option<IpAddr>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Keys {
    backend: String,
    snat: Option<bool>,
    masq_all: bool,
    mark_masq_bit: Option<i64>,
    external_set_mark_chain: String,
    reserved_ports: Vec<String>,
    conditions_v4: Vec<String>,
    conditions_v6: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawMapping {
    host_port: i64,
    container_port: i64,
    protocol: String,
    #[serde(rename = "hostIP")]
    host_ip: String,
}

impl PortmapConf {
    /// Reads and validates the keys.
    ///
    /// # Errors
    /// Code 7 for an invalid value.
    pub fn of(call: &Call) -> Result<Self> {
        let keys: Keys = call.conf.parse()?;
        if !["", "iptables", "nftables"].contains(&keys.backend.as_str()) {
            return Err(Error::invalid_value(
                "backend",
                keys.backend,
                "use \"nftables\", or remove the key",
            ));
        }
        let chain = &keys.external_set_mark_chain;
        if !chain.is_empty() && keys.mark_masq_bit.is_some() {
            return Err(Error::invalid_config(
                "\"externalSetMarkChain\" and \"markMasqBit\" exclude each other: remove one of them",
            ));
        }
        if !chain.is_empty() {
            cni::warn(format_args!(
                "portmap: ignoring \"externalSetMarkChain\": {chain:?}: nftables masquerades without this chain"
            ));
        }
        let bit = keys.mark_masq_bit.unwrap_or(DEFAULT_MARK_BIT.into());
        let mark_bit = u8::try_from(bit).ok().filter(|bit| *bit < 32);
        Ok(Self {
            snat: keys.snat.unwrap_or(true),
            masq_all: keys.masq_all,
            mark_bit: mark_bit.ok_or_else(|| {
                Error::invalid_value("markMasqBit", bit, "expected an integer from 0 to 31")
            })?,
            reserved_ports: keys
                .reserved_ports
                .iter()
                .map(|text| reserved_port(text))
                .collect::<Result<_>>()?,
            conditions: [keys.conditions_v4, keys.conditions_v6],
        })
    }

    /// The conditions for one address family, or `None` if the mappings apply to all of its
    /// packets.
    ///
    /// # Errors
    /// Code 7 if they cannot be translated.
    pub fn conditions(&self, family: IpFamily) -> Result<Option<Conditions>> {
        let [ipv4, ipv6] = &self.conditions;
        let key = family.choose("conditionsV4", "conditionsV6");
        condition::parse(key, family.choose(ipv4, ipv6), family)
    }

    /// Whether masquerading has the default settings.
    pub fn has_default_snat(&self) -> bool {
        self.snat && !self.masq_all && self.mark_bit == DEFAULT_MARK_BIT
    }
}

impl Mapping {
    /// False if the host address is of the other family.
    pub fn applies_to(&self, family: IpFamily) -> bool {
        self.host_ip.is_none_or(|ip| IpFamily::of(ip) == family)
    }

    /// The host address, or `None` if there is none or it is a wildcard (`0.0.0.0` or `::`).
    pub fn specific_host_ip(&self) -> Option<IpAddr> {
        self.host_ip.filter(|ip| !ip.is_unspecified())
    }
}

/// The port mappings that the runtime passes through the `portMappings` capability.
///
/// # Errors
/// Code 7 for an invalid port, protocol or address.
pub fn mappings(call: &Call) -> Result<Vec<Mapping>> {
    let mappings: Vec<RawMapping> = call.conf.parse_key(&["runtimeConfig", "portMappings"])?;
    mappings.iter().map(mapping).collect()
}

fn mapping(raw: &RawMapping) -> Result<Mapping> {
    let protocol = parse_protocol(&raw.protocol).ok_or_else(|| {
        Error::invalid_config(format!(
            "invalid protocol {:?} in \"portMappings\": use tcp, udp or sctp",
            raw.protocol
        ))
    })?;
    let host_ip = match raw.host_ip.as_str() {
        "" => None,
        text => Some(text.parse().map_err(|_| {
            Error::invalid_config(format!(
                "invalid hostIP {text:?} in \"portMappings\": expected an address such as 192.0.2.7"
            ))
        })?),
    };
    Ok(Mapping {
        protocol,
        host_port: port("hostPort", raw.host_port)?,
        container_port: port("containerPort", raw.container_port)?,
        host_ip,
    })
}

/// Parses a port such as `8472/udp`.
fn reserved_port(text: &str) -> Result<(Protocol, u16)> {
    text.split_once('/')
        .and_then(|(port, protocol)| Some((parse_protocol(protocol)?, port.parse().ok()?)))
        .ok_or_else(|| {
            Error::invalid_value(
                "reservedPorts",
                text,
                "expected a port such as \"8472/udp\"",
            )
        })
}

fn port(key: &str, number: i64) -> Result<u16> {
    match u16::try_from(number) {
        Ok(port @ 1..) => Ok(port),
        _ => Err(Error::invalid_config(format!(
            "invalid {key} {number} in \"portMappings\": expected a port from 1 to 65535"
        ))),
    }
}

/// Parses a protocol name case-insensitively. An empty name selects the default protocol.
fn parse_protocol(name: &str) -> Option<Protocol> {
    if name.is_empty() {
        Some(Protocol::default())
    } else {
        Protocol::from_keyword(name)
    }
}
