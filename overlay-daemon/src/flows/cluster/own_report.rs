//! What this node contributes to the flows of the cluster.

use ::flows::{Coverage, Filter, NodeReport};

use super::messages::PeerRequest;
use crate::core::State;
use crate::flows::{open, recorder};

/// The flows of this node in the request's period, and its current pods, each with the time since which it has its
/// address (a *tenancy*). The result is never `None`, because the listing of a node has exactly one coverage.
pub(super) async fn collect(state: &State, request: PeerRequest) -> Option<NodeReport> {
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
    let mut listing = recorder::listing(state, &filter).await;
    // The asking node compares this time with the beginning of the records, to tell whether they cover the life of each
    // pod.
    let oldest_pod = if request.open {
        tenancies.iter().map(|tenancy| tenancy.from).min()
    } else {
        None
    };
    Some(NodeReport {
        coverage: Coverage {
            open: has_all_open,
            oldest_pod,
            ..listing.nodes.pop()?
        },
        flows: listing.flows,
        open,
        tenancies,
    })
}
