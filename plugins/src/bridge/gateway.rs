//! Gateway addresses on the bridge, and the pod's default routes.
//!
//! [`plan`] detects conflicts before anything is changed. [`Gateways::apply`] runs at the end of
//! ADD and is never rolled back, because other pods may use a gateway address as soon as it exists.

use base::overlap;
use cni::{AddResult, Error, Interface, Result, Route};
use ipnetwork::IpNetwork;
use netlink::route::MAIN_TABLE;
use netlink::{Handle, address};

use super::conf::BridgeConf;
use super::device::BridgeDevice;
use super::vlan_gateway;
use crate::shared::error::kernel;
use crate::shared::{forwarding, links, subnet};

/// The gateway addresses for one pod, with their prefix lengths.
#[derive(Debug, Default)]
pub struct Gateways {
    required: Vec<IpNetwork>,
    /// The addresses that the device already has.
    existing: Vec<IpNetwork>,
}

/// Adds the configured gateways and default routes to `result`, and checks that the gateway
/// addresses can be assigned to the bridge.
///
/// # Errors
/// Code 7 if the bridge has a conflicting address and `forceAddress` is not set.
pub fn plan(
    host: &mut Handle,
    conf: &BridgeConf,
    bridge: &BridgeDevice,
    result: &mut AddResult,
) -> Result<Gateways> {
    let mut required: Vec<IpNetwork> = Vec::new();
    for ip in &mut result.ips {
        ip.gateway = conf.gateway_of(ip);
        let Some(gateway) = conf.bridge_address_for(ip) else {
            continue;
        };
        let address = IpNetwork::new(gateway, ip.address.prefix()).map_err(|error| {
            Error::invalid_config(format!("gateway {gateway} of {}: {error}", ip.address))
        })?;
        if !required.contains(&address) {
            required.push(address);
        }
    }
    if conf.is_default_gateway {
        add_default_routes(result);
    }
    // With an access VLAN, the addresses belong to the VLAN's own gateway interface, which may not
    // exist yet.
    let existing = match conf.vlans.access {
        None if !required.is_empty() => addresses(host, bridge.index)?,
        _ => Vec::new(),
    };
    let gateways = Gateways { required, existing };
    if !conf.force_address {
        gateways.reject_conflicts(&bridge.name)?;
    }
    Ok(gateways)
}

/// Adds a default route for each address family that has a gateway and no default route yet.
fn add_default_routes(result: &mut AddResult) {
    for any in [subnet::ANY_V4, subnet::ANY_V6] {
        let gateway = result
            .ips
            .iter()
            .filter_map(|ip| ip.gateway)
            .find(|gateway| subnet::same_family(*gateway, any.ip()));
        // Like the reference plugin, also count a route in another table if it has a gateway.
        let is_default = |route: &Route| {
            let is_in_main_table = matches!(route.table, None | Some(0 | MAIN_TABLE));
            route.dst == any && (is_in_main_table || route.gw.is_some())
        };
        if let Some(gateway) = gateway
            && !result.routes.iter().any(is_default)
        {
            result.routes.push(Route {
                gw: Some(gateway),
                ..Route::to(any)
            });
        }
    }
}

/// The addresses of a link, without IPv6 link-local addresses.
fn addresses(host: &mut Handle, index: u32) -> Result<Vec<IpNetwork>> {
    let addresses = host.addresses(Some(index)).map_err(kernel)?;
    Ok(addresses
        .into_iter()
        .map(|address| address.network)
        .filter(|address| !subnet::is_ipv6_link_local(address.ip()))
        .collect())
}

impl Gateways {
    /// Adds the addresses to the bridge, or to `<bridge>.<vlan>` if the pod is in an access VLAN,
    /// and enables forwarding. Returns the result's entry for the VLAN interface.
    pub fn apply(
        mut self,
        host: &mut Handle,
        conf: &BridgeConf,
        bridge: &BridgeDevice,
    ) -> Result<Option<Interface>> {
        if self.required.is_empty() {
            return Ok(None);
        }
        // A status file means that the daemon runs on this node. Enable forwarding only from the
        // bridge, and let the daemon decide what else is forwarded.
        if conf.status_file.is_some() {
            forwarding::enable_from(&bridge.name)?;
        } else {
            forwarding::enable(&self.required)?;
        }
        let (index, interface) = match conf.vlans.access {
            Some(vlan) => {
                let (index, interface) = vlan_gateway::ensure(host, conf, bridge, vlan)?;
                self.existing = addresses(host, index)?;
                (index, Some(interface))
            }
            None => (bridge.index, None),
        };
        let name = interface.as_ref().map_or(&bridge.name, |link| &link.name);
        if self.missing().any(|address| address.is_ipv6()) {
            // Otherwise pods lose their gateway when the link is set down and up again.
            links::try_set_ipv6(name, "keep_addr_on_down", "1");
        }
        self.add_addresses(host, conf, index)?;
        links::wait_for_addresses(host, index, self.required.iter().map(IpNetwork::ip))?;
        Ok(interface)
    }

    /// Adds the missing addresses to the link with this index. With `forceAddress`, deletes the
    /// conflicting ones first.
    fn add_addresses(&self, host: &mut Handle, conf: &BridgeConf, index: u32) -> Result<()> {
        let mut requests = Vec::new();
        if conf.force_address {
            requests.extend(self.conflicts().map(|old| address::delete(index, old)));
        }
        // Duplicate address detection would keep an IPv6 gateway unusable for about a second.
        let flags = address::Flags {
            nodad: true,
            ..Default::default()
        };
        requests.extend(self.missing().map(|new| address::add(index, new, flags)));
        // Send the requests one at a time, so that an error we ignore cannot hide another request's
        // error.
        for request in requests {
            match host.execute(vec![request]) {
                // A concurrent ADD has made the same change.
                Err(error) if error.is_already_exists() || error.is_not_found() => {}
                outcome => outcome.map_err(kernel)?,
            }
        }
        Ok(())
    }

    /// Fails with code 7 if the bridge has one of the [conflicting addresses](Self::conflicts).
    fn reject_conflicts(&self, bridge: &str) -> Result<()> {
        let Some(old) = self.conflicts().next() else {
            return Ok(());
        };
        let required = self.missing().find(|new| overlap(old, *new)).unwrap_or(old);
        Err(Error::invalid_config(format!(
            "\"{bridge}\" already has an IP address different from {required}: it has {old}; set \"forceAddress\": true to replace it, or run `ip address delete {old} dev {bridge}`"
        )))
    }

    /// Existing addresses whose subnets overlap a missing gateway address. Once a device has its
    /// gateway address, others in that subnet are fine, such as keepalived's virtual IP.
    fn conflicts(&self) -> impl Iterator<Item = IpNetwork> {
        let existing = self.existing.iter().copied();
        existing
            .filter(|old| !self.required.contains(old))
            .filter(|old| self.missing().any(|new| overlap(*old, new)))
    }

    /// The gateway addresses that the device lacks.
    fn missing(&self) -> impl Iterator<Item = IpNetwork> {
        let required = self.required.iter().copied();
        required.filter(|address| !self.existing.contains(address))
    }
}
