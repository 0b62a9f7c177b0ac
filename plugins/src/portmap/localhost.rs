//! Host ports on 127.0.0.1. The kernel routes packets with loopback addresses over other links only
//! if `route_localnet` is enabled, but then also accepts such packets from the network
//! (CVE-2020-8558). A guard rule drops them on that link. It is added before the sysctl is enabled,
//! and removed only after the sysctl is disabled.

use cni::Result;
use netlink::nft::{Handle, Key, Transaction};
use netlink::sysctl;

use super::plan::Plan;
use super::table::LOCALNET_LINKS;
use crate::shared::error::kernel;
use crate::shared::interface::check::check_failed;
use crate::shared::shared_table::TABLE;

/// Returns the pod's link if it needs [`guard`] and [`enable`]. If `route_localnet` is already on,
/// either the link already has its guard or another program manages it.
pub fn link_to_enable(plan: &Plan) -> Result<Option<&str>> {
    match &plan.localhost_link {
        Some(link) if !is_enabled(link).map_err(kernel)? => Ok(Some(link)),
        _ => Ok(None),
    }
}

/// Adds the link to the set of guarded links. The transaction must be committed before [`enable`]
/// is called.
pub fn guard(nft: &mut Handle, link: &str, transaction: &mut Transaction) -> netlink::Result<()> {
    let key = Key::interface(link);
    if nft.element(TABLE, LOCALNET_LINKS, &key)?.is_none() {
        transaction.add_elements(LOCALNET_LINKS, &[key.into()]);
    }
    Ok(())
}

/// Enables `route_localnet` on the link.
pub fn enable(link: &str) -> Result<()> {
    sysctl::set(&key(link), "1").map_err(kernel)
}

/// Disables `route_localnet` on all guarded links that still exist.
pub fn disable_all(nft: &mut Handle) -> netlink::Result<()> {
    for element in nft.elements(TABLE, LOCALNET_LINKS)? {
        let Some(link) = element.key.as_interface() else {
            continue;
        };
        let disabled = sysctl::ensure(&key(&link), "0");
        if let Err(error) = disabled
            && !error.is_not_found()
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Checks that `route_localnet` is enabled on the pod's link.
///
/// # Errors
/// Code 999 if it is not.
pub fn check(plan: &Plan) -> Result<()> {
    match link_to_enable(plan)? {
        Some(link) => Err(check_failed(format!(
            "host ports on 127.0.0.1 do not reach the pod: /proc/sys/{} is 0",
            key(link)
        ))),
        None => Ok(()),
    }
}

fn is_enabled(link: &str) -> netlink::Result<bool> {
    Ok(sysctl::get(&key(link))? != "0")
}

fn key(link: &str) -> String {
    format!("net/ipv4/conf/{link}/route_localnet")
}
