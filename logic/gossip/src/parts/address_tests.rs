//! Tests, on the driver's request, whether peers can be reached at their underlay addresses from
//! where this node is now. Only the signed answer to a ping that was sent after the request counts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::interface::Time;

#[derive(Debug, Default)]
pub struct AddressTests {
    pending: BTreeSet<IpAddr>,
    answered: BTreeSet<IpAddr>,
    /// When the tests began, in seconds on the monotonic clock.
    since: u64,
}

impl AddressTests {
    pub fn new(addresses: BTreeSet<IpAddr>, now: Time) -> Self {
        Self {
            pending: addresses,
            answered: BTreeSet::new(),
            since: now.monotonic.as_secs(),
        }
    }

    /// Notes the answer to a ping that was sent to `address` in the second `sent`.
    pub fn note_answer(&mut self, address: IpAddr, sent: u64) {
        if sent >= self.since && self.pending.remove(&address) {
            self.answered.insert(address);
        }
    }

    pub fn pending(&self) -> &BTreeSet<IpAddr> {
        &self.pending
    }

    pub fn answered(&self) -> &BTreeSet<IpAddr> {
        &self.answered
    }
}
