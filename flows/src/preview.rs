//! The recorded connections whose verdict a proposal would change.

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
        let is_refused = |change: &Change| change.flow.verdict == Verdict::Refused;
        let (refused, allowed) = changes.into_iter().partition(is_refused);
        Self {
            applied: proposal.applied.keys().cloned().collect(),
            deleted: proposal.deleted.iter().cloned().collect(),
            refused,
            allowed,
            flows: listing.flows.len(),
            basis: Basis::new(objects, listing),
        }
    }
}

/// No policy allows what a guard drops, or refuses what a node sends to its own pods.
pub(crate) fn depends_on_policies(flow: &Flow) -> bool {
    let (client, server) = (&flow.client, &flow.server);
    let is_direct = flow.masqueraded_by.is_none();
    let is_from_own_node = client.is_node && client.node.is_some() && client.node == server.node;
    flow.reason.guard.is_none() && !(is_from_own_node && is_direct)
}

fn identity(end: &End) -> (IpAddr, Option<&str>) {
    (end.address, end.pod.as_ref().map(|pod| &*pod.uid))
}
