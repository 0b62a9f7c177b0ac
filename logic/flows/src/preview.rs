//! The recorded connections whose verdict a proposal would change.
//!
//! Each flow is replayed twice, with the current policies and with the proposed ones. Where the
//! results differ, flows with the same ends and port are combined into one [`Change`].

mod selectors;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

use policy::Decision;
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
    /// The connections that are currently allowed, but would be refused.
    pub refused: Vec<Change>,
    /// The connections that are currently refused, but would be allowed.
    pub allowed: Vec<Change>,
    /// The number of recorded flows.
    pub flows: usize,
    /// Warnings about selectors that match nothing, and about connection attempts that were left
    /// out.
    pub warnings: Vec<String>,
    /// The records that the preview is based on.
    pub basis: Basis,
}

/// The connections between one client and one port of a server, whatever their recorded verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Change {
    /// The flow, with the verdict and reason that it would have after the change.
    #[serde(flatten)]
    pub flow: Flow,
    /// Why the current policies allow or refuse these connections.
    pub current_reason: Reason,
}

impl Preview {
    /// Evaluates each flow against both the current and the proposed policies. `pods` are the pods
    /// that currently exist.
    pub fn new(
        proposal: &Proposal,
        objects: &Objects,
        pods: &[Arc<Pod>],
        listing: &Listing,
    ) -> Self {
        let mut warnings = selectors::unmatched(proposal, objects, pods, listing);
        let pods = CurrentPods::new(pods);
        let mut current = Replay::new(objects, &pods);
        let mut proposed = Replay::new(&proposal.result(objects), &pods);
        let mut changes = ChangeList::default();
        let mut unanswered = 0;
        for flow in listing
            .flows
            .iter()
            .filter(|flow| depends_on_policies(flow))
        {
            let before = current.decide(flow);
            let after = proposed.decide(flow);
            if before.is_allowed() == after.is_allowed() {
                continue;
            }
            // Refusing an attempt that no server has accepted breaks nothing.
            if flow.unanswered && before.is_allowed() {
                unanswered += 1;
                continue;
            }
            changes.add(flow, &before, &after);
        }
        if unanswered > 0 {
            warnings.push(format!(
                "also refused, but never accepted by the server: {}",
                count(unanswered, "flow")
            ));
        }
        let is_refused = |change: &Change| change.flow.verdict == Verdict::Refused;
        let (refused, allowed) = changes.all.into_iter().partition(is_refused);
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

/// The changes, in order of first appearance.
#[derive(Default)]
struct ChangeList<'a> {
    all: Vec<Change>,
    /// The position of each change in `all`.
    positions: HashMap<ChangeKey<'a>, usize>,
}

/// What the flows of one [`Change`] have in common.
#[derive(PartialEq, Eq, Hash)]
struct ChangeKey<'a> {
    client: Identity<'a>,
    server: Identity<'a>,
    masqueraded_by: Option<Identity<'a>>,
    protocol: u8,
    port: Option<u16>,
    new_verdict: Verdict,
}

/// The address of an end, and the UID of its pod.
type Identity<'a> = (IpAddr, Option<&'a str>);

impl<'a> ChangeList<'a> {
    /// Adds a flow, with its decisions under the current (`before`) and proposed (`after`)
    /// policies.
    fn add(&mut self, flow: &'a Flow, before: &Decision, after: &Decision) {
        let new_verdict = if after.is_allowed() {
            Verdict::Allowed
        } else {
            Verdict::Refused
        };
        let key = ChangeKey {
            client: identity(&flow.client),
            server: identity(&flow.server),
            masqueraded_by: flow.masqueraded_by.as_deref().map(identity),
            protocol: flow.protocol,
            port: flow.port,
            new_verdict,
        };
        match self.positions.entry(key) {
            Entry::Occupied(position) => {
                let sum = &mut self.all[*position.get()].flow;
                sum.count = sum.count.saturating_add(flow.count);
                sum.first = sum.first.min(flow.first);
                sum.last = sum.last.max(flow.last);
            }
            Entry::Vacant(position) => {
                position.insert(self.all.len());
                self.all.push(Change {
                    flow: Flow {
                        verdict: new_verdict,
                        reason: Reason::from(after),
                        ..flow.clone()
                    },
                    current_reason: Reason::from(before),
                });
            }
        }
    }
}

/// Whether policies can change a flow's verdict. No policy can allow what a guard drops, or refuse
/// what a node sends to its own pods.
pub(crate) fn depends_on_policies(flow: &Flow) -> bool {
    flow.reason.guard.is_none() && !flow.is_from_own_node()
}

fn identity(end: &End) -> Identity<'_> {
    (end.address, end.pod.as_ref().map(|pod| &*pod.uid))
}
