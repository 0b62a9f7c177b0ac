//! Combines the flows of several nodes, so that each connection counts once.
//!
//! A connection between nodes is recorded twice: as a departure by the node that forwards it, and as an arrival by the server's node.
//!
//! | from the departure | from the arrival |
//! |---|---|
//! | client, Service, egress policy | server, verdict, ingress policy, guard |
//!
//! Rows do not correspond one to one. A node without a name for an address has one row for all pods that had it, a departure can be
//! allowed at first and refused later, and masquerading gives many clients one address. So `pairing` distributes the counts.

mod matching;
mod naming;
mod pairing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;

pub use self::naming::Tenancies;
use crate::end::End;
use crate::flow::{Flow, Verdict};
use crate::listing::{Coverage, Listing};
use crate::node_report::NodeReport;

/// The flows of all reports, whose clocks must agree within [`CLOCK_TOLERANCE`](crate::CLOCK_TOLERANCE). The order of the reports
/// does not matter.
pub fn merge(mut reports: Vec<NodeReport>) -> Listing {
    reports.sort_by(|a, b| a.coverage.node.cmp(&b.coverage.node));
    let (mut nodes, mut flows, mut tenancies) = (Vec::new(), Vec::new(), Tenancies::default());
    let now = reports
        .iter()
        .map(|report| report.coverage.until)
        .max()
        .unwrap_or_default();
    let (mut present, mut open) = (Vec::new(), Vec::new());
    for report in reports {
        // No later report completes an open connection.
        present.push(Coverage {
            node: report.coverage.node.clone(),
            ..Coverage::default()
        });
        open.push(
            report
                .open
                .into_iter()
                .map(|flow| Flow {
                    first: now,
                    last: now,
                    ..flow
                })
                .collect(),
        );
        tenancies.add(&report.coverage.node, report.tenancies);
        flows.push(report.flows);
        nodes.push(report.coverage);
    }
    let mut rows = BTreeMap::new();
    pairing::pair(nodes.iter().zip(flows), |mut flow| {
        tenancies.name(&mut flow);
        match rows.entry(RowKey::of(&flow)) {
            Entry::Vacant(entry) => _ = entry.insert(Box::new(flow)),
            Entry::Occupied(mut entry) => add(entry.get_mut(), flow),
        }
    });
    pairing::pair(present.iter().zip(open), |mut flow| {
        tenancies.name(&mut flow);
        let row = rows
            .entry(RowKey::of(&flow))
            .or_insert_with(|| Box::new(flow));
        (row.last, row.unanswered) = (now, false);
    });
    let mut flows: Vec<Flow> = rows.into_values().map(|flow| *flow).collect();
    flows.sort_by_key(|flow| flow.last);
    Listing {
        flows,
        nodes,
        missing: Vec::new(),
    }
}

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
            ends: [&flow.client, &flow.server].map(identity),
            masqueraded_by: flow.masqueraded_by.as_ref().map(|node| node.address),
            protocol: flow.protocol,
            port: flow.port,
            verdict: flow.verdict,
        }
    }
}

/// Names and reason are those of the last connection.
fn add(row: &mut Flow, mut other: Flow) {
    if other.last > row.last {
        std::mem::swap(row, &mut other);
    }
    row.count = row.count.saturating_add(other.count);
    row.unanswered &= other.unanswered;
    row.first = row.first.min(other.first);
    row.service = row.service.take().or(other.service);
}
