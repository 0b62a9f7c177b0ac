//! How far conclusions from recorded flows can be trusted.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::Serialize;

use crate::flow::Verdict;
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
    /// Those of the gaps that can hide a refusal. With one, a preview does not have the exit code 0.
    pub decisive_gaps: Vec<String>,
}

/// The default for the time in which each workload has run once, including nightly jobs.
pub const MIN_PERIOD: SignedDuration = SignedDuration::from_hours(24);

/// Nodes that began to record within this time of each other count as having begun together.
const SAME_START_SECONDS: i64 = 60;

impl Basis {
    pub(crate) fn new(objects: &Objects, listing: &Listing, min_period: SignedDuration) -> Self {
        let recording = || listing.nodes.iter().filter(|node| node.history);
        let since = recording().map(|node| node.since).min();
        let mut gaps: Vec<_> = recording()
            .flat_map(|node| gaps(node, since, min_period))
            .collect();
        gaps.extend(
            short_period(listing, min_period)
                .into_iter()
                .chain(departures(listing))
                .map(|text| (text, true)),
        );
        let is_unknown = |end| matches!(Group::of(end), Group::UnknownPod(_));
        let flows = listing
            .flows
            .iter()
            .filter(|flow| flow.verdict == Verdict::Allowed && !flow.unanswered);
        let unknown = flows.filter(|flow| {
            let mut ends = [&flow.client, &flow.server].into_iter();
            ends.any(|end| end.pod.is_none() && is_unknown(end))
        });
        if let unknown @ 1.. = unknown.count() {
            let flows = count(unknown as u64, "flow");
            gaps.push((
                format!(
                    "{flows} with an address whose pod is unknown, so that no selector matches it"
                ),
                false,
            ));
        }
        Self {
            since,
            until: recording().map(|node| node.until).max(),
            problems: problems(objects, listing),
            decisive_gaps: gaps
                .iter()
                .filter(|(_, is_decisive)| *is_decisive)
                .map(|(text, _)| text.clone())
                .collect(),
            gaps: gaps.into_iter().map(|(text, _)| text).collect(),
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

/// A short period misses nothing if no pod is older.
fn short_period(listing: &Listing, min_period: SignedDuration) -> Option<String> {
    let late = listing
        .nodes
        .iter()
        .filter(|node| node.history && node.oldest_pod.is_some_and(|start| start < node.since));
    let period = late
        .map(|node| node.until.duration_since(node.since))
        .min()
        .filter(|period| *period < min_period)?;
    let period = SignedDuration::from_secs(period.as_secs().max(0));
    Some(format!(
        "the period is short: pods are older than the records of {period:#}, which can lack rare connections: wait until they cover {min_period:#}, or preview with a lower --min-period"
    ))
}

/// Without the nodes that have returned with their records.
fn departures(listing: &Listing) -> Vec<String> {
    let mut last = BTreeMap::new();
    for departure in listing.nodes.iter().flat_map(|node| &node.departures) {
        let time = last.entry(&departure.node).or_insert(departure.time);
        *time = departure.time.max(*time);
    }
    last.retain(|name, left| {
        !listing
            .nodes
            .iter()
            .any(|node| node.node == **name && node.since < *left)
    });
    last.into_iter().map(|(name, left)| format!("node {name} was removed at {}, and its flows with it: --since selects a later period", time(left))).collect()
}

/// Each with whether it is decisive.
fn gaps(
    coverage: &Coverage,
    start: Option<Timestamp>,
    min_period: SignedDuration,
) -> Vec<(String, bool)> {
    let Coverage {
        node, since, until, ..
    } = coverage;
    let mut gaps = Vec::new();
    if !coverage.open {
        gaps.push((
            format!(
                "node {node} has not reported all open connections: upgrade it, or see its log"
            ),
            true,
        ));
    }
    if start.is_some_and(|start| since.as_second() - start.as_second() > SAME_START_SECONDS) {
        gaps.push((
            format!("node {node} has no records before {}", time(*since)),
            false,
        ));
    }
    let starts = [*since]
        .into_iter()
        .chain(coverage.gaps.iter().map(|gap| gap.to));
    let ends = coverage.gaps.iter().map(|gap| gap.from).chain([*until]);
    let lacks_period = starts
        .zip(ends)
        .all(|(from, to)| to.duration_since(from) < min_period);
    for gap in &coverage.gaps {
        gaps.push((
            format!(
                "node {node} has no records from {} to {}",
                time(gap.from),
                time(gap.to)
            ),
            lacks_period || gap.to == *until,
        ));
    }
    for (number, noun, fate, is_decisive) in [
        (
            coverage.lost,
            "connection",
            "that the kernel could not report",
            true,
        ),
        (
            coverage.evicted,
            "flow",
            "that did not fit into the history",
            true,
        ),
        (
            coverage.suppressed,
            "refused packet",
            "above the rate limit",
            false,
        ),
    ] {
        if number > 0 {
            gaps.push((
                format!("node {node} lacks {} {fate}", count(number, noun)),
                is_decisive,
            ));
        }
    }
    gaps
}
