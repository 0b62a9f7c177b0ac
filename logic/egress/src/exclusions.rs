//! The destinations that a Service exempts from its egress address.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use base::IpFamily;
use ipnetwork::IpNetwork;

use crate::constants::{MAX_EXCLUDE_LENGTH, MAX_EXCLUSIONS};
use crate::problem::{ExclusionError, excerpt};

/// A sorted list of distinct CIDRs. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Exclusions(Arc<[IpNetwork]>);

impl Exclusions {
    /// Parses a comma-separated list. One bad entry rejects the whole list.
    pub(crate) fn parse(list: &str) -> Result<Self, ExclusionError> {
        if list.chars().count() > MAX_EXCLUDE_LENGTH {
            return Err(ExclusionError::TooLarge);
        }
        let exclusions = list
            .split(',')
            .map(str::trim)
            .filter(|entry| !entry.is_empty())
            .map(parse_cidr)
            .collect::<Result<Self, _>>()?;
        if exclusions.cidrs().len() > MAX_EXCLUSIONS {
            return Err(ExclusionError::TooLarge);
        }
        Ok(exclusions)
    }

    pub fn cidrs(&self) -> &[IpNetwork] {
        &self.0
    }

    /// The first CIDR that contains `destination`.
    pub fn find(&self, destination: IpAddr) -> Option<IpNetwork> {
        let mut cidrs = self.0.iter().copied();
        cidrs.find(|cidr| cidr.contains(destination))
    }

    /// Whether the list has `0.0.0.0/0` or `::/0` for this family.
    pub(crate) fn covers(&self, family: IpFamily) -> bool {
        let mut cidrs = self.0.iter();
        cidrs.any(|cidr| cidr.prefix() == 0 && IpFamily::of(cidr.ip()) == family)
    }
}

impl FromIterator<IpNetwork> for Exclusions {
    fn from_iter<I: IntoIterator<Item = IpNetwork>>(cidrs: I) -> Self {
        let distinct: BTreeSet<_> = cidrs.into_iter().collect();
        Self(distinct.into_iter().collect())
    }
}

fn parse_cidr(entry: &str) -> Result<IpNetwork, ExclusionError> {
    let Ok(cidr) = entry.parse::<IpNetwork>() else {
        return Err(ExclusionError::NoCidr(excerpt(entry)));
    };
    // `10.0.0.5/8` may be a typo for one host, and must not exempt the whole network.
    if cidr.ip() != cidr.network() {
        return Err(ExclusionError::HostBits(cidr));
    }
    Ok(cidr)
}
