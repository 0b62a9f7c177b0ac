//! Combines the flows of several nodes, so that each connection counts once.
//!
//! A *row* is a flow as reported by one node. A connection between nodes appears in two rows: a
//! *departure* on the node that forwards it, and an *arrival* on the server's node.
//!
//! | from the departure | from the arrival |
//! |---|---|
//! | client, Service, egress policy | server, verdict, ingress policy, guard |
//!
//! Rows do not correspond one to one. A node without a name for an address has one row for all pods
//! that had it, a departure can be allowed at first and refused later, and masquerading gives many
//! clients one address. So `pairing` distributes the counts.

mod matching;
mod naming;
mod pairing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

use jiff::Timestamp;

pub use self::naming::Tenancies;
use crate::end::End;
use crate::flow::{Flow, Verdict};
use crate::listing::{Coverage, Listing};
use crate::node_report::NodeReport;

/// Merges the flows of all reports, in any order. The nodes' clocks must agree to within
/// [`CLOCK_TOLERANCE`](crate::CLOCK_TOLERANCE).
pub fn merge(mut reports: Vec<NodeReport>) -> Listing {
    reports.sort_by(|one, other| one.coverage.node.cmp(&other.coverage.node));
    // The default is never used: without reports, there are no flows.
    let now = reports
        .iter()
        .map(|report| report.coverage.until)
        .max()
        .unwrap_or_default();
    // Each of the three lists has one element for each report.
    let mut nodes = Vec::new();
    let mut recorded = Vec::new();
    let mut open = Vec::new();
    let mut tenancies = Tenancies::default();
    for report in reports {
        tenancies.add(&report.coverage.node, report.tenancies);
        nodes.push(report.coverage);
        recorded.push(report.flows);
        open.push(report.open);
    }
    let mut rows = Rows::new();
    pairing::pair(nodes.iter().zip(recorded), |mut flow| {
        tenancies.name(&mut flow);
        match rows.entry(RowKey::of(&flow)) {
            Entry::Vacant(entry) => {
                entry.insert(Box::new(flow));
            }
            Entry::Occupied(mut entry) => add(entry.get_mut(), flow),
        }
    });
    add_open_connections(&mut rows, &nodes, open, &tenancies, now);
    let mut flows: Vec<Flow> = rows.into_values().map(|flow| *flow).collect();
    flows.sort_by_key(|flow| flow.last);
    Listing {
        flows,
        nodes,
        missing: Vec::new(),
    }
}

/// Adds each node's open connections as flows at time `now`. A flow that was also recorded keeps
/// its count, and is extended to `now`.
fn add_open_connections(
    rows: &mut Rows,
    nodes: &[Coverage],
    mut open: Vec<Vec<Flow>>,
    tenancies: &Tenancies,
    now: Timestamp,
) {
    for flow in open.iter_mut().flatten() {
        flow.first = now;
        flow.last = now;
    }
    // Pairing must not hold back open connections for a later report, because none will complete
    // them. So treat every node as having no history.
    let reporters: Vec<Coverage> = nodes
        .iter()
        .map(|coverage| Coverage {
            node: coverage.node.clone(),
            ..Coverage::default()
        })
        .collect();
    pairing::pair(reporters.iter().zip(open), |mut flow| {
        tenancies.name(&mut flow);
        let row = rows
            .entry(RowKey::of(&flow))
            .or_insert_with(|| Box::new(flow));
        row.last = now;
        // An open connection is one that the server has accepted.
        row.unanswered = false;
    });
}

type Rows = BTreeMap<RowKey, Box<Flow>>;

/// What the connections of one merged flow have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RowKey {
    /// Addresses and UIDs of client and server.
    ends: [(IpAddr, Option<Arc<str>>); 2],
    masqueraded_by: Option<IpAddr>,
    protocol: u8,
    port: Option<u16>,
    verdict: Verdict,
}

impl RowKey {
    fn of(flow: &Flow) -> Self {
        let identity = |end: &End| (end.address, end.pod.as_ref().map(|pod| pod.uid.clone()));
        Self {
            ends: [identity(&flow.client), identity(&flow.server)],
            masqueraded_by: flow.masqueraded_by.as_ref().map(|node| node.address),
            protocol: flow.protocol,
            port: flow.port,
            verdict: flow.verdict,
        }
    }
}

/// Adds the connections of `other` to `row`. The names and the reason come from the more recent of
/// the two.
fn add(row: &mut Flow, mut other: Flow) {
    if other.last > row.last {
        std::mem::swap(row, &mut other);
    }
    row.count = row.count.saturating_add(other.count);
    row.unanswered &= other.unanswered;
    row.first = row.first.min(other.first);
    row.service = row.service.take().or(other.service);
}
