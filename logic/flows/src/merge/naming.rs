//! Fills in the pods that only their own node can identify.
//!
//! A [`Tenancy`]'s times come from the clock of the pod's node, whereas a flow's times may come
//! from another node's clock.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use jiff::Timestamp;

use crate::end::{End, Pod};
use crate::flow::Flow;
use crate::node_report::{CLOCK_TOLERANCE, shifted};
use crate::tenancy::Tenancy;

/// The periods in which pods had addresses, by node and address.
#[derive(Debug, Default)]
pub struct Tenancies(HashMap<(Arc<str>, IpAddr), Vec<Tenancy>>);

impl Tenancies {
    /// Adds the pods of a node.
    pub fn add(&mut self, node: &Arc<str>, tenancies: Vec<Tenancy>) {
        for tenancy in tenancies {
            let key = (node.clone(), tenancy.address);
            self.0.entry(key).or_default().push(tenancy);
        }
    }

    /// Fills in a flow's missing pods, where they can be identified with certainty.
    pub fn name(&self, flow: &mut Flow) {
        for end in [&mut flow.client, &mut flow.server] {
            if end.pod.is_none() && !end.is_node {
                end.pod = self.only_pod(end, flow.first, flow.last);
            }
        }
    }

    /// The pod that had `end`'s address for the whole period from `first` to `last`. `None` if
    /// there is no such pod, or if clock skew means it could have been another pod.
    fn only_pod(&self, end: &End, first: Timestamp, last: Timestamp) -> Option<Arc<Pod>> {
        let tenancies = self.0.get(&(end.node.clone()?, end.address))?;
        // Both tests allow for clock skew in the tenancy's favour.
        let has_begun = |tenancy: &Tenancy, time| tenancy.from <= shifted(time, CLOCK_TOLERANCE);
        let has_ended = |tenancy: &Tenancy, time| {
            tenancy
                .until
                .is_some_and(|until| until < shifted(time, -CLOCK_TOLERANCE))
        };
        let mut possible = tenancies
            .iter()
            .filter(|tenancy| has_begun(tenancy, last) && !has_ended(tenancy, first));
        let tenancy = possible.next()?;
        // Allow no skew at the start, because the node may have forgotten the previous pod.
        let is_certain = tenancy.from <= first
            && !has_ended(tenancy, last)
            && possible.all(|other| other.pod.uid == tenancy.pod.uid);
        is_certain.then(|| tenancy.pod.clone())
    }
}
