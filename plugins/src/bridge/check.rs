//! CHECK for the host side: the bridge, the port and the gateway addresses.

use cni::{AddResult, Call, Result};
use netlink::{Handle, Link, Mac};

use super::conf::BridgeConf;
use crate::shared::error::kernel;
use crate::shared::interface::check::{
    Expected, attachment_ips, check_failed, compare, is_container_interface, previous, require_link,
};
use crate::shared::source_check::PodSources;
use crate::shared::veth::{self, Creator};
use crate::shared::{mac_spoof, masquerade, source_check};

/// Compares the kernel's state with `prevResult` and the configuration.
///
/// # Errors
/// Code 7 without `prevResult`; code 999 for the first difference.
pub fn check(call: &Call, conf: &BridgeConf) -> Result<()> {
    let result = previous(call)?;
    let mut host = Handle::new().map_err(kernel)?;
    let bridge = check_bridge(&mut host, conf)?;
    let (port, creator) = veth::require_host_end(&mut host, call)?;
    check_port(&mut host, &port, creator, conf, &bridge)?;
    let mut expected_result = result.clone();
    // An exempt pod may have changed its MAC, but the source check still holds the MAC assigned by
    // ADD.
    let mac_of_add = if conf.exemption.allows_other_macs() {
        take_container_mac(call, &mut expected_result)
    } else {
        None
    };
    let expected = Expected {
        kind: Some("veth"),
        up: !conf.disable_container_interface,
    };
    let (_, eth) = compare(call, &expected_result, expected)?;
    // Compare the two ends only if an MTU is configured, because the reference `tuning` plugin
    // changes just the pod's end.
    if conf.mtu.is_some() && creator == Creator::Heddle {
        veth::check_mtu(&port, &eth)?;
    }
    // With an access VLAN, the gateway addresses are on a separate interface, which we don't check.
    if conf.is_gateway && conf.vlans.access.is_none() {
        check_gateways(&mut host, call, conf, &bridge, result)?;
    }
    let addresses: Vec<_> = attachment_ips(call, result).map(|ip| ip.address).collect();
    if conf.ip_masq {
        masquerade::check(call, &addresses, creator)?;
    }
    // The reference plugin ignores `sourceCheck`.
    if let Some(enforcement) = conf.source_check
        && creator == Creator::Heddle
    {
        let sources = PodSources {
            mac: mac_of_add.or(eth.mac).unwrap_or_default(),
            addresses: &addresses.iter().map(|own| own.ip()).collect::<Vec<_>>(),
            exemption: &conf.exemption,
        };
        source_check::check(call, &sources, enforcement)?;
    }
    if conf.mac_spoof_check {
        match creator {
            Creator::Heddle => mac_spoof::check(call)?,
            Creator::Reference => mac_spoof::reference::check(call)?,
        }
    }
    Ok(())
}

/// Removes the container interface's MAC from `result` to exclude it from the comparison. Returns
/// the MAC if it is valid.
fn take_container_mac(call: &Call, result: &mut AddResult) -> Option<Mac> {
    let mut interfaces = result.interfaces.iter_mut();
    let entry = interfaces.find(|entry| is_container_interface(call, entry))?;
    entry.mac.take()?.parse().ok()
}

fn check_bridge(host: &mut Handle, conf: &BridgeConf) -> Result<Link> {
    let name = &conf.bridge;
    let bridge = require_link(host.link(name), &format!("bridge {name}"))?;
    if bridge.kind.as_deref() != Some("bridge") {
        return Err(check_failed(format!("{name} is not a bridge any more")));
    }
    if !bridge.up {
        return Err(check_failed(format!(
            "bridge {name} is down: run `ip link set {name} up`"
        )));
    }
    if conf.promisc && bridge.promiscuity == 0 {
        return Err(check_failed(format!(
            "bridge {name} is not promiscuous: run `ip link set {name} promisc on`"
        )));
    }
    Ok(bridge)
}

fn check_port(
    host: &mut Handle,
    veth: &Link,
    creator: Creator,
    conf: &BridgeConf,
    bridge: &Link,
) -> Result<()> {
    let name = &veth.name;
    if veth.master != Some(bridge.index) {
        return Err(check_failed(format!(
            "{name} is not a port of {0}: run `ip link set {name} master {0}`",
            conf.bridge
        )));
    }
    if !veth.up {
        return Err(check_failed(format!(
            "{name} is down: run `ip link set {name} up`"
        )));
    }
    // Older reference plugins ignore `portIsolation` and `vlanTrunk`.
    let has_all_settings = creator == Creator::Heddle;
    let port = veth.port.as_ref();
    let hairpin = port.is_some_and(|port| port.hairpin);
    let isolated = port.is_some_and(|port| port.isolated);
    for (flag, expected, actual) in [
        ("hairpin", conf.hairpin, hairpin),
        ("isolated", conf.isolated && has_all_settings, isolated),
    ] {
        if expected && !actual {
            return Err(check_failed(format!(
                "{flag} is off on {name}: run `bridge link set dev {name} {flag} on`"
            )));
        }
    }
    let mut vlans = Vec::from_iter(conf.vlans.access);
    if has_all_settings {
        vlans.extend(conf.vlans.trunk.iter().flat_map(|(min, max)| *min..=*max));
    }
    check_vlans(host, veth, &vlans)
}

fn check_vlans(host: &mut Handle, port: &Link, expected: &[u16]) -> Result<()> {
    if expected.is_empty() {
        return Ok(());
    }
    let actual = host.port_vlans(port.index).map_err(kernel)?;
    match expected
        .iter()
        .find(|id| !actual.iter().any(|vlan| vlan.id == **id))
    {
        Some(missing) => Err(check_failed(format!(
            "{0} is not a member of VLAN {missing}: run `bridge vlan add dev {0} vid {missing}`",
            port.name
        ))),
        None => Ok(()),
    }
}

fn check_gateways(
    host: &mut Handle,
    call: &Call,
    conf: &BridgeConf,
    bridge: &Link,
    result: &AddResult,
) -> Result<()> {
    let addresses = host.addresses(Some(bridge.index)).map_err(kernel)?;
    for ip in attachment_ips(call, result) {
        let Some(gateway) = conf.bridge_address_for(ip) else {
            continue;
        };
        if !addresses
            .iter()
            .any(|address| address.network.ip() == gateway)
        {
            return Err(check_failed(format!(
                "{0} does not have the gateway address {gateway} any more: run `ip address add {gateway}/{1} dev {0}`",
                conf.bridge,
                ip.address.prefix()
            )));
        }
    }
    Ok(())
}
