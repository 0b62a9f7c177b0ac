//! Address ranges and range sets. An attachment gets one address from each set.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use base::IpFamily;
use cni::{Error, Result, parse_cidr};
use ipnetwork::IpNetwork;

use crate::requests::{RawRange, parse_optional};

/// The addresses from `start` to `end` of a subnet, except for the gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    pub subnet: IpNetwork,
    pub start: IpAddr,
    pub end: IpAddr,
    pub gateway: IpAddr,
}

/// Ranges of one address family that do not overlap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeSet(Vec<Range>);

impl Range {
    /// Validates a configured range and fills in defaults for missing keys. Fails with code 7 if
    /// the range is invalid.
    pub fn new(raw: &RawRange) -> Result<Self> {
        let subnet = parse_subnet(&raw.subnet)?;
        let first = number(subnet.network());
        let last = number(subnet.broadcast());
        // IPv4: exclude the broadcast address.
        let default_end = if subnet.is_ipv4() { last - 1 } else { last };
        let address_in_subnet = |key: &str, text: &str| -> Result<Option<IpAddr>> {
            let Some(address) = parse_optional(key, text)? else {
                return Ok(None);
            };
            if !subnet.contains(address) {
                return Err(Error::invalid_config(format!(
                    "\"{key}\": {address} not in network {subnet}: use an address from {} to {}",
                    address_at(subnet, first),
                    address_at(subnet, last)
                )));
            }
            Ok(Some(address))
        };
        let start = address_in_subnet("rangeStart", &raw.range_start)?;
        let end = address_in_subnet("rangeEnd", &raw.range_end)?;
        let first_host = address_at(subnet, first + 1);
        let gateway = match parse_optional("gateway", &raw.gateway)? {
            Some(gateway) => check_gateway(subnet, gateway)?,
            None => first_host,
        };
        let range = Self {
            subnet,
            start: start.unwrap_or(first_host),
            end: end.unwrap_or_else(|| address_at(subnet, default_end)),
            gateway,
        };
        if number(range.start) > number(range.end) {
            return Err(Error::invalid_config(format!(
                "\"rangeStart\" {} is greater than \"rangeEnd\" {}: exchange them",
                range.start, range.end
            )));
        }
        Ok(range)
    }

    /// Whether `address` is in the range, even if it is the gateway.
    pub fn contains(&self, address: IpAddr) -> bool {
        address.is_ipv4() == self.start.is_ipv4()
            && (number(self.start)..=number(self.end)).contains(&number(address))
    }

    /// Adds the subnet's prefix length to `address`, which must be in this range.
    pub fn with_prefix(&self, address: IpAddr) -> IpNetwork {
        base::with_prefix(address, self.subnet.prefix())
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.contains(other.start) || self.contains(other.end) || other.contains(self.start)
    }

    /// The number of addresses that can be leased.
    fn size(&self) -> u128 {
        let all = (number(self.end) - number(self.start)).saturating_add(1);
        all - u128::from(self.contains(self.gateway))
    }
}

impl RangeSet {
    /// Fails with code 7 if there is no range, or if ranges overlap or belong to different address
    /// families.
    pub fn new(ranges: Vec<Range>) -> Result<Self> {
        let Some(first) = ranges.first() else {
            return Err(Error::invalid_config("the range set is empty: add a range"));
        };
        if let Some(other) = ranges
            .iter()
            .find(|range| range.start.is_ipv4() != first.start.is_ipv4())
        {
            return Err(Error::invalid_config(format!(
                "mixed address families in one range set: {} and {}: use one range set per family",
                first.subnet, other.subnet
            )));
        }
        for (index, range) in ranges.iter().enumerate() {
            if let Some(other) = ranges[..index].iter().find(|other| other.overlaps(range)) {
                return Err(overlap_error(other, range));
            }
        }
        let set = Self(ranges);
        if set.size() == 0 {
            return Err(Error::invalid_config(format!(
                "the range {set} contains only the gateway: add addresses to the range"
            )));
        }
        Ok(set)
    }

    /// Fails with code 7 if a range of this set overlaps with one of `other`.
    pub fn require_disjoint(&self, other: &Self) -> Result<()> {
        for range in &self.0 {
            if let Some(theirs) = other.0.iter().find(|theirs| theirs.overlaps(range)) {
                return Err(overlap_error(range, theirs));
            }
        }
        Ok(())
    }

    pub fn is_ipv4(&self) -> bool {
        self.0.first().is_some_and(|range| range.start.is_ipv4())
    }

    pub fn range_of(&self, address: IpAddr) -> Option<&Range> {
        self.0.iter().find(|range| range.contains(address))
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.range_of(address).is_some()
    }

    /// The number of addresses that can be leased.
    pub fn size(&self) -> u128 {
        self.0.iter().map(Range::size).fold(0, u128::saturating_add)
    }

    /// Returns the set without its first `count` leasable addresses, or `None` if that leaves none.
    pub fn without_first(&self, mut count: u128) -> Option<Self> {
        let mut ranges = self.0.clone();
        while count >= ranges.first()?.size() {
            let skipped = ranges.remove(0);
            count -= skipped.size();
        }
        let first = &mut ranges[0];
        let start = number(first.start) + count;
        // The gateway cannot be leased, so it does not count as one of the skipped addresses.
        let skips_gateway = first.contains(first.gateway) && number(first.gateway) < start;
        first.start = address_at(first.subnet, start + u128::from(skips_gateway));
        Some(Self(ranges))
    }

    /// Iterates over all leasable addresses in round-robin order, starting after `last` and ending
    /// with `last` itself. If `last` is not in the set, starts at the first range.
    pub fn after(&self, last: Option<IpAddr>) -> impl Iterator<Item = IpAddr> {
        let position_of_last = last.and_then(|last| {
            let index = self.0.iter().position(|range| range.contains(last))?;
            Some((index, number(last)))
        });
        let before_first = number(self.0[0].start).wrapping_sub(1);
        let (index, last) = position_of_last.unwrap_or((0, before_first));
        let current = &self.0[index];
        // The round has three parts: the current range after `last`, the other ranges, and the
        // current range up to `last`.
        let after_last = (current, last.wrapping_add(1)..=number(current.end));
        let other_ranges = self.0[index + 1..].iter().chain(&self.0[..index]);
        let other_ranges =
            other_ranges.map(|range| (range, number(range.start)..=number(range.end)));
        let up_to_last = position_of_last.map(|_| (current, number(current.start)..=last));
        std::iter::once(after_last)
            .chain(other_ranges)
            .chain(up_to_last)
            .flat_map(|(range, numbers)| {
                let addresses = numbers.map(move |number| address_at(range.subnet, number));
                addresses.filter(move |address| *address != range.gateway)
            })
    }
}

impl fmt::Display for RangeSet {
    /// Formats the set as the reference does: `10.1.0.1-10.1.0.254,10.2.0.1-10.2.0.254`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, range) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            write!(f, "{separator}{}-{}", range.start, range.end)?;
        }
        Ok(())
    }
}

/// Parses `subnet`. Fails with code 7 if it has host bits set, or is too small for a gateway and a
/// pod.
fn parse_subnet(text: &str) -> Result<IpNetwork> {
    let subnet = parse_cidr(text).map_err(|_| {
        Error::invalid_value("subnet", text, "expected a subnet such as 10.1.0.0/16")
    })?;
    let max_prefix = IpFamily::of(subnet.ip()).bits() - 2;
    if subnet.prefix() > max_prefix {
        return Err(Error::invalid_config(format!(
            "Network {subnet} too small to allocate from: use a prefix length of at most {max_prefix}"
        )));
    }
    if subnet.ip() != subnet.network() {
        return Err(Error::invalid_config(format!(
            "Network has host bits set. For a subnet mask of length {} the network address is {}, but \"subnet\" is {text:?}",
            subnet.prefix(),
            subnet.network()
        )));
    }
    Ok(subnet)
}

/// A gateway must be in the subnet or link-local. `0.0.0.0` and `::` stand for no gateway.
fn check_gateway(subnet: IpNetwork, gateway: IpAddr) -> Result<IpAddr> {
    let is_link_local = match gateway {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    let is_same_family = gateway.is_ipv4() == subnet.is_ipv4();
    if subnet.contains(gateway) || (is_same_family && (is_link_local || gateway.is_unspecified())) {
        return Ok(gateway);
    }
    Err(Error::invalid_config(format!(
        "\"gateway\" {gateway} is not in network {subnet}: use an address of the network"
    )))
}

fn overlap_error(a: &Range, b: &Range) -> Error {
    Error::invalid_config(format!(
        "ranges {}-{} and {}-{} overlap: remove the common addresses from one of them",
        a.start, a.end, b.start, b.end
    ))
}

/// An address as an integer, for arithmetic.
fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u32::from(v4).into(),
        IpAddr::V6(v6) => v6.into(),
    }
}

/// The inverse of [`number`], for the address family of `subnet`. Saturates at the highest
/// address.
fn address_at(subnet: IpNetwork, number: u128) -> IpAddr {
    match subnet {
        IpNetwork::V4(_) => Ipv4Addr::from(u32::try_from(number).unwrap_or(u32::MAX)).into(),
        IpNetwork::V6(_) => Ipv6Addr::from(number).into(),
    }
}
