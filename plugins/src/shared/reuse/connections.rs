//! Deletes the conntrack entries left by an address's previous pod. They would otherwise translate
//! the new pod's packets, let traffic bypass its NetworkPolicies, and count against its connection
//! limit.
//!
//! The kernel can find these entries only by scanning its whole table, which takes several times as
//! long as the rest of ADD. So each scan also notes which addresses are clean, meaning that they
//! have neither an entry nor a lease, and ADD skips the scan for those. Since `host-local`
//! allocates round-robin, we need one scan per pass through the range, plus one for each address
//! that still had entries at the time.
//!
//! Pods that start together share one scan; see [`super::clean_addresses`]. We can read only the
//! bundled `host-local`'s leases, so with any other IPAM plugin every ADD does a scan.

use std::collections::HashSet;
use std::net::IpAddr;
use std::time::Duration;

use base::daemon_table::{self, BLOCKED_V4, BLOCKED_V6};
use cni::{Call, Result};
use ipnetwork::IpNetwork;
use netlink::nft::{Family, Key, Table};
use netlink::{conntrack, sysctl};

use super::clean_addresses::{self, CleanAddresses, Cleanup, ScanStart};
use crate::shared::error::kernel;
use crate::shared::ipam::Ipam;
use crate::shared::rules::LazyHandle;

/// The daemon's table, which holds the sets of pods that have too many connections.
const DAEMON_TABLE: Table = Table::new(Family::Inet, daemon_table::NAME);

/// Removes the rules of all pods that went away without a DEL, and returns whether that succeeded.
/// It depends on the other plugins, so `lib.rs` passes it in.
pub type RemoveVanished = fn(&Call) -> bool;

/// Deletes the conntrack entries that involve `addresses`, which the pod has leased but isn't using
/// yet. `leased_at` is [`cni::clock::monotonic`], read right after the allocation.
///
/// A failure results in a warning only: the pod works, except for connections that collide with an
/// old entry.
pub fn delete_previous(
    call: &Call,
    ipam: &Ipam,
    addresses: &[IpNetwork],
    leased_at: Option<Duration>,
    nft: &mut LazyHandle,
    remove_vanished: RemoveVanished,
) {
    let cleanup = if ipam.has_leases() {
        clean_addresses::take(call, addresses, leased_at)
    } else {
        Cleanup::FullScan(None)
    };
    let tracked = match cleanup {
        Cleanup::Nothing => return,
        Cleanup::Entries => delete_entries(addresses),
        Cleanup::FullScan(notes) => full_scan(call, notes, addresses, remove_vanished),
    };
    let unblocked = tracked.map_err(kernel).and_then(|tracked| {
        // The daemon blocks addresses that have too many entries, so an address with none doesn't
        // need unblocking.
        addresses
            .iter()
            .filter(|address| tracked.contains(&address.ip()))
            .try_for_each(|address| unblock(nft, address.ip()))
    });
    if let Err(error) = unblocked {
        cni::warn(format!(
            "heddle: connections of a previous pod with the same address may remain: {error}"
        ));
    }
}

/// Like [`delete_entries`], but also removes the rules of vanished pods and notes which other
/// addresses are clean. Failing to update the notes only costs a later call another scan.
fn full_scan(
    call: &Call,
    notes: Option<CleanAddresses>,
    addresses: &[IpNetwork],
    remove_vanished: RemoveVanished,
) -> netlink::Result<HashSet<IpAddr>> {
    // Read the leases first, because a pod that is deleted during the scan can still add entries.
    let update = notes.and_then(|notes| Some((notes, ScanStart::now(call)?)));
    // This is the only place where a vanished pod's address becomes clean, so an ADD that gets a
    // clean address needn't look for leftover rules.
    let are_rules_removed = remove_vanished(call);
    let tracked = delete_entries(addresses)?;
    if are_rules_removed && let Some((notes, start)) = update {
        let _ = notes.write(&start, &tracked);
    }
    Ok(tracked)
}

/// Deletes the conntrack entries that involve `addresses`. Returns every address in their subnets
/// that had entries.
fn delete_entries(addresses: &[IpNetwork]) -> netlink::Result<HashSet<IpAddr>> {
    let mut tracked = HashSet::new();
    // Don't dump an empty or missing table, because the request would load the conntrack modules.
    // If the sysctl fails for any other reason, go ahead with the scan.
    match sysctl::get("net/netfilter/nf_conntrack_count") {
        Err(error) if error.is_not_found() => return Ok(tracked),
        Ok(count) if count == "0" => return Ok(tracked),
        _ => {}
    }
    let mut handle = conntrack::Handle::new()?;
    let previous = handle.entries(|entry| {
        let mut is_previous = false;
        for ip in entry.all() {
            for own in addresses.iter().filter(|own| own.contains(ip)) {
                tracked.insert(ip);
                is_previous |= own.ip() == ip;
            }
        }
        is_previous
    })?;
    handle.delete_entries(previous)?;
    Ok(tracked)
}

/// Removes an address from the daemon's set of pods with too many connections. The daemon would do
/// the same after its next count.
fn unblock(nft: &mut LazyHandle, address: IpAddr) -> Result<()> {
    let set = if address.is_ipv4() {
        BLOCKED_V4
    } else {
        BLOCKED_V6
    };
    let removed = nft.open()?.commit_with_retry(DAEMON_TABLE, |nft, changes| {
        let key = Key::from(address);
        if nft.element(DAEMON_TABLE, set, &key)?.is_some() {
            changes.delete_elements(set, &[key.into()]);
        }
        Ok(())
    });
    removed.map_err(kernel)
}
