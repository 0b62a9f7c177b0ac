//! What one node contributes to the flows of a cluster.

use jiff::{SignedDuration, Timestamp};

use crate::flow::Flow;
use crate::listing::Coverage;
use crate::tenancy::Tenancy;

/// The maximum difference between the times at which two nodes record the same connection.
pub const CLOCK_TOLERANCE: SignedDuration = SignedDuration::from_secs(2);

/// The flows and pods of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeReport {
    /// The node, and how complete its flows are.
    pub coverage: Coverage,
    pub flows: Vec<Flow>,
    /// The node's open connections, if they were requested.
    pub open: Vec<Flow>,
    /// The node's pods, used to name addresses in other nodes' flows.
    pub tenancies: Vec<Tenancy>,
}

impl NodeReport {
    /// Adds an offset to the times of the coverage, the recorded flows and the tenancies. Open
    /// connections get their time when reports are merged.
    pub fn shift(&mut self, offset: SignedDuration) {
        let shift = |time: &mut Timestamp| *time = shifted(*time, offset);
        let coverage = &mut self.coverage;
        shift(&mut coverage.since);
        shift(&mut coverage.until);
        for gap in &mut coverage.gaps {
            shift(&mut gap.from);
            shift(&mut gap.to);
        }
        for departure in &mut coverage.departures {
            shift(&mut departure.time);
        }
        if let Some(time) = &mut coverage.last_omission {
            shift(time);
        }
        if let Some(time) = &mut coverage.oldest_pod {
            shift(time);
        }
        for flow in &mut self.flows {
            shift(&mut flow.first);
            shift(&mut flow.last);
        }
        for tenancy in &mut self.tenancies {
            shift(&mut tenancy.from);
            if let Some(time) = &mut tenancy.until {
                shift(time);
            }
        }
    }
}

/// Adds an offset to a time, saturating at the limits of `Timestamp`.
pub fn shifted(time: Timestamp, offset: SignedDuration) -> Timestamp {
    // The addition fails only for spans with calendar units, which a duration never has.
    time.saturating_add(offset).unwrap_or(time)
}
