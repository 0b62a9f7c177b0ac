//! `forceAddress` after a change of the network's IPv4 subnet. The old gateway address has to go:
//! its route would capture the traffic to the subnet's next owner (flannel issue 1850).
//!
//! The reference plugin deletes any other IPv4 address, including the host's own and the gateways
//! of other networks. We delete only addresses that nothing else is likely to use.

use cni::{Call, Result, identity};
use ipnetwork::IpNetwork;
use netlink::Handle;
use serde_json::Value;

use super::device::BridgeDevice;
use crate::shared::error::kernel;
use crate::shared::subnet;

/// The former gateways among `others`, the bridge's addresses that the new pod does not need.
pub fn find(
    host: &mut Handle,
    call: &Call,
    bridge: &BridgeDevice,
    others: impl Iterator<Item = IpNetwork>,
) -> Result<Vec<IpNetwork>> {
    let candidates: Vec<_> = others
        .filter(|address| address.is_ipv4() && !subnet::is_host(*address))
        .collect();
    if candidates.is_empty() || !bridge.is_own || !all_pods_share_subnets(call.conf.raw()) {
        return Ok(Vec::new());
    }
    let links = host.links().map_err(kernel)?;
    let serves_only_this_network = links
        .iter()
        .filter(|link| link.master == Some(bridge.index))
        .map(|port| port.alias.as_deref().unwrap_or_default())
        .all(|alias| identity::belongs_to(alias, &call.conf.name));
    if serves_only_this_network {
        Ok(candidates)
    } else {
        Ok(Vec::new())
    }
}

/// Whether each pod gets an address in every subnet of the network. That is known only for
/// `host-local` with a single range in each range set.
fn all_pods_share_subnets(conf: &Value) -> bool {
    let ipam = &conf["ipam"];
    let is_host_local = ipam["type"]
        .as_str()
        .is_some_and(|name| name.ends_with("host-local"));
    let mut range_sets = [&ipam["ranges"], &conf["runtimeConfig"]["ipRanges"]]
        .into_iter()
        .filter_map(Value::as_array)
        .flatten();
    is_host_local && range_sets.all(|set| set.get(1).is_none())
}
