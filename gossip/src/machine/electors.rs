//! Whether the electors are available, long before the claim of this node depends on it.

use super::Machine;
use crate::interface::{Electors, Time};
use crate::node::Liveness;

impl Machine {
    /// See [`crate::Gossip::electors`].
    pub fn electors(&self, now: Time) -> Electors {
        let mut missing = self.settings.electors.clone();
        for member in self.nodes().filter(|it| it.state != Liveness::Down) {
            missing.retain(|elector| !member.node.endpoints.contains(&elector.ip()));
        }
        Electors {
            count: self.settings.electors.len(),
            missing,
            is_confirmation_overdue: self.owner.is_confirmation_overdue(now.monotonic),
        }
    }
}
