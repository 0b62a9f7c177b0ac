//! The electors' answers to this node's current attempt to claim a slot. They tell the owner
//! whether, and as of when, a majority has reserved the slot.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

#[derive(Debug)]
struct Answer {
    /// Node name of the elector.
    elector: String,
    /// When the answered claim was sent.
    sent: Duration,
    granted: bool,
    /// Whether the elector has promised to keep the grant.
    is_promise: bool,
}

/// The newest answer of each elector, by its configured address.
#[derive(Debug, Default)]
pub struct Answers(HashMap<SocketAddr, Answer>);

impl Answers {
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Keeps only the answers from `addresses`.
    pub fn retain(&mut self, addresses: &[SocketAddr]) {
        self.0.retain(|address, _| addresses.contains(address));
    }

    /// Stores the answer to the claim sent at `sent`, unless a newer one is known.
    pub fn insert(&mut self, address: SocketAddr, elector: &str, sent: Duration, granted: bool) {
        let known = self.0.get(&address);
        if known.is_some_and(|known| known.sent > sent) {
            return;
        }
        let answer = Answer {
            elector: elector.to_owned(),
            sent,
            granted,
            is_promise: false,
        };
        self.0.insert(address, answer);
    }

    /// Marks the stored answer to the claim sent at `sent` as a promise. Call this after `insert`.
    /// If `insert` kept a newer answer, nothing is marked.
    pub fn mark_promise(&mut self, address: SocketAddr, sent: Duration) {
        if let Some(answer) = self.0.get_mut(&address) {
            answer.is_promise |= answer.granted && answer.sent == sent;
        }
    }

    /// Number of electors that have promised to keep the grant. Two addresses of one elector count
    /// once.
    pub fn promises(&self) -> usize {
        let promises = self.0.values().filter(|answer| answer.is_promise);
        let electors: BTreeSet<&str> = promises.map(|answer| &*answer.elector).collect();
        electors.len()
    }

    /// Whether any elector granted a claim without a promise. If `after` is set, only claims sent
    /// after that time count.
    pub fn lacks_promise(&self, after: Option<Duration>) -> bool {
        self.0.values().any(|answer| {
            let counts = after.is_none_or(|after| answer.sent > after);
            counts && answer.granted && !answer.is_promise
        })
    }

    /// Number of electors that denied the slot.
    pub fn denials(&self) -> usize {
        self.0.values().filter(|answer| !answer.granted).count()
    }

    pub fn any_granted(&self) -> bool {
        self.0.values().any(|answer| answer.granted)
    }

    /// Returns the send time of the `k`-th newest granted claim. At least `k` electors have
    /// reserved the slot since then. An elector with two addresses counts once.
    pub fn confirmed_by(&self, k: usize) -> Option<Duration> {
        let mut newest: BTreeMap<&str, Duration> = BTreeMap::new();
        for answer in self.0.values().filter(|answer| answer.granted) {
            let sent = newest.entry(&answer.elector).or_default();
            *sent = answer.sent.max(*sent);
        }
        let mut sent: Vec<Duration> = newest.into_values().collect();
        sent.sort_unstable_by(|a, b| b.cmp(a));
        sent.get(k.checked_sub(1)?).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn address(n: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, n], 1))
    }

    #[test]
    fn confirmation_time_is_the_kth_newest_confirmation() {
        let mut answers = Answers::default();
        assert_eq!(answers.confirmed_by(1), None);
        answers.insert(address(1), "a", 5 * SECOND, true);
        answers.insert(address(2), "b", 3 * SECOND, true);
        answers.insert(address(3), "c", 9 * SECOND, false);
        assert_eq!(answers.confirmed_by(2), Some(3 * SECOND));
        assert_eq!(answers.confirmed_by(3), None);
        assert_eq!(answers.denials(), 1);
        // An answer to an older claim is ignored.
        answers.insert(address(3), "c", 8 * SECOND, true);
        assert_eq!(answers.confirmed_by(3), None);
        answers.insert(address(3), "c", 10 * SECOND, true);
        assert_eq!(
            (answers.confirmed_by(2), answers.confirmed_by(3)),
            (Some(5 * SECOND), Some(3 * SECOND))
        );
    }

    #[test]
    fn elector_with_two_addresses_counts_once() {
        let mut answers = Answers::default();
        answers.insert(address(1), "a", SECOND, true);
        answers.insert(address(2), "a", SECOND, true);
        assert_eq!(
            (answers.confirmed_by(1), answers.confirmed_by(2)),
            (Some(SECOND), None)
        );
    }
}
