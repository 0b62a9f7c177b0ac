//! Selection of unused routing tables for `sbr` and `vrf`.

use std::ops::RangeInclusive;

/// The kernel's tables `default`, `main` and `local`.
const RESERVED: RangeInclusive<u32> = 253..=255;

/// Returns the first table number from `start` upward that is neither reserved nor used, if any.
pub fn first_free(start: u32, is_used: impl Fn(u32) -> bool) -> Option<u32> {
    (start..).find(|table| !RESERVED.contains(table) && !is_used(*table))
}
