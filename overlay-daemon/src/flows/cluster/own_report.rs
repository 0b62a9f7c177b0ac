//! This node's contribution to a cluster-wide listing.

use std::sync::Arc;

use ::flows::{Coverage, Filter, NodeReport};

use super::messages::PeerRequest;
use crate::core::State;
use crate::flows::records::SharedRecords;
use crate::flows::{open, recorder};

/// Collects this node's flows in the requested period, and its current pods' tenancies.
pub(super) async fn collect(state: &State, request: PeerRequest) -> NodeReport {
    let filter = Filter {
        since: request.since,
        until: request.until,
        ..Filter::default()
    };
    let (open, has_all_open) = if request.open {
        open::flows(state).await
    } else {
        (Vec::new(), false)
    };
    let tenancies = recorder::tenancies(state).await;
    let (flows, coverage) = state.shared::<SharedRecords>().snapshot(&filter);
    // The asking node compares this time with the start of the records to see whether they cover
    // every pod's lifetime.
    let oldest_pod = if request.open {
        tenancies.iter().map(|tenancy| tenancy.from).min()
    } else {
        None
    };
    NodeReport {
        coverage: Coverage {
            open: has_all_open,
            oldest_pod,
            ..coverage
        },
        flows: flows.into_iter().map(Arc::unwrap_or_clone).collect(),
        open,
        tenancies,
    }
}
