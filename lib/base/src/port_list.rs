//! Lists of allowed ports, which restrict the traffic between the containers of a network.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::Protocol;

/// The maximum number of items in a list. Each item adds a record that the network's nodes must
/// replicate.
const MAX_ITEMS: usize = 32;
const MAX_QUOTED: usize = 40;

/// An inclusive range of ports for one protocol, written as `5432`, `8000-8099` or `53/udp`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortRange {
    pub protocol: Protocol,
    pub first: u16,
    pub last: u16,
}

/// A set of ports. The ranges are sorted, and overlapping or adjacent ranges are merged, so that
/// equal sets compare equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortList(Vec<PortRange>);

#[derive(Debug, PartialEq, Eq)]
pub enum InvalidPorts {
    /// The text of an invalid item, truncated if it is very long.
    Item(String),
    TooMany(usize),
}

impl PortList {
    /// # Errors
    /// If an item is invalid, or if there are too many.
    pub fn parse<'a>(items: impl Iterator<Item = &'a str> + Clone) -> Result<Self, InvalidPorts> {
        let count = items.clone().count();
        if count > MAX_ITEMS {
            return Err(InvalidPorts::TooMany(count));
        }
        let mut list = Self(Vec::new());
        for item in items {
            list.insert(item.trim().parse()?);
        }
        Ok(list)
    }

    fn insert(&mut self, mut new: PortRange) {
        self.0.retain(|old| {
            let touches = old.protocol == new.protocol
                && old.first <= new.last.saturating_add(1)
                && new.first <= old.last.saturating_add(1);
            if touches {
                new.first = new.first.min(old.first);
                new.last = new.last.max(old.last);
            }
            !touches
        });
        self.0.insert(self.0.partition_point(|old| *old < new), new);
    }

    pub fn ranges(&self) -> &[PortRange] {
        &self.0
    }

    pub fn contains(&self, protocol: Protocol, port: u16) -> bool {
        let mut ranges = self.0.iter();
        ranges.any(|it| it.protocol == protocol && (it.first..=it.last).contains(&port))
    }

    /// For each network, the ports that are in all of its lists. A result may be empty.
    pub fn common<'a>(lists: impl Iterator<Item = (&'a str, &'a Self)>) -> BTreeMap<String, Self> {
        let mut common = BTreeMap::<String, Self>::new();
        for (network, list) in lists {
            match common.get(network) {
                Some(known) if known == list => None,
                Some(known) => common.insert(network.to_owned(), known.intersection(list)),
                None => common.insert(network.to_owned(), list.clone()),
            };
        }
        common
    }

    fn intersection(&self, other: &Self) -> Self {
        let overlaps = self.0.iter().flat_map(|own| {
            let ranges = other.0.iter().filter(|it| it.protocol == own.protocol);
            ranges.map(|it| PortRange {
                protocol: own.protocol,
                first: own.first.max(it.first),
                last: own.last.min(it.last),
            })
        });
        Self(overlaps.filter(|it| it.first <= it.last).collect())
    }
}

impl FromStr for PortRange {
    type Err = InvalidPorts;

    fn from_str(item: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (ports, protocol) = item.split_once('/').unwrap_or((item, "tcp"));
            let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
            let range = Self {
                protocol: Protocol::from_keyword(protocol)?,
                first: first.parse().ok()?,
                last: last.parse().ok()?,
            };
            (1..=range.last).contains(&range.first).then_some(range)
        };
        parse().ok_or_else(|| InvalidPorts::Item(item.chars().take(MAX_QUOTED).collect()))
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}", self.first)?;
        if self.last != self.first {
            write!(f, "-{}", self.last)?;
        }
        match self.protocol {
            Protocol::Tcp => Ok(()),
            protocol => write!(f, "/{}", protocol.keyword()),
        }
    }
}

impl fmt::Display for InvalidPorts {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Self::Item(item) => write!(
                f,
                "{item:?} is not valid in a network's ports: write numbers from 1 to 65535, as in 5432, 8000-8099 or 53/udp"
            ),
            Self::TooMany(count) => write!(
                f,
                "a network's ports can have at most {MAX_ITEMS} items, not {count}: combine them into ranges"
            ),
        }
    }
}

impl std::error::Error for InvalidPorts {}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(list: &str) -> Result<PortList, InvalidPorts> {
        PortList::parse(list.split(','))
    }

    #[test]
    fn equal_sets_of_ports_are_equal_lists() {
        assert_eq!(parse("53/UDP, 82,80/tcp,81,70-80"), parse("70-82,53/udp"));
        let both = parse("80-90,53/udp,443").unwrap();
        let both = both.intersection(&parse("53,85-500").unwrap());
        assert_eq!(Ok(both), parse("85-90,443"));
    }

    #[test]
    fn invalid_item_is_named() {
        for item in ["", "0", "65536", "9-8", "80/icmp", "http", "80:80", "1-2-3"] {
            let expected = Err(InvalidPorts::Item(item.to_owned()));
            assert_eq!(parse(&format!("22,{item}")), expected);
        }
        assert_eq!(parse(&["1"; 33].join(",")), Err(InvalidPorts::TooMany(33)));
    }
}
