//! The order in which resolutions are evicted when a pod has used up its share of memory.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use policy::Domains;

use super::entry::ResolvedAddress;

/// How long a pod is given to connect after an answer, before the resolution can be evicted.
pub const MIN_AGE: Duration = Duration::from_secs(1);

/// A resolution that may be evicted.
pub struct Candidate {
    pub address: IpAddr,
    /// The resolution's index in the entry for `address`.
    pub position: usize,
    pub size: usize,
    rank: EvictionRank,
    received: Instant,
}

/// How valuable a resolution is to its pod. Earlier variants are evicted first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EvictionRank {
    Expired,
    /// A changed rule may need the name for an open connection.
    ExpiredButOpen,
    /// No rule allows the name.
    Unmatched,
    /// Another name keeps the address open for at least as long.
    Redundant,
    /// A grant depends on the resolution.
    Granting,
}

/// The resolutions that may be evicted, least valuable first and then oldest first. Excludes
/// resolutions that are younger than [`MIN_AGE`] or whose grant an open connection is using.
pub fn candidates(
    entries: &BTreeMap<IpAddr, ResolvedAddress>,
    lists: &[Arc<Domains>],
    now: Instant,
    is_open: impl Fn(IpAddr) -> bool,
) -> Vec<Candidate> {
    let mut candidates = Vec::new();
    for (address, entry) in entries {
        let has_connection = is_open(*address);
        let granting = entry.granting(lists);
        for (position, resolution) in entry.resolutions.iter().enumerate() {
            let is_granting = granting.contains(&position);
            if now < resolution.received + MIN_AGE || (has_connection && is_granting) {
                continue;
            }
            // A resolution without an expiry has expired.
            let rank = match resolution.expiry {
                None if has_connection => EvictionRank::ExpiredButOpen,
                None => EvictionRank::Expired,
                Some(_) if is_granting => EvictionRank::Granting,
                Some(_) if lists.iter().any(|list| list.match_any(&resolution.names)) => {
                    EvictionRank::Redundant
                }
                Some(_) => EvictionRank::Unmatched,
            };
            candidates.push(Candidate {
                address: *address,
                position,
                size: resolution.size(),
                rank,
                received: resolution.received,
            });
        }
    }
    candidates.sort_by_key(|candidate| (candidate.rank, candidate.received));
    candidates
}
