//! Configures the container interface: addresses, state and routes, in one batch of netlink
//! messages.

pub mod check;

use std::io::{self, ErrorKind};
use std::net::IpAddr;

use base::subnet_of;
use cni::{AddResult, Call, Code, Error, Interface, Result};
use ipnetwork::IpNetwork;
use netlink::netns::Netns;
use netlink::{Handle, Link, Mac, Request, address, link, route, sysctl};

use crate::shared::error::{ignore_missing, ipv6_sysctl, kernel};
use crate::shared::subnet::{self, same_family};
use crate::shared::{links, pod_netns};

/// `RT_SCOPE_LINK`. The narrower scopes `host` and `nowhere` have higher numbers.
pub const LINK_SCOPE: u8 = 253;
/// `LOOPBACK_IFINDEX`, the same in every network namespace.
const LOOPBACK_INDEX: u32 = 1;

/// The container interface that an earlier plugin of the chain created.
///
/// # Errors
/// Code 4 if it does not exist.
pub fn require(pod: &mut Handle, call: &Call) -> Result<Link> {
    let name = &call.attachment.ifname;
    pod.link(name).map_err(kernel)?.ok_or_else(|| missing(name))
}

/// The error for a chained plugin if the container interface does not exist.
pub fn missing(name: &str) -> Error {
    Error::new(
        Code::InvalidEnvironment,
        format!("the pod has no interface {name}: put this plugin after the one that creates it"),
    )
}

/// The container interface and how to configure it.
#[derive(Debug, Clone, Copy)]
pub struct ContainerInterface<'a> {
    pub netns: &'a Netns,
    pub name: &'a str,
    /// New MAC; `None` keeps the current one.
    pub mac: Option<Mac>,
    /// The `enabledad` key.
    pub duplicate_address_detection: bool,
    /// Route traffic to the pod's own subnet through the gateway too.
    pub subnet_via_gateway: bool,
    /// Do not let IPv6 configure itself from router advertisements.
    pub ignore_router_advertisements: bool,
    /// Announce the addresses when the interface comes up, in case they previously belonged to a
    /// pod with a different MAC.
    pub announce: bool,
}

impl ContainerInterface<'_> {
    /// Adds the addresses and routes in `result`, brings up `lo` and the interface, calls
    /// `connect`, and waits until the addresses are usable. Returns the interface's index.
    ///
    /// `pod` is a handle in the pod's namespace. `connect` completes the path to other hosts, for
    /// example by bringing up the bridge port.
    ///
    /// # Errors
    /// The kernel's error for the first request that fails.
    pub fn configure(
        &self,
        pod: &mut Handle,
        result: &AddResult,
        connect: impl FnOnce() -> Result<()>,
    ) -> Result<u32> {
        let index = links::require(pod, self.name)?.index;
        let has_ipv6 = result.ips.iter().any(|ip| ip.address.is_ipv6());
        if self.ignore_router_advertisements || has_ipv6 {
            let set_sysctls = || {
                if self.ignore_router_advertisements {
                    ignore_router_advertisements(self.name)?;
                }
                if has_ipv6 {
                    self.set_ipv6_sysctls()
                } else {
                    Ok(())
                }
            };
            // Sysctls under `net` apply to the calling thread's namespace.
            self.netns.run(set_sysctls).map_err(kernel)??;
        }
        let batch = self.requests(index, result)?;
        pod.execute(batch).map_err(configuration_error)?;
        connect()?;
        if has_ipv6 {
            let addresses = result.ips.iter().map(|ip| ip.address.ip());
            let wait = || links::wait_for_addresses(pod, index, addresses);
            self.netns.run(wait).map_err(kernel)??;
        }
        Ok(index)
    }

    /// The requests that configure the interface with this index. Routes come last, because they
    /// need the interface to be up.
    fn requests(&self, index: u32, result: &AddResult) -> Result<Vec<Request>> {
        let flags = address::Flags {
            nodad: !self.duplicate_address_detection,
            optimistic: self.duplicate_address_detection,
            // The on-link route that the kernel adds with an address would bypass the gateway.
            noprefixroute: self.subnet_via_gateway,
        };
        // Nomad runs only the network's own plugins, so nothing else brings up `lo`. Without it, a
        // pod can't even reach its own address.
        let mut batch = vec![link::set_up(LOOPBACK_INDEX)];
        if self.announce {
            batch.push(link::enable_arp_notify(index));
        }
        if let Some(mac) = self.mac {
            batch.push(link::set_mac(index, mac));
        }
        for ip in &result.ips {
            batch.push(address::add(index, ip.address, flags));
        }
        batch.push(link::set_up(index));
        if self.subnet_via_gateway {
            let routes = gateway_routes(index, result);
            batch.extend(routes.iter().map(route::Route::add_path));
        }
        let mut routes = routes(index, result);
        reject_duplicates(&routes)?;
        if self.subnet_via_gateway {
            // There is no on-link route to the subnet, so the kernel accepts another router in it
            // only with `onlink`.
            for route in &mut routes {
                route.onlink = route.gw.is_some_and(|gw| is_other_router(result, gw));
            }
        }
        batch.extend(routes.iter().map(route::Route::add_path));
        Ok(batch)
    }

    /// Sets the IPv6 options that have no netlink attribute.
    fn set_ipv6_sysctls(&self) -> Result<()> {
        // Packets to the pod's own addresses go through lo, where IPv6 may be disabled, too.
        sysctl::ensure("net/ipv6/conf/lo/disable_ipv6", "0").map_err(ipv6_sysctl)?;
        let key = format!("net/ipv6/conf/{}/disable_ipv6", self.name);
        sysctl::ensure(&key, "0").map_err(kernel)?;
        links::try_set_ipv6(self.name, "keep_addr_on_down", "1");
        if self.duplicate_address_detection {
            // Optimistic addresses (RFC 4429) can be used during duplicate address detection, which
            // takes a second.
            for key in ["accept_dad", "optimistic_dad", "use_optimistic"] {
                links::try_set_ipv6(self.name, key, "1");
            }
        }
        if self.announce {
            links::try_set_ipv6(self.name, "ndisc_notify", "1");
        }
        Ok(())
    }
}

/// Stops an interface in the calling thread's namespace from autoconfiguring IPv6 from router
/// advertisements.
pub fn ignore_router_advertisements(name: &str) -> Result<()> {
    // A kernel without IPv6 lacks the sysctl.
    ignore_missing(sysctl::set(&format!("net/ipv6/conf/{name}/accept_ra"), "0"))
}

/// Converts an error from executing [`ContainerInterface::requests`], adding advice where possible.
fn configuration_error(error: netlink::Error) -> Error {
    let kind = error.errno().map(|errno| io::Error::from(errno).kind());
    let advice = match kind {
        _ if error.is_mac_in_use() => {
            "the parent link, or another link on it, has the same MAC address: change \"mac\""
        }
        Some(ErrorKind::NetworkUnreachable | ErrorKind::HostUnreachable) => {
            "the gateway is not in the pod's subnet: change the gateway or the prefix length in \"ipam\", or first list a route to the gateway with \"scope\": 253"
        }
        _ => return kernel(error),
    };
    Error::invalid_config(format!("{error}: {advice}"))
}

/// Whether `next_hop` is in one of the pod's subnets without being one of its gateways.
fn is_other_router(result: &AddResult, next_hop: IpAddr) -> bool {
    let is_in_subnet = result.ips.iter().any(|ip| ip.address.contains(next_hop));
    is_in_subnet && result.ips.iter().all(|ip| ip.gateway != Some(next_hop))
}

/// Fails with code 7 if a route is listed twice. The kernel would only give an unhelpful "already
/// exists" error.
fn reject_duplicates(routes: &[route::Route]) -> Result<()> {
    let mut repeated = routes.iter().enumerate();
    match repeated.find(|(index, route)| routes[..*index].contains(route)) {
        Some((_, route)) => Err(Error::invalid_config(format!(
            "\"routes\" contains the route to {} twice: remove one of them",
            route.dst
        ))),
        None => Ok(()),
    }
}

/// Returns on-link routes to the gateways, and routes to the pod's subnets through those gateways.
pub fn gateway_routes(index: u32, result: &AddResult) -> Vec<route::Route> {
    let addresses: Vec<_> = result
        .ips
        .iter()
        .filter_map(|ip| ip.gateway.map(|gateway| (ip.address, gateway)))
        .collect();
    let to_gateways = addresses.iter().map(|(address, gateway)| route::Route {
        dev: Some(index),
        src: Some(address.ip()),
        ..route::Route::to(IpNetwork::from(*gateway))
    });
    let to_subnets = addresses
        .iter()
        .filter(|(address, _)| !subnet::is_host(*address))
        .map(|(address, gateway)| route::Route {
            gw: Some(*gateway),
            dev: Some(index),
            src: Some(address.ip()),
            ..route::Route::to(subnet_of(*address))
        });
    // Addresses can share a gateway or a subnet; the first route to each destination is kept.
    let mut routes: Vec<route::Route> = Vec::new();
    for route in to_gateways.chain(to_subnets) {
        if !routes.iter().any(|other| other.dst == route.dst) {
            routes.push(route);
        }
    }
    routes
}

/// Converts the routes in `result` to kernel routes. A route without a gateway uses the first
/// gateway of its address family. It stays on-link if there is no such gateway, or if its scope is
/// `link` or narrower.
fn routes(index: u32, result: &AddResult) -> Vec<route::Route> {
    result
        .routes
        .iter()
        .map(|route| route::Route {
            gw: route.gw.or_else(|| match route.scope {
                Some(LINK_SCOPE..) => None,
                _ => first_gateway(result, route.dst.ip()),
            }),
            dev: Some(index),
            table: route.table,
            scope: route.scope,
            mtu: route.mtu,
            advmss: route.advmss,
            priority: route.priority,
            ..route::Route::to(route.dst)
        })
        .collect()
}

fn first_gateway(result: &AddResult, family_of: IpAddr) -> Option<IpAddr> {
    result
        .ips
        .iter()
        .filter_map(|ip| ip.gateway)
        .find(|gateway| same_family(*gateway, family_of))
}

/// Builds the entry for a host-side link in the CNI result's `interfaces` list.
pub fn host_entry(name: &str, mac: Option<Mac>, mtu: Option<u32>) -> Interface {
    Interface {
        name: name.to_owned(),
        mac: mac.map(|mac| mac.to_string()),
        mtu,
        ..Interface::default()
    }
}

/// The container interface as an entry of the result's `interfaces`.
///
/// # Errors
/// Code 4 if `CNI_NETNS` is missing.
pub fn result_entry(call: &Call, mac: Option<Mac>, mtu: Option<u32>) -> Result<Interface> {
    Ok(Interface {
        sandbox: Some(pod_netns::path(call)?.display().to_string()),
        ..host_entry(&call.attachment.ifname, mac, mtu)
    })
}
