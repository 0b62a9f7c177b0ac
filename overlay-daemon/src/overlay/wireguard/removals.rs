//! Delays the removal of peers from a WireGuard device.
//!
//! A node that disables encryption withdraws its key while the routes of both nodes still use the
//! tunnel, and while packets are in flight.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::{Duration, Instant};

use netlink::wireguard::{DeviceChange, PublicKey};

/// A device's stale peers, and when each is due for removal.
#[derive(Debug, Default)]
pub(super) struct Removals(BTreeMap<PublicKey, Instant>);

impl Removals {
    /// Filters peer removals out of `changes` until every pass for the last `delay` has requested
    /// them. Remembers when the postponed removals are due.
    pub fn postpone(&mut self, changes: &mut Vec<DeviceChange>, now: Instant, delay: Duration) {
        let known = take(&mut self.0);
        changes.retain(|change| {
            let DeviceChange::RemovePeer(key) = change else {
                return true;
            };
            let due = known.get(key).copied().unwrap_or(now + delay);
            let is_due = due <= now;
            if !is_due {
                self.0.insert(*key, due);
            }
            is_due
        });
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.0.values().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Duration = Duration::from_secs(10);

    fn removes(removals: &mut Removals, now: Instant, delay: Duration) -> bool {
        let mut changes = vec![DeviceChange::SetPort(1), DeviceChange::RemovePeer([1; 32])];
        removals.postpone(&mut changes, now, delay);
        assert!(matches!(changes[0], DeviceChange::SetPort(1)));
        changes.len() == 2
    }

    #[test]
    fn the_delay_begins_again_after_a_peer_has_returned() {
        let (mut removals, start) = (Removals::default(), Instant::now());
        assert!(!removes(&mut removals, start, DELAY));
        assert!(!removes(&mut removals, start + DELAY / 2, DELAY));
        assert_eq!(removals.deadline(), Some(start + DELAY));
        removals.postpone(&mut Vec::new(), start + DELAY / 2, DELAY);
        assert!(!removes(&mut removals, start + DELAY, DELAY));
        assert!(removes(&mut removals, start + 2 * DELAY, DELAY));
        assert_eq!(removals.deadline(), None);
    }

    #[test]
    fn without_a_delay_the_first_pass_removes_a_peer() {
        let mut removals = Removals::default();
        assert!(removes(&mut removals, Instant::now(), Duration::ZERO));
    }
}
