//! What this node contributes to the flows of the cluster.

use ::flows::{Filter, NodeReport};

use super::messages::Period;
use crate::core::State;
use crate::flows::recorder;

/// `None` if the daemon is about to exit.
pub(super) async fn collect(state: &State, period: Period) -> Option<NodeReport> {
    let filter = Filter {
        since: period.since,
        until: period.until,
        ..Filter::default()
    };
    let mut listing = recorder::listing(state, &filter).await;
    Some(NodeReport {
        coverage: listing.nodes.pop()?,
        flows: listing.flows,
        tenancies: recorder::tenancies(state).await,
    })
}
