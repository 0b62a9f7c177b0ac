//! Changes the MTU of a bridge that already has pods.
//!
//! A bridge silently drops frames that exceed a port's MTU; it neither fragments nor sends ICMP
//! errors. So running pods must switch to a new MTU together with the bridge, before the first pod
//! with that MTU is added. The daemon can't do this, because it cannot enter pod namespaces.

use cni::{Result, identity};
use netlink::netns;
use netlink::{Handle, Link, link};

use crate::shared::error::kernel;
use crate::shared::uplink::MIN_IPV6_MTU;
use crate::shared::veth;

/// Sets `mtu` on the bridge, and on the pods in `network` that currently use the bridge's MTU. Pods
/// with a different MTU got it from `tuning` and are left alone. Returns the bridge's resulting
/// MTU, which is not raised if an affected pod's namespace could not be found.
pub fn change(host: &mut Handle, network: &str, bridge: &Link, mtu: u32) -> Result<u32> {
    let mut ports = host.links().map_err(kernel)?;
    ports.retain(|port| {
        let alias = port.alias.as_deref().unwrap_or_default();
        let keeps_ipv6 = mtu >= MIN_IPV6_MTU.min(port.mtu);
        let follows_bridge = port.master == Some(bridge.index) && port.mtu == bridge.mtu;
        follows_bridge && keeps_ipv6 && identity::belongs_to(alias, network)
    });
    // Each port is removed from the list when its pod's namespace is found.
    let mut namespaces = netns::all();
    while !ports.is_empty()
        && let Some((_, netns)) = namespaces.next()
    {
        let Some(id) = host.netns_id(&netns).map_err(kernel)? else {
            continue;
        };
        for port in ports.extract_if(.., |port| port.peer_netns_id == Some(id)) {
            veth::set_mtu(host, &port, &netns, mtu)?;
        }
    }
    if !ports.is_empty() && mtu > bridge.mtu {
        return Ok(bridge.mtu);
    }
    host.execute(vec![link::set_mtu(bridge.index, mtu)])
        .map_err(kernel)?;
    Ok(mtu)
}
