//! The recorded connections whose verdict a proposal would change.

mod selectors;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

use serde::Serialize;

use crate::basis::Basis;
use crate::end::{End, Pod};
use crate::flow::{Flow, Reason, Verdict};
use crate::listing::Listing;
use crate::objects::{CurrentPods, Objects};
use crate::proposal::Proposal;
use crate::replay::Replay;
use crate::wording::count;

/// What added, changed and deleted policies would do to the recorded connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Preview {
    /// The policies that would be added or replaced.
    pub applied: Vec<String>,
    /// The policies that would be deleted.
    pub deleted: Vec<String>,
    /// The connections that the current policies allow, and the proposed ones refuse.
    pub refused: Vec<Change>,
    /// The connections that the current policies refuse, and the proposed ones allow.
    pub allowed: Vec<Change>,
    /// The number of recorded flows.
    pub flows: usize,
    /// Selectors that match nothing, and attempts that are left out.
    pub warnings: Vec<String>,
    /// What has been recorded.
    pub basis: Basis,
}

/// The connections between one client and one port of a server, whatever their recorded verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Change {
    /// With the verdict and the reason after the change.
    #[serde(flatten)]
    pub flow: Flow,
    /// What decides about them with the current policies.
    pub current_reason: Reason,
}

impl Preview {
    /// Decides about each flow with the current and with the proposed policies. `pods` are those that exist.
    pub fn new(
        proposal: &Proposal,
        objects: &Objects,
        pods: &[Arc<Pod>],
        listing: &Listing,
    ) -> Self {
        let (mut warnings, mut unanswered) =
            (selectors::unmatched(proposal, objects, pods, listing), 0);
        let pods = CurrentPods::new(pods);
        let mut current = Replay::new(objects, &pods);
        let mut proposed = Replay::new(&proposal.result(objects), &pods);
        let mut changes: Vec<Change> = Vec::new();
        let mut positions = HashMap::new();
        for flow in listing
            .flows
            .iter()
            .filter(|flow| depends_on_policies(flow))
        {
            let (before, after) = (current.decide(flow), proposed.decide(flow));
            if before.is_allowed() == after.is_allowed() {
                continue;
            }
            if flow.unanswered && before.is_allowed() {
                unanswered += 1;
                continue;
            }
            let ends = [identity(&flow.client), identity(&flow.server)];
            let key = (
                ends,
                flow.masqueraded_by.as_deref().map(identity),
                flow.protocol,
                flow.port,
                after.is_allowed(),
            );
            match positions.entry(key) {
                Entry::Occupied(position) => {
                    let Change { flow: sum, .. } = &mut changes[*position.get()];
                    sum.count = sum.count.saturating_add(flow.count);
                    (sum.first, sum.last) = (sum.first.min(flow.first), sum.last.max(flow.last));
                }
                Entry::Vacant(position) => {
                    position.insert(changes.len());
                    let verdict = if after.is_allowed() {
                        Verdict::Allowed
                    } else {
                        Verdict::Refused
                    };
                    changes.push(Change {
                        flow: Flow {
                            verdict,
                            reason: Reason::from(&after),
                            ..flow.clone()
                        },
                        current_reason: Reason::from(&before),
                    });
                }
            }
        }
        warnings.extend((unanswered > 0).then(|| {
            format!(
                "also refused, but never accepted by the server: {}",
                count(unanswered, "flow")
            )
        }));
        let is_refused = |change: &Change| change.flow.verdict == Verdict::Refused;
        let (refused, allowed) = changes.into_iter().partition(is_refused);
        Self {
            applied: proposal.applied.keys().cloned().collect(),
            deleted: proposal.deleted.iter().cloned().collect(),
            refused,
            allowed,
            flows: listing.flows.len(),
            warnings,
            basis: Basis::new(objects, listing, proposal.min_period),
        }
    }
}

/// No policy allows what a guard drops, or refuses what a node sends to its own pods.
pub(crate) fn depends_on_policies(flow: &Flow) -> bool {
    flow.reason.guard.is_none() && !flow.is_from_own_node()
}

fn identity(end: &End) -> (IpAddr, Option<&str>) {
    (end.address, end.pod.as_ref().map(|pod| &*pod.uid))
}
