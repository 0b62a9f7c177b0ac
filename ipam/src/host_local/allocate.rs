//! Chooses an attachment's addresses, one from each range set. The order of preference is the
//! requested address, the container's previous address, and the next free address.

use std::collections::HashSet;
use std::net::IpAddr;

use cni::{Attachment, Code, Error, IpConfig, Result};

use super::conf::Conf;
use super::memory::Memory;
use super::range::RangeSet;
use super::store::Store;

/// Number of addresses to try before reading the whole directory to find a free one.
const MAX_PROBES: usize = 16;

/// The addresses that containers had before: `own` are this container's, and `all` has the records
/// of every container.
struct Previous<'a> {
    own: &'a [IpAddr],
    all: &'a Memory,
}

/// Leases one address from each set and returns the addresses with their gateways. On failure, the
/// new leases are rolled back.
///
/// # Errors
/// Code 11 if a set has no free address, code 7 if a requested address is not available, code 4 if
/// the attachment already has a lease.
pub fn allocate(
    store: &mut Store,
    conf: &Conf,
    attachment: &Attachment,
    holder: Option<&str>,
) -> Result<Vec<IpConfig>> {
    let memory = store.memory();
    let record = holder.and_then(|holder| memory.get(holder));
    let previous = Previous {
        own: record.map(|it| &it.addresses[..]).unwrap_or_default(),
        all: &memory,
    };
    let mut leased = Vec::new();
    match allocate_sets(store, conf, attachment, &previous, &mut leased) {
        Ok(addresses) => {
            store.remember(|it| it.record_add(holder, &leased, &conf.requested));
            store.commit(attachment, leased);
            Ok(addresses)
        }
        Err(error) => {
            store.revert(&leased)?;
            Err(error)
        }
    }
}

/// Leases one address from each set. Each address is pushed to `leased` immediately, so that the
/// caller can roll it back if a later set fails.
fn allocate_sets(
    store: &mut Store,
    conf: &Conf,
    attachment: &Attachment,
    previous: &Previous,
    leased: &mut Vec<IpAddr>,
) -> Result<Vec<IpConfig>> {
    let mut existing = store.addresses_of(attachment)?;
    let mut from_earlier_boot = Vec::new();
    if !existing.is_empty() {
        // After a reboot, a runtime may restart a container under the same id without DEL. The
        // container keeps its address.
        from_earlier_boot = store.release_from_earlier_boot(attachment)?;
        existing = store.addresses_of(attachment)?;
    }
    let mut requested = conf.requested.clone();
    let mut addresses = Vec::new();
    for (index, set) in conf.sets.iter().enumerate() {
        let in_set = |error: Error| Error {
            msg: format!("failed to allocate for range {index}: {}", error.msg),
            ..error
        };
        let position = requested.iter().position(|address| set.contains(*address));
        let request = position.map(|position| requested.remove(position));
        // A lease left over from a missed DEL doesn't block a request for a different address.
        let duplicate = existing.iter().find(|address| match request {
            Some(request) => request == **address,
            None => set.contains(**address),
        });
        if let Some(address) = duplicate {
            return Err(in_set(Error::new(
                Code::InvalidEnvironment,
                format!(
                    "{address} has been allocated to {}, duplicate allocation is not allowed: run DEL first",
                    attachment.container_id
                ),
            )));
        }
        let request = request.or_else(|| first_assignable(set, &from_earlier_boot));
        // `unreserved[index]` is this set without the addresses that are assigned only on request.
        let allocated = match request {
            Some(address) => allocate_requested(store, set, address, attachment),
            None => allocate_dynamic(store, &conf.unreserved[index], index, attachment, previous),
        };
        let address = allocated.map_err(in_set)?;
        leased.push(address);
        if let Some(range) = set.range_of(address) {
            addresses.push(IpConfig {
                interface: None,
                address: range.with_prefix(address),
                gateway: Some(range.gateway),
            });
        }
    }
    if !requested.is_empty() {
        let remaining: Vec<String> = requested.iter().map(IpAddr::to_string).collect();
        return Err(Error::invalid_config(format!(
            "failed to allocate all requested IPs: {}: request addresses in the configured ranges, at most one per range set",
            remaining.join(",")
        )));
    }
    Ok(addresses)
}

/// The first of `addresses` that is in the set and is not its gateway.
fn first_assignable(set: &RangeSet, addresses: &[IpAddr]) -> Option<IpAddr> {
    let is_assignable = |address: &IpAddr| {
        let range = set.range_of(*address);
        range.is_some_and(|range| range.gateway != *address)
    };
    addresses.iter().copied().find(is_assignable)
}

/// Leases a specific address, reclaiming it if a pod from an earlier boot holds it. The round-robin
/// position doesn't move, so that adjacent addresses stay free for further requests.
fn allocate_requested(
    store: &mut Store,
    set: &RangeSet,
    address: IpAddr,
    attachment: &Attachment,
) -> Result<IpAddr> {
    if set
        .range_of(address)
        .is_some_and(|range| range.gateway == address)
    {
        return Err(Error::invalid_config(format!(
            "requested ip {address} is subnet's gateway: request another address"
        )));
    }
    let pending = store.prepare_lease(attachment)?;
    let was_free = store.lease(&pending, address)?;
    if was_free {
        return Ok(address);
    }
    let reclaimable = store.reclaimable(set)?;
    if reclaimable.iter().any(|lease| lease.address == address) {
        store.reclaim(set)?;
        let was_freed = store.lease(&pending, address)?;
        if was_freed {
            return Ok(address);
        }
    }
    let owner = store.owner(address)?.map(|owner| owner.0.container_id);
    Err(Error::invalid_config(format!(
        "requested IP address {address} is not available in range set {set}"
    ))
    .details(format!(
        "it is leased to container {}",
        owner.as_deref().unwrap_or("unknown")
    )))
}

/// Leases an address in range set number `index`. We prefer the container's previous address, and
/// then the next free address that is not remembered for any container. If neither is available, we
/// reclaim the leases of pods that no longer exist and look again. As a last resort, we take the
/// remembered address that has been unused the longest, and only then a static one.
fn allocate_dynamic(
    store: &mut Store,
    set: &RangeSet,
    index: usize,
    attachment: &Attachment,
    previous: &Previous,
) -> Result<IpAddr> {
    if let Some(address) = first_assignable(set, previous.own) {
        match allocate_requested(store, set, address, attachment) {
            // Another container has leased the previous address, so choose a new one.
            Err(error) if error.code == Code::InvalidConfig => {}
            allocated => return allocated,
        }
    }
    let remembered = previous.all.addresses().collect();
    if let Some(address) = lease_next(store, set, index, attachment, &remembered)? {
        return Ok(address);
    }
    let reclaimed = store.reclaim(set)?;
    if reclaimed > 0
        && let Some(address) = lease_next(store, set, index, attachment, &remembered)?
    {
        return Ok(address);
    }
    let leased = store.leased_addresses()?;
    // Read the records again, because reclaiming may have changed their order.
    let memory = store.memory();
    let free = memory.addresses().filter(|it| !leased.contains(it));
    let oldest = first_assignable(set, &Vec::from_iter(free)).ok_or_else(|| exhausted(set))?;
    allocate_requested(store, set, oldest, attachment)
}

/// Leases the next free address in round-robin order, skipping those in `avoided`; `None` if there
/// is none.
fn lease_next(
    store: &mut Store,
    set: &RangeSet,
    index: usize,
    attachment: &Attachment,
    avoided: &HashSet<IpAddr>,
) -> Result<Option<IpAddr>> {
    let pending = store.prepare_lease(attachment)?;
    let last = store.last_reserved(index);
    // Start by simply trying each address. After `MAX_PROBES` misses, it is cheaper to list the
    // directory once.
    let mut leased = None;
    for (probes, address) in set
        .after(last)
        .filter(|it| !avoided.contains(it))
        .enumerate()
    {
        if probes == MAX_PROBES {
            leased = Some(store.leased_addresses()?);
        }
        let is_leased = leased
            .as_ref()
            .is_some_and(|leased| leased.contains(&address));
        if is_leased {
            continue;
        }
        let was_free = store.lease_as_last(&pending, address, index)?;
        if was_free {
            return Ok(Some(address));
        }
    }
    Ok(None)
}

/// Fails with code 50 if a range set has no free address.
pub fn require_free_address(store: &Store, conf: &Conf) -> Result<()> {
    let leased = store.leased_addresses()?;
    for set in &conf.unreserved {
        let count = leased
            .iter()
            .filter(|address| set.contains(**address))
            .count();
        // A full set is still usable if it has leases of pods that no longer exist, because ADD
        // reclaims those.
        if count as u128 >= set.size() && store.reclaimable(set)?.is_empty() {
            return Err(Error {
                code: Code::NotAvailable,
                ..exhausted(set)
            });
        }
    }
    Ok(())
}

fn exhausted(set: &RangeSet) -> Error {
    let size = set.size();
    Error::new(
        Code::TryAgainLater,
        format!("no IP addresses available in range set: {set}"),
    )
    .details(format!(
        "{size} of {size} addresses are leased, one for each interface of a container or pod: stop some of them, or use another host or a larger range"
    ))
}
