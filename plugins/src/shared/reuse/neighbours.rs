//! Decides whether a pod's neighbours may have cached a different MAC for one of its addresses.
//!
//! Neighbours keep a stale entry indefinitely, and only notice that it is wrong eight seconds after
//! their next packet. An announcement fixes the entry, but the bridge floods it to every port. So
//! we skip it if the previous pod had the same MAC, or if there was no previous pod. See
//! docs/develop/decisions/0028-mac-from-address.md.

use std::net::IpAddr;

use super::address_flags::AddressFlags;
use crate::shared::lock;

/// In this file, an address's flag is set if its last pod's MAC was not derived from that address.
const FILE: &str = "other-macs";

/// Records how a new pod's MAC was chosen: `origin` is the address it was derived from, if any.
/// Returns the addresses whose previous pod had a MAC not derived from that address, including any
/// for which we can't tell.
pub fn record(addresses: &[IpAddr], origin: Option<IpAddr>) -> Vec<IpAddr> {
    // Without the file we don't know the previous MACs, so play it safe and return every address.
    let Some(flags) = lock::open_file(FILE).ok().and_then(AddressFlags::new) else {
        return addresses.to_vec();
    };
    let mut had_other_mac = Vec::new();
    for &address in addresses {
        let has_other_mac = origin != Some(address);
        // After an error, the previous MAC is unknown.
        let previous = flags.replace(address, has_other_mac).unwrap_or(true);
        if previous {
            had_other_mac.push(address);
        }
    }
    had_other_mac
}
