//! Arithmetic with blocks of addresses: a union of CIDRs, each without some parts, as disjoint CIDRs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::IpFamily;
use ipnetwork::IpNetwork;

/// First and last address as numbers. IPv4 sorts before IPv6.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Range {
    family: IpFamily,
    first: u128,
    last: u128,
}

/// Reads a CIDR like the API server: bits after the prefix are ignored, and leading zeros do not make a number octal.
pub fn parse(cidr: &str) -> Option<IpNetwork> {
    let (address, prefix) = cidr.split_once('/')?;
    let address: IpAddr = if address.contains(':') {
        address.parse().ok()?
    } else {
        let numbers = address.split('.').map(|number| {
            let significant = number.trim_start_matches('0');
            if significant.is_empty() && !number.is_empty() {
                "0"
            } else {
                significant
            }
        });
        numbers.collect::<Vec<_>>().join(".").parse().ok()?
    };
    if !prefix.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let network = IpNetwork::new(address, prefix.parse().ok()?).ok()?;
    IpNetwork::new(network.network(), network.prefix()).ok()
}

/// The addresses that are in at least one block, but not in an exception of the same block. Sorted.
pub fn union(blocks: &[(IpNetwork, Vec<IpNetwork>)]) -> Vec<IpNetwork> {
    let mut ranges: Vec<Range> = blocks
        .iter()
        .flat_map(|(cidr, except)| without(Range::new(*cidr), except))
        .collect();
    ranges.sort();
    let mut merged: Vec<Range> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(previous)
                if previous.family == range.family
                    && range.first <= previous.last.saturating_add(1) =>
            {
                previous.last = previous.last.max(range.last);
            }
            _ => merged.push(range),
        }
    }
    merged.into_iter().flat_map(Range::networks).collect()
}

/// Whether one of the networks, which are disjoint and sorted, contains the address.
pub fn contain(networks: &[IpNetwork], address: IpAddr) -> bool {
    let following = networks.partition_point(|network| network.network() <= address);
    networks[..following]
        .last()
        .is_some_and(|network| network.contains(address))
}

fn without(range: Range, except: &[IpNetwork]) -> Vec<Range> {
    let mut except: Vec<Range> = except
        .iter()
        .map(|cidr| Range::new(*cidr))
        .filter(|hole| hole.family == range.family && hole.first <= range.last)
        .collect();
    except.sort();
    let mut parts = Vec::new();
    // `None` after an exception that reaches the last possible address.
    let mut next = Some(range.first);
    for hole in except {
        let Some(first) = next else { break };
        if hole.first > first {
            let last = hole.first - 1;
            parts.push(Range {
                first,
                last,
                ..range
            });
        }
        next = hole.last.checked_add(1).map(|after| after.max(first));
    }
    if let Some(first) = next.filter(|first| *first <= range.last) {
        parts.push(Range { first, ..range });
    }
    parts
}

impl Range {
    fn new(network: IpNetwork) -> Self {
        let number = |address| match address {
            IpAddr::V4(address) => u128::from(u32::from(address)),
            IpAddr::V6(address) => u128::from(address),
        };
        Self {
            family: IpFamily::of(network.ip()),
            first: number(network.network()),
            last: number(network.broadcast()),
        }
    }

    /// The fewest CIDRs that cover the range.
    fn networks(self) -> Vec<IpNetwork> {
        let bits = u32::from(self.family.bits());
        let mut networks = Vec::new();
        let mut next = Some(self.first);
        while let Some(first) = next.filter(|first| *first <= self.last) {
            let last = |size: u32| first | 1u128.checked_shl(size).map_or(u128::MAX, |end| end - 1);
            let mut size = first.trailing_zeros().min(bits);
            while last(size) > self.last {
                size -= 1;
            }
            let address = match self.family {
                IpFamily::Ipv4 => IpAddr::V4(Ipv4Addr::from(first as u32)),
                IpFamily::Ipv6 => IpAddr::V6(Ipv6Addr::from(first)),
            };
            networks.extend(IpNetwork::new(address, (bits - size) as u8));
            next = last(size).checked_add(1);
        }
        networks
    }
}

#[cfg(test)]
mod tests;
