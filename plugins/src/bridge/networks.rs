//! Places a new container in its networks (configuration key `networkSocket`). A container that is
//! only in the default network doesn't need the daemon, unless the kernel's rules still assign its
//! address to other networks.
//!
//! A *network* is a named group of containers that may reach each other; the daemon writes the
//! rules that isolate them. An *admission* is a request to the daemon that returns once those rules
//! are applied. The rules rely on the source check to keep a container from spoofing addresses.

use std::net::IpAddr;

use cni::admission::{self, Admission};
use cni::networks::{ARGUMENT, Networks};
use cni::{AddResult, Call, Error, Result, network_residents};
use netlink::multihoming::{self, AdditionalInterface, PeerRoute, PeerRoutes};
use netlink::netns::Netns;
use netlink::{Handle, link};

use super::conf::BridgeConf;
use crate::shared::error::kernel;
use crate::shared::interface::ContainerInterface;
use crate::shared::links;

/// The networks that the runtime requests.
///
/// # Errors
/// Code 4 if they are invalid, code 7 if nothing would isolate them.
pub fn requested(call: &Call, conf: &BridgeConf) -> Result<Networks> {
    let networks = Networks::of_args(&call.args)?;
    if networks.are_default() {
        Ok(networks)
    } else if conf.network_socket.is_none() || conf.source_check.is_none() {
        Err(Error::invalid_config(format!(
            "{ARGUMENT}={networks}: {}",
            admission::UNAVAILABLE
        )))
    } else if conf.allows_other_sources() {
        Err(Error::invalid_config(format!(
            "{ARGUMENT}={networks}: a container with other source addresses cannot be isolated: remove its exemption from the source check"
        )))
    } else {
        Ok(networks)
    }
}

/// A container interface whose routes have a lower priority than those of the container's other
/// interfaces.
pub struct Additional {
    interface: AdditionalInterface,
    /// Routes to the current residents of this interface's networks. With these routes, the
    /// container uses this interface's address as the source when it connects to a resident. The
    /// residents cannot connect back to any of its other addresses.
    peers: PeerRoutes,
}

/// Waits until the rules for the addresses in `result` are applied. Returns a special interface
/// configuration if this interface's routes must yield to others: either the container already has
/// an interface in the same subnet, or the networks are internal and yield to all other routes.
///
/// # Errors
/// See [`Admission::request`].
pub fn admit(
    conf: &BridgeConf,
    networks: Networks,
    netns: &Netns,
    result: &AddResult,
) -> Result<Option<Additional>> {
    let Some(socket) = &conf.network_socket else {
        return Ok(None);
    };
    // A file next to the socket lists the addresses that the kernel's rules may assign to
    // non-default networks.
    let ruled = admission::ruled_addresses(socket)?;
    if ruled.is_empty() && networks.are_default() {
        return Ok(None);
    }
    let existing = Handle::in_netns(netns)
        .and_then(|mut pod| pod.addresses(None))
        .map_err(kernel)?;
    // If the container is already attached through another interface, it has addresses in the same
    // subnets.
    let earlier: Vec<IpAddr> = existing
        .iter()
        .map(|address| address.network.ip())
        .filter(|address| result.ips.iter().any(|ip| ip.address.contains(*address)))
        .collect();
    let is_additional = !earlier.is_empty() || networks.are_internal();
    let addresses: Vec<IpAddr> = result.ips.iter().map(|ip| ip.address.ip()).collect();
    // The default network needs the daemon only if the rules still assign one of the container's
    // addresses to other networks.
    let mut all_addresses = addresses.iter().chain(&earlier);
    let needs_admission =
        !networks.are_default() || all_addresses.any(|address| ruled.contains_key(address));
    if needs_admission {
        let admission = Admission {
            addresses,
            networks: networks.clone(),
        };
        admission.request(socket)?;
    }
    if !is_additional {
        return Ok(None);
    }
    let interface = AdditionalInterface {
        addresses: result
            .ips
            .iter()
            .filter_map(|ip| Some((ip.address, ip.gateway?)))
            .collect(),
        destinations: result.routes.iter().map(|route| route.dst).collect(),
        has_spare_default_route: true,
    };
    let mut peers = PeerRoutes::new();
    if !earlier.is_empty()
        && let Some(directory) = socket.parent()
    {
        // Ignore a read error. Without these routes the container still reaches the residents, but
        // uses its first address as the source.
        let residents = network_residents::read(directory).unwrap_or_default();
        for peer in networks
            .names()
            .filter_map(|name| residents.get(name))
            .flatten()
        {
            let mut own = interface.addresses.iter();
            if let Some(&(source, gateway)) = own.find(|it| it.0.is_ipv4() == peer.is_ipv4()) {
                let gateway = (!source.contains(*peer)).then_some(gateway);
                peers.insert((*peer).into(), PeerRoute { source, gateway });
            }
        }
    }
    Ok(Some(Additional { interface, peers }))
}

/// Configures an additional interface, calls `connect`, and waits until the addresses are usable,
/// as [`ContainerInterface::configure`] does for the first interface. Returns the index of the
/// interface.
pub fn configure(
    interface: &ContainerInterface,
    pod: &mut Handle,
    Additional {
        interface: additional,
        peers,
    }: &Additional,
    connect: impl FnOnce() -> Result<()>,
) -> Result<u32> {
    let link = links::require(pod, interface.name)?;
    if let Some(mac) = interface.mac {
        pod.execute(vec![link::set_mac(link.index, mac)])
            .map_err(kernel)?;
    }
    additional
        .configure(interface.netns, pod, &link)
        .map_err(kernel)?;
    if !peers.is_empty() {
        multihoming::add_peers(pod, peers).map_err(kernel)?;
    }
    connect()?;
    let addresses = additional.addresses.iter().map(|(address, _)| address.ip());
    interface
        .netns
        .run(|| links::wait_for_addresses(pod, link.index, addresses))
        .map_err(kernel)??;
    Ok(link.index)
}
