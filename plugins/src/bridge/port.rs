//! The host end of the veth pair as a port of the bridge: its settings, its VLANs and its forwarding state.

use std::net::IpAddr;
use std::time::Duration;

use cni::{Call, Code, Error, Result, identity};
use netlink::netns::Netns;
use netlink::{Handle, Mac, link, sysctl, tc};

use super::conf::BridgeConf;
use super::device::BridgeDevice;
use crate::error::{ignore_missing, kernel};
use crate::links;
use crate::undo::Undo;
use crate::veth::{self, VethPair};

/// Time until a new port must be forwarding. It normally takes one run of a kernel worker (`linkwatch`).
const FORWARDING_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates the veth pair with the container end in `netns` and the host end as a port of the bridge, down.
///
/// # Errors
/// Code 4 if the attachment already exists; otherwise the kernel's error.
pub fn create<'a>(
    host: &mut Handle,
    call: &'a Call,
    conf: &BridgeConf,
    bridge: &BridgeDevice,
    mtu: u32,
    netns: &Netns,
    undo: &mut Undo<'a>,
) -> Result<VethPair> {
    let settings = veth::VethSettings {
        mtu,
        // The bridge has a static FDB entry for each MAC of a port, and examines all of them for each new port.
        host_mac: conf.mac_from_address.then_some(bridge.mac),
        container_mac: conf.mac,
        master: Some(bridge.index),
        up: false,
    };
    let set_alias_and_flags = |port: &str, alias: &str| {
        link::BridgePort {
            alias: Some(alias),
            hairpin: conf.hairpin.then_some(true),
            isolated: conf.isolated.then_some(true),
        }
        .request(port)
    };
    let pair = veth::create(host, call, settings, netns, set_alias_and_flags, undo)?;
    if conf.vlans.any() {
        set_vlans(host, &pair.host_name, conf)?;
    }
    if conf.clsact {
        let index = links::require(host, &pair.host_name)?.index;
        // A kernel without this queueing discipline has no fast path either.
        ignore_missing(host.execute(vec![tc::add_clsact_qdisc(index)]))?;
    }
    // The bridge receives all packets of the port. Otherwise the kernel adds an address and three routes to it, whose number makes
    // each change of a link slower.
    let key = format!("net/ipv6/conf/{}/disable_ipv6", pair.host_name);
    ignore_missing(sysctl::set(&key, "1"))?;
    Ok(pair)
}

/// Sets the port up.
///
/// # Errors
/// The kernel's error.
pub fn set_up(host: &mut Handle, port: &str) -> Result<()> {
    host.execute(vec![link::set_up_by_name(port)])
        .map_err(kernel)
}

/// The MAC of the container interface that is derived from its address, if this is configured. Returns it with whether the address must
/// be announced nevertheless, because the host knows it with another MAC: a pod without a derived one had it before.
pub fn mac_from_address(
    host: &mut Handle,
    call: &Call,
    conf: &BridgeConf,
    bridge: &BridgeDevice,
    address: Option<IpAddr>,
) -> Option<(Mac, bool)> {
    let address = address.filter(|_| conf.mac_from_address && conf.mac.is_none())?;
    let mac = Mac::from(identity::mac_of_address(&call.conf.name, address));
    let is_known = match host.neighbour_mac(bridge.index, address) {
        Ok(known) => known.is_none_or(|known| known == mac),
        Err(_) => false,
    };
    Some((mac, !is_known))
}

/// Announces the IPv4 addresses of the pod's interface `index`, which has this MAC, as soon as the port is forwarding. When the interface
/// comes up, the bridge may not know yet that the port has a carrier (net/core/link_watch.c), and would drop the announcement.
///
/// # Errors
/// As for [`wait_until_forwarding`].
pub fn announce(
    host: &mut Handle,
    port: &str,
    pod: &mut Handle,
    index: u32,
    mac: Mac,
) -> Result<()> {
    wait_until_forwarding(host, port)?;
    // The kernel also announces an unchanged MAC (`inetdev_event`, net/ipv4/devinet.c).
    let requests = vec![link::enable_arp_notify(index), link::set_mac(index, mac)];
    pod.execute(requests).map_err(kernel)
}

/// Whether nothing needs the frames with which IPv6 announces the addresses of the pod: there is neither snooping nor duplicate address
/// detection.
pub fn is_quiet(conf: &BridgeConf, bridge: &BridgeDevice) -> bool {
    conf.multicast_snooping == Some(false)
        && !bridge.multicast_snooping
        && !conf.duplicate_address_detection
}

/// Adds the port to its VLANs: untagged to the access VLAN (which is also the PVID), tagged to those of the trunk. Removes
/// it from the default VLAN unless `preserveDefaultVlan` is set.
fn set_vlans(host: &mut Handle, port: &str, conf: &BridgeConf) -> Result<()> {
    let index = links::require(host, port)?.index;
    let vlans = &conf.vlans;
    let mut batch = Vec::new();
    if !vlans.preserve_default {
        let default = host.port_vlans(index).map_err(kernel)?;
        batch.extend(
            default
                .iter()
                .map(|vlan| link::PortVlan::delete(index, vlan.id)),
        );
    }
    // A trunk without an access VLAN has native VLAN 1, as with the reference plugin.
    let native = vlans
        .access
        .or_else(|| (!vlans.trunk.is_empty()).then_some(1));
    batch.extend(native.map(|id| link::PortVlan::add_pvid(index, id)));
    batch.extend(
        vlans
            .trunk
            .iter()
            .map(|(min, max)| link::PortVlan::add_tagged(index, *min, *max)),
    );
    host.execute(batch).map_err(kernel)
}

/// Waits until the port is forwarding, which is when the pod becomes reachable.
///
/// # Errors
/// Code 11 if it is not forwarding within 2 seconds.
pub fn wait_until_forwarding(host: &mut Handle, port: &str) -> Result<()> {
    match host
        .wait_forwarding(port, FORWARDING_TIMEOUT)
        .map_err(kernel)?
    {
        true => Ok(()),
        false => Err(Error::new(
            Code::TryAgainLater,
            format!(
                "bridge port {port} does not forward yet: see its state in `bridge link show dev {port}`, and try again"
            ),
        )),
    }
}
