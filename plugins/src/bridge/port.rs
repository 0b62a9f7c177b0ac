//! The host end of the veth pair as a port of the bridge: its settings, its VLANs and its
//! forwarding state.
//!
//! The *fast path* consists of the daemon's eBPF programs, which attach to the port's `clsact`
//! qdisc.

use cni::{Call, Code, Error, Result, Route};
use netlink::netns::Netns;
use netlink::{Handle, Request, link, sysctl, tc};

use super::conf::{BridgeConf, Vlans};
use super::device::BridgeDevice;
use super::flooding;
use crate::shared::error::{ignore_missing, kernel};
use crate::shared::ipam::Ipam;
use crate::shared::lan_mac;
use crate::shared::links;
use crate::shared::source_check::PortOptions;
use crate::shared::subnet;
use crate::shared::undo::Undo;
use crate::shared::uplink::MIN_IPV6_MTU;
use crate::shared::veth::{self, VethPair, VethSettings};

/// The settings of the attachment's veth pair.
pub fn veth_settings(
    call: &Call,
    conf: &BridgeConf,
    bridge: &BridgeDevice,
    ipam: Option<&Ipam>,
    mtu: u32,
) -> VethSettings {
    // A bridge that we didn't create may be connected to a LAN.
    let lan_mac =
        (!bridge.is_own).then(|| lan_mac::derive(call, ipam, &bridge.name, Some(bridge.mac)));
    VethSettings {
        mtu,
        // Reuse the bridge's MAC. The bridge keeps a static FDB entry for each distinct port MAC,
        // and scans all of them whenever a port is added.
        host_mac: conf.mac_from_address.then_some(bridge.mac),
        container_mac: conf.mac.or(lan_mac),
        master: Some(bridge.index),
    }
}

/// A new port of the bridge.
pub struct NewPort {
    pub veth: VethPair,
    /// The port's interface index. Set only if the pod's MAC is to get a static FDB entry.
    pub pinned_index: Option<u32>,
}

/// Creates the veth pair, with the container end in `netns`. The host end is attached to the bridge
/// and left down.
///
/// # Errors
/// Code 4 if the attachment already exists; otherwise the kernel's error.
pub fn create<'a>(
    host: &mut Handle,
    call: &'a Call,
    conf: &BridgeConf,
    bridge: &BridgeDevice,
    settings: VethSettings,
    netns: &Netns,
    undo: &mut Undo<'a>,
) -> Result<NewPort> {
    let set_alias_and_flags = |port: &str, alias: &str| {
        link::BridgePort {
            alias: Some(alias),
            hairpin: conf.hairpin.then_some(true),
            isolated: conf.isolated.then_some(true),
            flood: (bridge.is_own && flooding::is_unneeded(conf)).then_some(false),
        }
        .request(port)
    };
    let pair = veth::create(host, call, settings, netns, set_alias_and_flags, undo)?;
    if conf.vlans.any() {
        set_vlans(host, &pair.host_name, conf)?;
    }
    let is_pinned = bridge.is_own && conf.source_check.is_some();
    let mut pinned_index = None;
    if conf.clsact || is_pinned {
        let index = links::require(host, &pair.host_name)?.index;
        pinned_index = is_pinned.then_some(index);
        if conf.clsact {
            // A kernel without `clsact` cannot run the fast path anyway, so ignore that error.
            ignore_missing(host.execute(vec![tc::add_clsact_qdisc(index)]))?;
        }
    }
    Ok(NewPort {
        veth: pair,
        pinned_index,
    })
}

/// A port needs no IPv6, since all its packets go to the bridge. With IPv6 enabled, the kernel
/// would add an address and three routes per port, and those routes slow down every link change.
pub fn disable_ipv6(port: &str) {
    links::try_set_ipv6(port, "disable_ipv6", "1");
}

/// Raises the MTU of the new pod's veth pair to the IPv6 minimum.
pub fn raise_mtu_for_ipv6(host: &mut Handle, port: &str, netns: &Netns) -> Result<()> {
    let link = links::require(host, port)?;
    veth::set_mtu(host, &link, netns, MIN_IPV6_MTU)?;
    // The kernel enables IPv6 with its default settings as soon as a link's MTU allows it, so
    // disable it on the port again.
    disable_ipv6(port);
    Ok(())
}

pub fn set_up(host: &mut Handle, port: &str) -> Result<()> {
    host.execute(vec![link::set_up_by_name(port)])
        .map_err(kernel)
}

/// Decides how the source check treats IPv6 frames from a pod with these routes. `is_snooping` is
/// the bridge's current multicast snooping setting.
pub fn options(conf: &BridgeConf, is_snooping: bool, routes: &[Route]) -> PortOptions {
    // Whether the bridge's link-local address is independent of its MAC. Mode 2 is
    // `IN6_ADDR_GEN_MODE_STABLE_PRIVACY` and 3 is `IN6_ADDR_GEN_MODE_RANDOM`
    // (include/uapi/linux/if_link.h). Without IPv6, the sysctl is unreadable and the bridge has no
    // link-local address.
    let has_opaque_address = || {
        let mode = sysctl::get(&format!("net/ipv6/conf/{}/addr_gen_mode", conf.bridge));
        mode.is_ok_and(|mode| mode == "2" || mode == "3")
    };
    PortOptions {
        // A quiet port drops the frames that duplicate address detection and MLD snooping rely on,
        // so both must be off.
        is_quiet: conf.multicast_snooping == Some(false)
            && !is_snooping
            && !conf.duplicate_address_detection,
        // A strict port may use only the link-local address derived from its MAC. This is needed
        // where the pod could otherwise take a router's address: an external gateway's, a next
        // hop's, or the bridge's own.
        is_strict: !conf.is_gateway
            || routes
                .iter()
                .filter_map(|route| route.gw)
                .any(subnet::is_ipv6_link_local)
            || has_opaque_address(),
    }
}

/// Adds the port to its access VLAN (untagged, and as the PVID) and its trunk VLANs (tagged).
/// Removes it from the default VLAN unless `preserveDefaultVlan` is set.
fn set_vlans(host: &mut Handle, port: &str, conf: &BridgeConf) -> Result<()> {
    let index = links::require(host, port)?.index;
    let vlans = &conf.vlans;
    let mut batch = leave_default_vlan(host, index, vlans)?;
    if let Some(id) = vlans.access {
        batch.push(link::PortVlan::add_pvid(index, id));
    }
    batch.extend(
        vlans
            .trunk
            .iter()
            .map(|(min, max)| link::PortVlan::add_tagged(index, *min, *max)),
    );
    // Without an access VLAN, the native VLAN is 1, as with the reference plugin. Add it last,
    // because a trunk range that includes VLAN 1 would clear its flags.
    if vlans.access.is_none() {
        batch.push(link::PortVlan::add_pvid(index, 1));
    }
    host.execute(batch).map_err(kernel)
}

/// The requests that remove a new port from the bridge's default VLAN; none with
/// `preserveDefaultVlan`.
pub fn leave_default_vlan(host: &mut Handle, index: u32, vlans: &Vlans) -> Result<Vec<Request>> {
    if vlans.preserve_default {
        return Ok(Vec::new());
    }
    let current = host.port_vlans(index).map_err(kernel)?;
    let delete = |vlan: &link::PortVlan| link::PortVlan::delete(index, vlan.id);
    Ok(current.iter().map(delete).collect())
}

/// Waits until the port is forwarding, at which point the pod is reachable. If STP takes too long
/// (its default is 30 seconds), the pod starts before the port forwards.
///
/// # Errors
/// Code 11 if a port without STP is not forwarding within 20 seconds.
pub fn wait_until_forwarding(host: &mut Handle, bridge: &BridgeDevice, port: &str) -> Result<()> {
    if bridge
        .stp_delay
        .is_some_and(|delay| delay >= links::WORKER_TIMEOUT)
    {
        return Ok(());
    }
    let is_forwarding = host
        .wait_forwarding(port, links::WORKER_TIMEOUT)
        .map_err(kernel)?;
    if is_forwarding || bridge.stp_delay.is_some() {
        return Ok(());
    }
    Err(Error::new(
        Code::TryAgainLater,
        format!(
            "bridge port {port} does not forward yet: see its state in `bridge link show dev {port}`, and try again"
        ),
    ))
}
