//! The notes of the last walk through the conntrack entries, which spare other calls their own.
//!
//! The notes are a file with one *flag* for each address, which is set if the address is *clean*:
//! it had neither an entry nor a lease, and no pod has taken it since.
//!
//! When many pods start at once, most of them have their lease before the first walk, and so no
//! flag. A walk that began after a pod got its lease has seen all that the previous pod has left.
//! The notes therefore also say when the walk began, and which leased addresses had no entry.

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use cni::{Call, clock, identity};
use ipnetwork::IpNetwork;

use super::address_flags::{AddressFlags, TAG};
use crate::shared::lock::{self, Lock};
use crate::shared::subnet;

/// The locked file with the notes of a network. Some networks share one, which bounds the number of
/// files.
pub struct CleanAddresses {
    flags: AddressFlags,
    /// Identifies the network and the subnets for which the notes are valid.
    tag: String,
}

/// What is left to do for the addresses of a new pod.
pub enum Remainder {
    Nothing,
    /// A walk since the lease has removed the rules of vanished pods, but found conntrack entries.
    Entries,
    /// The caller walks, and other calls wait for its notes. `None` without a usable file.
    Walk(Option<CleanAddresses>),
}

/// The start of a walk.
pub struct WalkStart {
    leased: HashSet<IpAddr>,
    /// Read after the leases, so that it follows the moments at which their pods got them.
    time: Duration,
}

/// Marks the addresses as used. `leased_at` is a time after the pod has leased them.
pub fn take(call: &Call, addresses: &[IpNetwork], leased_at: Option<Duration>) -> Remainder {
    let mut subject = call.conf.name.clone();
    for address in addresses {
        subject.push(' ');
        subject.push_str(&subnet::of(*address).to_string());
    }
    let tag = identity::digest(&subject, TAG);
    let file = format!("clean-addresses-{}", &tag[..1]);
    let lock = Lock::exclusive(&file).ok();
    let flags = lock.and_then(Lock::into_file).and_then(AddressFlags::new);
    let remainder = flags.and_then(|flags| {
        let notes = CleanAddresses { flags, tag };
        notes.take(addresses, leased_at).ok()
    });
    remainder.unwrap_or_else(|| {
        // The addresses must not stay clean, so all notes are discarded. If even that fails, a
        // later call most likely cannot use the file either, and walks.
        let _ = lock::remove_file(&file);
        Remainder::Walk(None)
    })
}

impl CleanAddresses {
    fn take(self, addresses: &[IpNetwork], leased_at: Option<Duration>) -> io::Result<Remainder> {
        let is_valid = self.flags.has_tag(&self.tag)?;
        let mut unflagged = Vec::new();
        for address in addresses {
            let was_clean = self.flags.replace(address.ip(), false)?;
            if !was_clean {
                unflagged.push(address.ip());
            }
        }
        if !is_valid {
            return Ok(Remainder::Walk(Some(self)));
        }
        if unflagged.is_empty() {
            return Ok(Remainder::Nothing);
        }
        let appendix = self.flags.appendix()?;
        let Some(idle) = idle_addresses(&appendix, leased_at) else {
            return Ok(Remainder::Walk(Some(self)));
        };
        if unflagged.iter().all(|ip| idle.contains(&octets(*ip))) {
            Ok(Remainder::Nothing)
        } else {
            Ok(Remainder::Entries)
        }
    }

    /// Replaces the notes by those of a walk that has found entries of the `tracked` addresses.
    ///
    /// The appendix has the time of the start in nanoseconds, and then the leased addresses without
    /// entries, each in 16 bytes.
    pub fn write(self, start: &WalkStart, tracked: &HashSet<IpAddr>) -> io::Result<()> {
        let mut appendix = start.time.as_nanos().to_be_bytes().to_vec();
        for address in start.leased.difference(tracked) {
            appendix.extend(octets(*address));
        }
        let unclean = start.leased.union(tracked).copied();
        self.flags.set_all_except(unclean, &appendix, &self.tag)
    }
}

impl WalkStart {
    /// `None` if the leases or the clock cannot be read.
    pub fn now(call: &Call) -> Option<Self> {
        let leased = ::ipam::leased_addresses(call).ok()?;
        let time = clock::monotonic()?;
        Some(Self { leased, time })
    }
}

/// The leased addresses that had no entries; `None` unless the walk began after `leased_at`.
fn idle_addresses(appendix: &[u8], leased_at: Option<Duration>) -> Option<&[[u8; 16]]> {
    let (start, addresses) = appendix.as_chunks().0.split_first()?;
    let start = u128::from_be_bytes(*start);
    // A start in the future is from another clock: that of an earlier boot, or of a time namespace.
    let is_since_lease = leased_at?.as_nanos() < start && start <= clock::monotonic()?.as_nanos();
    is_since_lease.then_some(addresses)
}

fn octets(address: IpAddr) -> [u8; 16] {
    let address: Ipv6Addr = match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    };
    address.octets()
}
