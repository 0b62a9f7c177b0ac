//! Tracks how this installation entered its cluster, which determines whether it may take a
//! configured seat.
//!
//! A *founder* took a configured seat without having any state, as the electors of a new cluster
//! do. If the cluster turns out not to be new, the founder is missing that seat's grants.

use crate::interface::Arrival;
use crate::node::Reach;
use crate::record::Record;

#[derive(Debug)]
pub struct Installation {
    arrival: Arrival,
    is_founder: bool,
}

impl Installation {
    pub fn new(arrival: Arrival) -> Self {
        Self {
            arrival,
            is_founder: false,
        }
    }

    pub fn arrival(&self) -> Arrival {
        self.arrival
    }

    pub fn become_founder(&mut self) {
        self.is_founder = true;
    }

    /// Returns whether the record proves to a founder that its cluster isn't new, because it comes
    /// from an older installation that owned a slot at this node's address. If so, sets the arrival
    /// to [`Arrival::Lost`].
    pub fn detect_lost_state(&mut self, own: &Record, record: &Record) -> bool {
        let is_predecessor = self.is_founder
            && record.key != own.key
            && record.slot.is_some()
            && record.session < own.session
            && record.reach() != Reach::Hidden
            && record.address == own.address
            && record.is_signed();
        if is_predecessor {
            self.is_founder = false;
            self.arrival = Arrival::Lost;
        }
        is_predecessor
    }
}
