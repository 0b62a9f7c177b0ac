//! How far conclusions from recorded flows can be trusted.

use jiff::Timestamp;
use serde::Serialize;

use crate::listing::{Coverage, Listing};
use crate::objects::Objects;
use crate::wording::{count, time};
use crate::workload::Group;

/// The records that a preview or a suggestion is based on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Basis {
    /// When the first node began to record allowed connections; `null` if none does.
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub since: Option<Timestamp>,
    /// The time of the last report of such a node.
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub until: Option<Timestamp>,
    /// Why the result is not valid for the whole cluster, with remedies.
    pub problems: Vec<String>,
    /// Periods and connections that are missing from the records.
    pub gaps: Vec<String>,
}

/// Nodes that began to record within this time of each other count as having begun together.
const SAME_START_SECONDS: i64 = 60;

impl Basis {
    pub(crate) fn new(objects: &Objects, listing: &Listing) -> Self {
        let recording = || listing.nodes.iter().filter(|node| node.history);
        let since = recording().map(|node| node.since).min();
        let mut gaps: Vec<_> = recording().flat_map(|node| gaps(node, since)).collect();
        let is_unknown = |end| matches!(Group::of(end), Group::UnknownPod(_));
        let flows = listing
            .flows
            .iter()
            .filter(|flow| flow.reason.guard.is_none());
        let unknown = flows.filter(|flow| {
            let mut ends = [&flow.client, &flow.server].into_iter();
            ends.any(|end| end.pod.is_none() && is_unknown(end))
        });
        if let unknown @ 1.. = unknown.count() {
            let flows = count(unknown as u64, "flow");
            gaps.push(format!(
                "{flows} with an address whose pod is unknown, so that no selector matches it"
            ));
        }
        Self {
            since,
            until: recording().map(|node| node.until).max(),
            problems: problems(objects, listing),
            gaps,
        }
    }

    /// The observed period as a phrase.
    pub fn period(&self) -> String {
        match self.since.zip(self.until) {
            Some((since, until)) => format!("from {} to {}", time(since), time(until)),
            None => "without a history of allowed connections".to_owned(),
        }
    }
}

fn problems(objects: &Objects, listing: &Listing) -> Vec<String> {
    let mut problems = Vec::new();
    for node in listing.nodes.iter().filter(|node| !node.history) {
        problems.push(format!(
            "node {} does not record allowed connections: set \"flow_history\" to true",
            node.node
        ));
    }
    for node in listing.nodes.iter().filter(|node| node.since > node.until) {
        problems.push(format!(
            "node {} has no records of this period: select another one",
            node.node
        ));
    }
    for missing in &listing.missing {
        problems.push(format!(
            "the flows of node {} are missing: {}",
            missing.node, missing.cause
        ));
    }
    if listing.nodes.is_empty() && listing.missing.is_empty() {
        problems.push("no node has reported its flows: see heddle cluster status".to_owned());
    }
    let outdated = objects.outdated.iter();
    problems.extend(outdated.map(|cause| format!("the current policies may be outdated: {cause}")));
    problems
}

fn gaps(coverage: &Coverage, start: Option<Timestamp>) -> Vec<String> {
    let Coverage { node, since, .. } = coverage;
    let mut gaps = Vec::new();
    if start.is_some_and(|start| since.as_second() - start.as_second() > SAME_START_SECONDS) {
        gaps.push(format!(
            "node {node} has no records before {}",
            time(*since)
        ));
    }
    for gap in &coverage.gaps {
        gaps.push(format!(
            "node {node} has no records from {} to {}",
            time(gap.from),
            time(gap.to)
        ));
    }
    for (number, noun, fate) in [
        (
            coverage.lost,
            "connection",
            "that the kernel could not report",
        ),
        (
            coverage.evicted,
            "flow",
            "that did not fit into the history",
        ),
        (
            coverage.suppressed,
            "refused packet",
            "above the rate limit",
        ),
    ] {
        if number > 0 {
            gaps.push(format!("node {node} lacks {} {fate}", count(number, noun)));
        }
    }
    gaps
}
