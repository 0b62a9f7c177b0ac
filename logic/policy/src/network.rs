//! Address block arithmetic: turns a union of CIDRs, each with its exceptions, into disjoint CIDRs.

use std::net::IpAddr;

use base::{IpFamily, address_number};
use ipnetwork::IpNetwork;

/// First and last address as numbers. IPv4 sorts before IPv6.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AddressRange {
    family: IpFamily,
    first: u128,
    last: u128,
}

/// Parses a CIDR the way the API server does: host bits are ignored, and leading zeros don't make a
/// number octal. Returns `None` if the text isn't a CIDR; the caller reports the error.
pub fn parse(cidr: &str) -> Option<IpNetwork> {
    let (address, prefix) = cidr.split_once('/')?;
    let address: IpAddr = if address.contains(':') {
        address.parse().ok()?
    } else {
        let numbers: Vec<&str> = address.split('.').map(without_leading_zeros).collect();
        numbers.join(".").parse().ok()?
    };
    // Rust would accept a sign.
    if !prefix.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let prefix: u8 = prefix.parse().ok()?;
    let with_host_bits = IpNetwork::new(address, prefix).ok()?;
    Some(base::subnet_of(with_host_bits))
}

fn without_leading_zeros(number: &str) -> &str {
    let significant = number.trim_start_matches('0');
    if significant.is_empty() && !number.is_empty() {
        "0"
    } else {
        significant
    }
}

/// `0.0.0.0/0` and `::/0`.
pub fn all_addresses() -> impl Iterator<Item = IpNetwork> {
    IpFamily::ALL.into_iter().map(base::all_addresses)
}

/// The addresses that are in at least one block, but not in an exception of the same block, as
/// disjoint, sorted CIDRs. A block is a CIDR with its exceptions.
pub fn union(blocks: &[(IpNetwork, Vec<IpNetwork>)]) -> Vec<IpNetwork> {
    let mut ranges: Vec<AddressRange> = blocks
        .iter()
        .flat_map(|(cidr, except)| without(AddressRange::new(*cidr), except))
        .collect();
    ranges.sort();
    let mut merged: Vec<AddressRange> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            // Ranges that overlap or touch become one.
            Some(previous)
                if previous.family == range.family
                    && range.first <= previous.last.saturating_add(1) =>
            {
                previous.last = previous.last.max(range.last);
            }
            _ => merged.push(range),
        }
    }
    merged
        .into_iter()
        .flat_map(|range| base::networks_between(range.family, range.first, range.last))
        .collect()
}

/// Whether one of the networks, which are disjoint and sorted, contains the address.
pub fn contain(networks: &[IpNetwork], address: IpAddr) -> bool {
    // Only the last network that begins at or before the address can contain it.
    let following = networks.partition_point(|network| network.network() <= address);
    networks[..following]
        .last()
        .is_some_and(|network| network.contains(address))
}

/// The parts of `range` that are in none of the exceptions, sorted.
fn without(range: AddressRange, except: &[IpNetwork]) -> Vec<AddressRange> {
    let mut except: Vec<AddressRange> = except
        .iter()
        .map(|cidr| AddressRange::new(*cidr))
        .filter(|hole| hole.family == range.family && hole.first <= range.last)
        .collect();
    except.sort();
    let mut parts = Vec::new();
    // The first address after the holes seen so far, or `None` once a hole reaches the highest
    // possible address.
    let mut next = Some(range.first);
    for hole in except {
        let Some(first) = next else { break };
        if hole.first > first {
            let last = hole.first - 1;
            parts.push(AddressRange {
                first,
                last,
                ..range
            });
        }
        // A hole can end before `first`, if it lies within an earlier one or before the range.
        next = hole.last.checked_add(1).map(|after| after.max(first));
    }
    if let Some(first) = next.filter(|first| *first <= range.last) {
        parts.push(AddressRange { first, ..range });
    }
    parts
}

impl AddressRange {
    fn new(network: IpNetwork) -> Self {
        Self {
            family: IpFamily::of(network.ip()),
            first: address_number(network.network()),
            last: address_number(network.broadcast()),
        }
    }
}

#[cfg(test)]
mod tests;
