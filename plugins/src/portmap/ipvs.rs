//! Keeps host ports from capturing Service traffic when kube-proxy runs in `ipvs` mode.
//!
//! In that mode, Service addresses are local addresses on the `kube-ipvs0` link, and IPVS sees
//! their packets only after destination NAT. kube-proxy's `ACCEPT` rule in iptables protects them
//! from the reference plugin, but has no effect on chains in our table. So we keep two sets of the
//! Services whose port is also a host port. Every ADD updates the sets, and the daemon picks up
//! Services created later.

use std::collections::HashSet;
use std::net::IpAddr;

use base::IpFamily;
use cni::Result;
use foreign_rules::ipvs;
use netlink::nft::{Element, Handle, Key};

use super::table::{IPVS_SERVICES, PORT_MAPS, PREROUTING};
use crate::shared::error::kernel;
use crate::shared::rules;
use crate::shared::shared_table::TABLE;

/// The link that holds the Service addresses.
const IPVS_LINK: &str = "kube-ipvs0";

/// A protocol number and a port.
type Port = (u8, u16);
type Service = (IpAddr, Port);

/// Exempts the current IPVS Services from the host ports. Writes nothing if the sets are up to
/// date.
pub fn exempt_ipvs_services() -> Result<()> {
    let addresses = service_addresses().map_err(kernel)?;
    update_sets(&mut rules::open()?, &addresses)
}

/// Like [`exempt_ipvs_services`], for ADD. On a node without IPVS, it doesn't bother looking for
/// stale entries. The pod's ports work regardless, so a failure is only a warning.
pub(super) fn exempt_after_add(nft: &mut Handle) {
    let exempted = match service_addresses() {
        Ok(addresses) if addresses.is_empty() => Ok(()),
        Ok(addresses) => update_sets(nft, &addresses),
        Err(error) => Err(kernel(error)),
    };
    if let Err(error) = exempted {
        cni::warn(format_args!(
            "portmap: host ports may take the connections of Services: {error}"
        ));
    }
}

fn update_sets(nft: &mut Handle, addresses: &[IpAddr]) -> Result<()> {
    if nft.chain(TABLE, PREROUTING).map_err(kernel)?.is_none() {
        return Ok(());
    }
    let listed = if addresses.is_empty() {
        Vec::new()
    } else {
        listed_services()?
    };
    nft.commit_with_retry(TABLE, |nft, transaction| {
        let generation = nft.generation()?;
        let ports = if addresses.is_empty() {
            HashSet::new()
        } else {
            host_ports(nft)?
        };
        let exempt = exempt(addresses, &listed, &ports);
        for (family, set) in IpFamily::ALL.into_iter().zip(IPVS_SERVICES) {
            let wanted: HashSet<Key> = exempt
                .iter()
                .filter(|(address, _)| IpFamily::of(*address) == family)
                .map(|&(address, (protocol, port))| Key::service_at(address, protocol, port))
                .collect();
            let existing = nft
                .elements(TABLE, set)?
                .into_iter()
                .map(|element| element.key)
                .collect();
            transaction.delete_elements(set, &difference(&existing, &wanted));
            transaction.add_elements(set, &difference(&wanted, &existing));
        }
        transaction.require_generation(generation);
        Ok(())
    })
    .map_err(kernel)
}

fn service_addresses() -> netlink::Result<Vec<IpAddr>> {
    let mut host = netlink::Handle::new()?;
    let Some(link) = host.link(IPVS_LINK)? else {
        return Ok(Vec::new());
    };
    let addresses = host.addresses(Some(link.index))?;
    Ok(addresses
        .iter()
        .map(|address| address.network.ip())
        .collect())
}

fn listed_services() -> Result<Vec<Service>> {
    let servers = ipvs::read().map_err(kernel)?;
    let services = servers.iter().map(|server| {
        let port = (server.protocol.number(), server.address.port());
        (server.address.ip(), port)
    });
    Ok(services.collect())
}

fn host_ports(nft: &mut Handle) -> netlink::Result<HashSet<Port>> {
    let mut ports = HashSet::new();
    for maps in &PORT_MAPS {
        let elements = nft.elements(TABLE, maps.targets)?;
        let keys = elements
            .iter()
            .filter_map(|element| element.key.as_service());
        ports.extend(keys.map(|(_, protocol, port)| (protocol, port)));
    }
    Ok(ports)
}

/// Returns the `listed` Services that use one of `ports`. If IPVS lists no Service for an address,
/// its ports are unknown, so the address is exempted on all of `ports`.
fn exempt(addresses: &[IpAddr], listed: &[Service], ports: &HashSet<Port>) -> Vec<Service> {
    let mut exempt = listed.to_vec();
    exempt.retain(|(_, port)| ports.contains(port));
    let known: HashSet<_> = listed.iter().map(|(address, _)| address).collect();
    for address in addresses.iter().filter(|address| !known.contains(address)) {
        exempt.extend(ports.iter().map(|port| (*address, *port)));
    }
    exempt
}

fn difference(keys: &HashSet<Key>, others: &HashSet<Key>) -> Vec<Element> {
    keys.difference(others)
        .cloned()
        .map(Element::from)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_services_with_a_host_port_are_exempt() {
        let listed = [("192.0.2.11", 6), ("10.96.0.10", 17), ("fd96::1", 6)]
            .map(|(address, protocol)| (address.parse().unwrap(), (protocol, 443)));
        let addresses = ["10.96.0.10", "10.96.0.9"].map(|text| text.parse().unwrap());
        let expected =
            ["192.0.2.11", "fd96::1", "10.96.0.9"].map(|text| (text.parse().unwrap(), (6, 443)));
        assert_eq!(exempt(&addresses, &listed, &[(6, 443)].into()), expected);
    }
}
