//! What one node contributes to the flows of a cluster.

use jiff::{SignedDuration, Timestamp};

use crate::flow::Flow;
use crate::listing::Coverage;
use crate::tenancy::Tenancy;

/// By how much the times may differ at which two nodes record a connection.
pub const CLOCK_TOLERANCE: SignedDuration = SignedDuration::from_secs(2);

/// The flows and pods of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeReport {
    /// The node.
    pub coverage: Coverage,
    /// What it has recorded.
    pub flows: Vec<Flow>,
    /// Its open connections, on request.
    pub open: Vec<Flow>,
    /// Its pods, for the flows of nodes that have no names for them.
    pub tenancies: Vec<Tenancy>,
}

impl NodeReport {
    /// Adds an offset to all times.
    pub fn shift(&mut self, offset: SignedDuration) {
        let Coverage {
            since,
            until,
            gaps,
            last_omission,
            departures,
            oldest_pod,
            ..
        } = &mut self.coverage;
        let gaps = gaps.iter_mut().flat_map(|gap| [&mut gap.from, &mut gap.to]);
        let flows = self
            .flows
            .iter_mut()
            .flat_map(|flow| [&mut flow.first, &mut flow.last]);
        let tenancies = self.tenancies.iter_mut();
        let tenancies =
            tenancies.flat_map(|tenancy| tenancy.until.iter_mut().chain([&mut tenancy.from]));
        let others = departures
            .iter_mut()
            .map(|departure| &mut departure.time)
            .chain(last_omission)
            .chain(oldest_pod);
        for time in gaps
            .chain(others)
            .chain([since, until])
            .chain(flows)
            .chain(tenancies)
        {
            *time = shifted(*time, offset);
        }
    }
}

/// The sum, within the range of times.
pub fn shifted(time: Timestamp, offset: SignedDuration) -> Timestamp {
    time.saturating_add(offset).unwrap_or(time)
}
