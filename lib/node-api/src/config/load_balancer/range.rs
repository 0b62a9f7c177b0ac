//! Consecutive addresses, written as a CIDR or as `FIRST-LAST`.

use std::fmt;
use std::net::IpAddr;

use base::{IpFamily, address_number};
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

/// At least one address, all of one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AddressRange {
    first: IpAddr,
    last: IpAddr,
    /// The prefix length, if it was written as a CIDR.
    prefix: Option<u8>,
}

impl AddressRange {
    pub fn first(&self) -> IpAddr {
        self.first
    }

    pub fn last(&self) -> IpAddr {
        self.last
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        (self.first..=self.last).contains(&address)
    }

    /// The address after `address`, if that is in the range.
    pub fn after(&self, address: IpAddr) -> Option<IpAddr> {
        (self.first..self.last)
            .contains(&address)
            .then(|| IpFamily::of(address).address(address_number(address) + 1))
    }

    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// The fewest CIDRs that contain exactly these addresses.
    pub fn networks(&self) -> impl Iterator<Item = IpNetwork> {
        let (first, last) = (address_number(self.first), address_number(self.last));
        base::networks_between(IpFamily::of(self.first), first, last).into_iter()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum InvalidRange {
    #[error(
        "{0:?} is not a range of addresses: write it as 192.0.2.16/28, 192.0.2.7/32 or 192.0.2.10-192.0.2.19"
    )]
    Syntax(String),
    #[error("{0:?} has host bits: write {1}/{2}, or FIRST-LAST")]
    HostBits(String, IpAddr, u8),
    #[error("{0:?} has addresses of both families: write one range for each")]
    MixedFamilies(String),
    #[error("{0:?} ends before it begins: write {1}-{2}")]
    Reversed(String, IpAddr, IpAddr),
}

impl TryFrom<String> for AddressRange {
    type Error = InvalidRange;

    fn try_from(text: String) -> Result<Self, InvalidRange> {
        let Some((first, last)) = text.split_once('-') else {
            return match text.trim().parse::<IpNetwork>() {
                Ok(network) if network.ip() != network.network() => Err(InvalidRange::HostBits(
                    text,
                    network.network(),
                    network.prefix(),
                )),
                Ok(network) if text.contains('/') => Ok(network.into()),
                _ => Err(InvalidRange::Syntax(text)),
            };
        };
        let Ok(first) = first.trim().parse::<IpAddr>() else {
            return Err(InvalidRange::Syntax(text));
        };
        let Ok(last) = last.trim().parse::<IpAddr>() else {
            return Err(InvalidRange::Syntax(text));
        };
        if first.is_ipv4() != last.is_ipv4() {
            Err(InvalidRange::MixedFamilies(text))
        } else if first > last {
            Err(InvalidRange::Reversed(text, last, first))
        } else {
            Ok(Self {
                first,
                last,
                prefix: None,
            })
        }
    }
}

impl From<IpNetwork> for AddressRange {
    fn from(network: IpNetwork) -> Self {
        Self {
            first: network.network(),
            last: network.broadcast(),
            prefix: Some(network.prefix()),
        }
    }
}

impl From<AddressRange> for String {
    fn from(range: AddressRange) -> Self {
        range.to_string()
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix {
            Some(prefix) => write!(f, "{}/{prefix}", self.first),
            None => write!(f, "{}-{}", self.first, self.last),
        }
    }
}
