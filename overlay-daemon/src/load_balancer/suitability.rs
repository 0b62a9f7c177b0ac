//! How suitable this node is as a holder. A node takes over the addresses of a less suitable
//! holder.
//!
//! When the API server goes down for everyone, nodes notice the outage and the recovery at
//! different times, and that must not move any address. A node therefore preempts nobody from the
//! moment it loses the server until a while after it returns. It also offers up its own addresses
//! only once the outage has lasted a while.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// How long a loss or return of the API server must last before it counts. This exceeds the spread
/// in when nodes notice either event.
const SETTLING_TIME: Duration = Duration::from_secs(30);

/// What makes a node less suitable, in order of increasing severity. Heartbeats carry the variant's
/// index, so the order is also part of the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Handicap {
    #[default]
    None,
    Cordoned,
    /// The node's endpoints may be outdated.
    WithoutApiServer,
}

/// The handicap of this node in its two roles.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Suitability {
    /// The handicap advertised in our heartbeats.
    pub as_holder: Handicap,
    /// The handicap that we compare with other nodes' heartbeats.
    pub as_successor: Handicap,
}

/// The state of the API server watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    /// The first lists are incomplete.
    Starting,
    Working,
    Failing,
}

/// Derives the [`Suitability`] from how the [`Contact`] changes over time.
#[derive(Debug, Default)]
pub(super) struct ContactHistory {
    /// When contact was lost, or `None` while it works.
    missing_since: Option<Instant>,
    last_failure: Option<Instant>,
}

impl ContactHistory {
    /// Records the current contact and returns the suitability. `other` is any handicap unrelated
    /// to the API server.
    pub fn update(&mut self, contact: Contact, other: Handicap, now: Instant) -> Suitability {
        if contact == Contact::Working {
            self.missing_since = None;
        } else if self.missing_since.is_none() {
            self.missing_since = Some(now);
        }
        if contact == Contact::Failing {
            self.last_failure = Some(now);
        }
        let is_recent = |time: Instant| now < time + SETTLING_TIME;
        let is_long_missing = self.missing_since.is_some_and(|time| !is_recent(time));
        let is_unsettled = self.missing_since.is_some() || self.last_failure.is_some_and(is_recent);
        let mut suitability = Suitability {
            as_holder: other,
            as_successor: other,
        };
        if is_long_missing {
            suitability.as_holder = Handicap::WithoutApiServer;
        }
        if is_unsettled {
            suitability.as_successor = Handicap::WithoutApiServer;
        }
        suitability
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// The first second in which the successor would take the addresses, if the two nodes lack the
    /// API server at these times.
    fn takeover(holder: Range<u64>, successor: Range<u64>) -> Option<u64> {
        let start = Instant::now();
        let mut nodes = [holder, successor].map(|outage| (outage, ContactHistory::default()));
        (0..300).find(|second| {
            let [holder, successor] = nodes.each_mut().map(|(outage, history)| {
                let contact = if outage.contains(second) {
                    Contact::Failing
                } else {
                    Contact::Working
                };
                history.update(
                    contact,
                    Handicap::None,
                    start + Duration::from_secs(*second),
                )
            });
            successor.as_successor < holder.as_holder
        })
    }

    #[test]
    fn only_a_lasting_outage_of_the_holder_alone_moves_addresses() {
        assert_eq!(takeover(10..200, 0..0), Some(40));
        assert_eq!(takeover(10..35, 0..0), None);
        assert_eq!(takeover(10..200, 35..175), None);
        assert_eq!(takeover(10..300, 10..100), Some(129));
    }
}
