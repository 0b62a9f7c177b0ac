//! Gateway addresses on the bridge, and the pod's default routes.
//!
//! [`plan`] detects conflicts before anything is changed. [`Gateways::apply`] is the last step of
//! ADD: other pods may use a gateway address as soon as it exists, so it is not removed again.

use cni::{AddResult, Error, Interface, Result, Route};
use ipnetwork::IpNetwork;
use netlink::route::MAIN_TABLE;
use netlink::{Handle, address, sysctl};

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

/// Adds the configured gateways and default routes to `result`, and checks that the bridge can have
/// the gateway addresses.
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
        // The reference plugin also accepts a route in another table, if it names a gateway.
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
        // A status file means that the daemon runs on this node, and decides what else the node
        // forwards.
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
        self.add_addresses(host, conf, index, name)?;
        links::wait_for_addresses(host, index, self.required.iter().map(IpNetwork::ip))?;
        Ok(interface)
    }

    /// Adds the missing addresses to the link with this index and name. With `forceAddress`,
    /// deletes the conflicting ones first.
    fn add_addresses(
        &self,
        host: &mut Handle,
        conf: &BridgeConf,
        index: u32,
        name: &str,
    ) -> Result<()> {
        let mut requests = Vec::new();
        if conf.force_address {
            requests.extend(self.conflicts().map(|old| address::delete(index, old)));
        }
        // Duplicate address detection would keep an IPv6 gateway unusable for about a second.
        let flags = address::Flags {
            nodad: true,
            ..Default::default()
        };
        let missing: Vec<IpNetwork> = self
            .required
            .iter()
            .filter(|required| !self.existing.contains(required))
            .copied()
            .collect();
        if missing.iter().any(IpNetwork::is_ipv6) {
            // Without this setting, pods lose their gateway when the bridge is set down and up
            // again. They work until then, so a failure does not fail ADD.
            let key = format!("net/ipv6/conf/{name}/keep_addr_on_down");
            let _ = sysctl::ensure(&key, "1");
        }
        requests.extend(
            missing
                .iter()
                .map(|required| address::add(index, *required, flags)),
        );
        // Each request is sent alone, so that an ignored error cannot hide that of another one.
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
        let required = self
            .required
            .iter()
            .find(|required| overlap(old, **required))
            .copied()
            .unwrap_or(old);
        Err(Error::invalid_config(format!(
            "\"{bridge}\" already has an IP address different from {required}: it has {old}; set \"forceAddress\": true to replace it, or run `ip address delete {old} dev {bridge}`"
        )))
    }

    /// Existing addresses that differ from a gateway address, but whose subnets overlap with it.
    fn conflicts(&self) -> impl Iterator<Item = IpNetwork> {
        self.existing
            .iter()
            .filter(|old| !self.required.contains(old))
            .filter(|old| {
                self.required
                    .iter()
                    .any(|required| overlap(**old, *required))
            })
            .copied()
    }
}

fn overlap(a: IpNetwork, b: IpNetwork) -> bool {
    a.is_ipv4() == b.is_ipv4() && (a.contains(b.network()) || b.contains(a.network()))
}
