//! Operations on links that several plugins share.

use std::net::IpAddr;
use std::time::Duration;

use cni::{Call, Code, Error, Result, identity};
use netlink::netns::Netns;
use netlink::{Handle, Link, sysctl};

use crate::shared::error::{Failures, kernel};
use crate::shared::link_removal;

/// How long to wait for a kernel worker to finish setting up a new address or link. This normally
/// takes microseconds, but can take seconds when many pods start at once.
pub const WORKER_TIMEOUT: Duration = Duration::from_secs(20);

/// The alias to set on the attachment's links, so that DEL and GC can recognise them.
pub fn alias(call: &Call) -> String {
    identity::label(&call.conf.name, &call.attachment, identity::ALIAS_MAX)
}

/// Returns a link that an earlier step of the same call created.
///
/// # Errors
/// Code 999 if the link does not exist any more.
pub fn require(handle: &mut Handle, name: &str) -> Result<Link> {
    handle.link(name).map_err(kernel)?.ok_or_else(|| {
        Error::new(
            Code::Internal,
            format!("{name} was deleted while the pod was being attached"),
        )
    })
}

/// Writes an IPv6 sysctl of a link in the calling thread's namespace, for a setting that pods can
/// do without. Errors are ignored: the kernel may lack IPv6, or `/proc/sys` may be read-only.
pub fn try_set_ipv6(link: &str, key: &str, value: &str) {
    let _ = sysctl::set(&format!("net/ipv6/conf/{link}/{key}"), value);
}

/// Keeps the host from configuring itself from router advertisements that pods send to this link.
pub fn ignore_router_advertisements(name: &str) {
    try_set_ipv6(name, "accept_ra", "0");
}

/// Disables IPv6 autoconfiguration on a link of the host that pods use as their gateway.
pub fn disable_ipv6_autoconfiguration(name: &str) {
    ignore_router_advertisements(name);
    // The host needs its link-local address to resolve a pod's MAC, and duplicate address
    // detection would delay that address by 1 to 2 s.
    try_set_ipv6(name, "accept_dad", "0");
}

/// Waits until the kernel accepts packets for a link's new addresses. Otherwise a pod's first IPv6
/// connections could fail. The calling thread must be in `handle`'s namespace.
///
/// # Errors
/// Code 11 if that takes more than 20 seconds.
pub fn wait_for_addresses(
    handle: &mut Handle,
    index: u32,
    addresses: impl IntoIterator<Item = IpAddr>,
) -> Result<()> {
    for address in addresses {
        // IPv4 addresses are usable as soon as the kernel acknowledges them.
        let IpAddr::V6(address) = address else {
            continue;
        };
        let is_local = handle.wait_local_route(index, address, WORKER_TIMEOUT);
        if !is_local.map_err(kernel)? {
            return Err(Error::new(
                Code::TryAgainLater,
                format!(
                    "the kernel does not accept packets to the new address {address} yet: see `ip -6 route show table local`, and try again"
                ),
            ));
        }
    }
    Ok(())
}

/// Waits until the link `name` in `netns`, which has just gained carrier, is able to send.
/// Otherwise a pod's first packets could be lost.
///
/// # Errors
/// Code 11 if that takes more than 20 seconds.
pub fn wait_until_operational(handle: &mut Handle, netns: &Netns, name: &str) -> Result<()> {
    // Since Linux 6.8, this query also runs any pending work for the link (`rtnl_getlink`,
    // net/core/rtnetlink.c).
    if require(handle, name)?.operational {
        return Ok(());
    }
    let waited = netns.run(|| handle.wait_operational(name, WORKER_TIMEOUT));
    let is_operational = waited.map_err(kernel)?.map_err(kernel)?;
    if is_operational {
        return Ok(());
    }
    Err(Error::new(
        Code::TryAgainLater,
        format!(
            "{name} cannot send yet: see its state in `ip link show dev {name}` in the pod, and try again"
        ),
    ))
}

/// Deletes links in the network namespace of the calling thread; ignores those that are gone.
///
/// # Errors
/// The kernel's errors, after all links have been tried.
pub fn delete_all<'a>(links: impl Iterator<Item = &'a Link>) -> Result<()> {
    let mut host = Handle::new().map_err(kernel)?;
    let mut failures = Failures::default();
    for link in links {
        failures.record(link_removal::delete(&mut host, link.index));
    }
    failures.into_result()
}
