//! Deletes the conntrack entries of UDP flows that a mapping change invalidates. Established flows
//! bypass the NAT table, so they would otherwise keep going to their old destination.
//!
//! TCP and SCTP do not need this: a new connection is looked up, and an old one ends with its pod.
//! As with the reference plugin, a failure is only a warning: the mappings work for new flows.

use std::net::IpAddr;

use base::{IpFamily, Protocol};
use netlink::conntrack::{Connection, Handle};
use netlink::nft::Key;

use super::plan::Plan;
use super::remove::Removed;

struct UdpMapping {
    /// The host's address; `None` for all.
    host: Option<IpAddr>,
    port: u16,
    /// The pod's address and port.
    target: (IpAddr, u16),
}

/// Deletes flows to the new host ports that currently go elsewhere: to another pod, or to the host
/// itself.
pub fn delete_conflicting(plan: &Plan) {
    warn_on_failure(try_delete_conflicting(plan));
}

fn try_delete_conflicting(plan: &Plan) -> netlink::Result<()> {
    let mappings = udp_mappings(
        plan.entries
            .iter()
            .map(|entry| (&entry.active.key, entry.target)),
    );
    if mappings.is_empty() {
        return Ok(());
    }
    let addresses = netlink::Handle::new()?.addresses(None)?;
    let is_local =
        |ip: IpAddr| ip.is_loopback() || addresses.iter().any(|address| address.network.ip() == ip);
    // A mapping without a host address covers all of the host's addresses, but not flows to the
    // same port on other machines.
    delete(&mappings, |mapping, flow| {
        destination(flow) != mapping.target
            && (mapping.host.is_some() || is_local(flow.original.destination))
    })
}

/// Deletes flows to the pods of removed mappings.
pub fn delete_removed(removed: &[Removed]) {
    let mut mappings = udp_mappings(removed.iter().map(|(key, target)| (key, *target)));
    for mapping in &mut mappings {
        // A guest's key has the pod's address in place of the host's.
        mapping.host = mapping.host.filter(|host| *host != mapping.target.0);
    }
    warn_on_failure(delete(&mappings, |mapping, flow| {
        destination(flow) == mapping.target
    }));
}

fn warn_on_failure(deleted: netlink::Result<()>) {
    if let Err(error) = deleted {
        cni::warn(format_args!(
            "portmap: existing UDP flows may keep their old destination: {error}"
        ));
    }
}

/// The UDP mappings among pairs of a host port's key and its target.
fn udp_mappings<'a>(mappings: impl Iterator<Item = (&'a Key, (IpAddr, u16))>) -> Vec<UdpMapping> {
    mappings
        .filter_map(|(key, target)| {
            let (host, protocol, port) = key.as_service()?;
            (protocol == Protocol::Udp.number()).then_some(UdpMapping { host, port, target })
        })
        .collect()
}

/// The address and port to which the flow's packets are sent after translation. That is where the
/// replies come from.
fn destination(flow: &Connection) -> (IpAddr, u16) {
    (flow.reply.source, flow.reply.source_port)
}

/// Deletes the flows to the host ports of `mappings` for which `is_invalid` is true.
///
/// Dumps the flows only once per address family, because each dump walks the kernel's entire
/// connection table.
fn delete(
    mappings: &[UdpMapping],
    is_invalid: impl Fn(&UdpMapping, &Connection) -> bool,
) -> netlink::Result<()> {
    for family in IpFamily::ALL {
        let mappings: Vec<_> = mappings
            .iter()
            .filter(|mapping| IpFamily::of(mapping.target.0) == family)
            .collect();
        let Some(first) = mappings.first() else {
            continue;
        };
        // The kernel can filter on only one port. With several, list all UDP flows.
        let is_single_port = mappings.iter().all(|mapping| mapping.port == first.port);
        let port = is_single_port.then_some(first.port);
        let mut handle = Handle::new()?;
        let flows = match handle.connections(family, Protocol::Udp.number(), port) {
            // The kernel has no connection tracking, or does not support this request.
            Err(error) if error.is_unsupported() => return Ok(()),
            flows => flows?,
        };
        let is_affected = |flow: &Connection| {
            mappings.iter().any(|mapping| {
                let original = &flow.original;
                original.destination_port == mapping.port
                    && mapping.host.is_none_or(|host| host == original.destination)
                    && is_invalid(mapping, flow)
            })
        };
        let invalid: Vec<_> = flows.into_iter().filter(is_affected).collect();
        handle.delete(&invalid)?;
    }
    Ok(())
}
