//! Caches the findings of the last full scan of the conntrack table, so that other calls
//! can skip theirs.
//!
//! These *notes* are a file with one *flag* per address. The flag is set if the address is *clean*:
//! it had neither a conntrack entry nor a lease, and no pod has taken it since.
//!
//! When many pods start at once, most get their lease before the first scan, so their addresses are
//! not flagged as clean. But a scan that started after a pod got its lease has seen everything the
//! previous pod left behind. So the notes also record when the scan started, and which leased
//! addresses had no entries.

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use base::subnet_of;
use cni::{Call, clock, identity};
use ipnetwork::IpNetwork;

use super::address_flags::{AddressFlags, TAG};
use crate::shared::lock::{self, Lock};

/// A network's notes file, locked. Networks are hashed onto a fixed set of files, which bounds
/// their number.
pub struct CleanAddresses {
    flags: AddressFlags,
    /// Identifies the network and the subnets for which the notes are valid.
    tag: String,
}

/// The cleanup that a new pod's addresses still need.
pub enum Cleanup {
    Nothing,
    /// Only delete the conntrack entries. A scan since the lease found some, but has already
    /// removed the rules of vanished pods.
    Entries,
    /// The caller must do a full scan while other calls wait for its notes. Holds `None` if there
    /// is no usable notes file.
    FullScan(Option<CleanAddresses>),
}

/// The leases and the time at the start of a scan.
pub struct ScanStart {
    leased: HashSet<IpAddr>,
    /// Read after the leases, so it is later than the moment when any of them was granted.
    time: Duration,
}

/// Marks the addresses as used, and returns the cleanup they need. `leased_at` is any time after
/// the pod leased them.
pub fn take(call: &Call, addresses: &[IpNetwork], leased_at: Option<Duration>) -> Cleanup {
    let mut subject = call.conf.name.clone();
    for address in addresses {
        subject.push(' ');
        subject.push_str(&subnet_of(*address).to_string());
    }
    let tag = identity::digest(&subject, TAG);
    let file = format!("clean-addresses-{}", &tag[..1]);
    let lock = Lock::exclusive(&file).ok();
    let flags = lock.and_then(Lock::into_file).and_then(AddressFlags::new);
    let cleanup = flags.and_then(|flags| {
        let notes = CleanAddresses { flags, tag };
        notes.take(addresses, leased_at).ok()
    });
    cleanup.unwrap_or_else(|| {
        // The addresses must not stay marked as clean, so discard all notes. If even that fails,
        // later calls most likely can't use the file either, and will do their own scan.
        let _ = lock::remove_file(&file);
        Cleanup::FullScan(None)
    })
}

impl CleanAddresses {
    fn take(self, addresses: &[IpNetwork], leased_at: Option<Duration>) -> io::Result<Cleanup> {
        let is_valid = self.flags.has_tag(&self.tag)?;
        let mut unflagged = Vec::new();
        for address in addresses {
            let was_clean = self.flags.replace(address.ip(), false)?;
            if !was_clean {
                unflagged.push(address.ip());
            }
        }
        if !is_valid {
            return Ok(Cleanup::FullScan(Some(self)));
        }
        if unflagged.is_empty() {
            return Ok(Cleanup::Nothing);
        }
        let appendix = self.flags.appendix()?;
        let Some(idle) = idle_addresses(&appendix, leased_at) else {
            return Ok(Cleanup::FullScan(Some(self)));
        };
        if unflagged.iter().all(|ip| idle.contains(&octets(*ip))) {
            Ok(Cleanup::Nothing)
        } else {
            Ok(Cleanup::Entries)
        }
    }

    /// Replaces the notes with the results of a scan that found entries for the `tracked`
    /// addresses.
    ///
    /// The appendix holds the scan's start time in nanoseconds, followed by the leased addresses
    /// that had no entries. Each item takes 16 bytes.
    pub fn write(self, start: &ScanStart, tracked: &HashSet<IpAddr>) -> io::Result<()> {
        let mut appendix = start.time.as_nanos().to_be_bytes().to_vec();
        for address in start.leased.difference(tracked) {
            appendix.extend(octets(*address));
        }
        let unclean = start.leased.union(tracked).copied();
        self.flags.set_all_except(unclean, &appendix, &self.tag)
    }
}

impl ScanStart {
    /// `None` if the leases or the clock cannot be read.
    pub fn now(call: &Call) -> Option<Self> {
        let leased = ::ipam::leased_addresses(call).ok()?;
        let time = clock::monotonic()?;
        Some(Self { leased, time })
    }
}

/// The leased addresses that had no entries; `None` unless the scan began after `leased_at`.
fn idle_addresses(appendix: &[u8], leased_at: Option<Duration>) -> Option<&[[u8; 16]]> {
    let (start, addresses) = appendix.as_chunks().0.split_first()?;
    let start = u128::from_be_bytes(*start);
    // A start time in the future comes from a different clock: an earlier boot's, or a time
    // namespace's.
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
