//! Which peers answer probes through the overlay. Such peers are kept even if the membership source
//! has lost them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct AnsweringPeers {
    current: BTreeSet<String>,
    /// When the other peers stopped answering.
    lost: BTreeMap<String, Duration>,
}

impl AnsweringPeers {
    /// Replaces the set of answering peers. All times are on the monotonic clock.
    pub fn update(&mut self, current: BTreeSet<String>, now: Duration) {
        let lost = self.current.difference(&current);
        self.lost.extend(lost.map(|name| (name.clone(), now)));
        self.lost.retain(|name, _| !current.contains(name));
        self.current = current;
    }

    pub fn is_answering(&self, name: &str) -> bool {
        self.current.contains(name)
    }

    /// When the peer answered last, if it ever did.
    pub fn last_answer(&self, name: &str, now: Duration) -> Option<Duration> {
        if self.is_answering(name) {
            Some(now)
        } else {
            self.lost.get(name).copied()
        }
    }
}
