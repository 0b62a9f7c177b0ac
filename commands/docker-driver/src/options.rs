//! Validates a new network's options. The bridge driver's options are accepted if they match how
//! Heddle behaves anyway.

use base::PortList;
use cni::networks::{Access, Networks, PORTS_OPTION};

use super::error::Error;
use super::protocol::{NAME, NAME_OPTION, NewNetwork};

const PREFIX: &str = "com.docker.network.";
/// The spellings that Go's `strconv.ParseBool` accepts.
pub const TRUE: &[&str] = &["true", "1", "t", "T", "TRUE", "True"];
const FALSE: &[&str] = &["false", "0", "f", "F", "FALSE", "False"];
/// Options, without [`PREFIX`], that may have any value: Docker applies them itself, or they only
/// name a link.
const ANY_VALUE: [&str; 5] = [
    "enable_ipv4",
    "enable_ipv6",
    "advertise_addr_nmsgs",
    "advertise_addr_ms",
    "bridge.name",
];
/// Options, without [`PREFIX`], and the values that match Heddle's behaviour. The error message
/// suggests the first value.
const SOME_VALUES: [(&str, &[&str]); 8] = [
    ("bridge.enable_icc", TRUE),
    ("bridge.enable_ip_masquerade", TRUE),
    ("bridge.default_bridge", FALSE),
    ("bridge.inhibit_ipv4", FALSE),
    ("bridge.host_binding_ipv4", &["0.0.0.0"]),
    ("bridge.gateway_mode_ipv4", &["nat"]),
    ("bridge.gateway_mode_ipv6", &["nat"]),
    ("container_iface_prefix", &["eth"]),
];

/// Checks the IPAM driver and the options of a new network. `mtu` returns the MTU of this node's
/// containers.
pub fn validate(network: &NewNetwork, mtu: impl Fn() -> Result<u64, Error>) -> Result<(), Error> {
    // The address space of a pool shows which IPAM driver has provided it.
    let mut pools = network.ipv4_pools.iter().chain(&network.ipv6_pools);
    if pools.any(|pool| pool.address_space != NAME) {
        return Err(Error::OtherIpam);
    }
    for (key, value) in &network.options.generic {
        if key == NAME_OPTION {
            Networks::single(value, Access::of_flag(network.options.is_internal))?
                .with_ports_option(network.options.generic.get(PORTS_OPTION))?;
        } else if key == PORTS_OPTION {
            PortList::parse(value.split(','))?;
        } else {
            validate_bridge_option(key, value, &mtu)?;
        }
    }
    Ok(())
}

fn validate_bridge_option(
    key: &str,
    value: &str,
    mtu: impl Fn() -> Result<u64, Error>,
) -> Result<(), Error> {
    let refuse = |accepted| {
        Err(Error::NetworkOptionValue {
            key: key.to_owned(),
            value: value.to_owned(),
            accepted,
        })
    };
    let name = key.strip_prefix(PREFIX).unwrap_or_default();
    if ANY_VALUE.contains(&name) {
        return Ok(());
    }
    if name == "driver.mtu" {
        // A larger MTU than ours is fine, since our smaller packets still fit. 0 means the default.
        let own = mtu()?;
        return match value.parse::<u64>() {
            Ok(wanted) if wanted == 0 || wanted >= own => Ok(()),
            _ => refuse(format!(
                "{own} or more (Heddle derives the MTU from the uplink's)"
            )),
        };
    }
    match SOME_VALUES.iter().find(|(known, _)| *known == name) {
        Some((_, values)) if values.contains(&value) => Ok(()),
        Some((_, values)) => refuse(format!("{:?}", values[0])),
        None => Err(Error::UnknownNetworkOption(key.to_owned())),
    }
}
