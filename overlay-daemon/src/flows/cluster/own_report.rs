//! What this node contributes to the flows of the cluster.

use ::flows::{Coverage, Filter, NodeReport};

use super::messages::Request;
use crate::core::State;
use crate::flows::{open, recorder};

/// `None` if the daemon is about to exit.
pub(super) async fn collect(state: &State, request: Request) -> Option<NodeReport> {
    let filter = Filter {
        since: request.since,
        until: request.until,
        ..Filter::default()
    };
    let (open, has_all_open) = if request.open {
        open::flows(state).await
    } else {
        Default::default()
    };
    let tenancies = recorder::tenancies(state).await;
    let mut listing = recorder::listing(state, &filter).await;
    let oldest_pod = tenancies
        .iter()
        .map(|tenancy| tenancy.from)
        .min()
        .filter(|_| request.open);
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
