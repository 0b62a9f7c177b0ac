//! Leases the pod's addresses, and avoids those of another network's pods.
//!
//! kindnet takes its addresses from the same pod CIDR as the daemon, and keeps its leases elsewhere.
//! While its pods run, the node has a route to each, which would take our pod's packets.

use std::collections::HashSet;
use std::net::IpAddr;

use base::{IpFamily, all_addresses};
use cni::{AddResult, Call, Result};
use netlink::Handle;

use super::CONTAINER_INDEX;
use super::conf::BridgeConf;
use crate::shared::ipam::Ipam;
use crate::shared::undo::Undo;

/// An address that the IPAM plugin returns twice is accepted: it was requested, or no other is free.
pub(super) fn allocate<'a>(
    host: &mut Handle,
    call: &'a Call,
    conf: &BridgeConf,
    bridge: u32,
    ipam: &Ipam,
    undo: &mut Undo<'a>,
) -> Result<AddResult> {
    let mut skipped = HashSet::new();
    loop {
        let result = ipam.allocate(call, CONTAINER_INDEX, undo)?;
        let mut addresses = result.ips.iter().map(|ip| ip.address.ip());
        let tries_again = conf.status_file.is_some()
            && addresses.any(|it| is_routed_elsewhere(host, it, bridge) && skipped.insert(it));
        if !tries_again {
            return Ok(result);
        }
        ipam.release(call)?;
    }
}

/// Whether a route for this address alone leads to another link than the bridge.
fn is_routed_elsewhere(host: &mut Handle, address: IpAddr, bridge: u32) -> bool {
    let any_source = all_addresses(IpFamily::of(address)).ip();
    let route = host.route_between(any_source, address).ok().flatten();
    route.is_some_and(|route| route.dst == address.into() && route.dev != Some(bridge))
}
