//! The order in which a pod that has used up its share of the memory loses its resolutions.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use policy::Domains;

use super::entry::Entry;

/// The time in which a pod connects after an answer.
pub const MIN_AGE: Duration = Duration::from_secs(1);

/// A resolution that may be evicted.
pub struct Candidate {
    pub address: IpAddr,
    /// The position within the entry of the address.
    pub position: usize,
    pub size: usize,
    worth: Worth,
    received: Instant,
}

/// In the order of eviction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Worth {
    Expired,
    /// A changed rule may need the name for an open connection.
    ExpiredButOpen,
    /// No rule allows the name.
    Unmatched,
    /// Another name keeps the address open for at least as long.
    Redundant,
    Granting,
}

/// The least valuable first, and among equal ones the oldest.
pub fn candidates(
    entries: &BTreeMap<IpAddr, Entry>,
    lists: &[Arc<Domains>],
    now: Instant,
    is_open: impl Fn(IpAddr) -> bool,
) -> Vec<Candidate> {
    let mut candidates = Vec::new();
    for (address, entry) in entries {
        let has_connection = is_open(*address);
        let granting = entry.granting(lists);
        for (position, one) in entry.resolutions.iter().enumerate() {
            let is_granting = granting.contains(&position);
            if now < one.received + MIN_AGE || (has_connection && is_granting) {
                continue;
            }
            let worth = match one.expiry {
                None if has_connection => Worth::ExpiredButOpen,
                None => Worth::Expired,
                Some(_) if is_granting => Worth::Granting,
                Some(_) if lists.iter().any(|list| list.match_any(&one.names)) => Worth::Redundant,
                Some(_) => Worth::Unmatched,
            };
            candidates.push(Candidate {
                address: *address,
                position,
                size: one.size(),
                worth,
                received: one.received,
            });
        }
    }
    candidates.sort_by_key(|candidate| (candidate.worth, candidate.received));
    candidates
}
