//! How far conclusions from recorded flows can be trusted.
//!
//! The coverage that each node reports becomes two lists of messages: *problems*, which make a
//! result invalid for the cluster, and *gaps* in the records. A gap is *decisive* if it can hide a
//! connection that a policy would refuse.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::Serialize;

use crate::end::End;
use crate::flow::Verdict;
use crate::listing::{Coverage, Listing};
use crate::objects::Objects;
use crate::wording::{count, time};
use crate::workload::Group;

/// The records that a preview or a suggestion is based on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Basis {
    /// When the first node began to record allowed connections; `null` if no node records them.
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub since: Option<Timestamp>,
    /// The time of the latest report from a node that records allowed connections.
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub until: Option<Timestamp>,
    /// Why the result is not valid for the whole cluster, with remedies.
    pub problems: Vec<String>,
    /// Periods and connections that are missing from the records.
    pub gaps: Vec<String>,
    /// The gaps that could hide a refusal. If there are any, the preview's exit code is not 0.
    pub decisive_gaps: Vec<String>,
}

/// The default period within which every workload, including nightly jobs, is expected to run at
/// least once.
pub const MIN_PERIOD: SignedDuration = SignedDuration::from_hours(24);

/// Nodes that began to record within this time of each other count as having begun together.
const SAME_START_SECONDS: i64 = 60;

/// Something that is missing from the records.
struct Omission {
    text: String,
    /// Whether it can hide a connection that a policy would refuse.
    is_decisive: bool,
}

impl Omission {
    fn decisive(text: String) -> Self {
        Self {
            text,
            is_decisive: true,
        }
    }

    fn minor(text: String) -> Self {
        Self {
            text,
            is_decisive: false,
        }
    }
}

impl Basis {
    /// Assesses a listing. `min_period` is the time that the records should cover without a gap.
    pub(crate) fn new(objects: &Objects, listing: &Listing, min_period: SignedDuration) -> Self {
        // Only nodes with `history` record allowed connections. The other nodes are reported as
        // problems.
        let recording = || listing.nodes.iter().filter(|node| node.history);
        let since = recording().map(|node| node.since).min();
        let mut omissions: Vec<Omission> = recording()
            .flat_map(|node| omissions_of_node(node, since, min_period))
            .collect();
        if let Some(text) = short_period(listing, min_period) {
            omissions.push(Omission::decisive(text));
        }
        omissions.extend(departures(listing).into_iter().map(Omission::decisive));
        if let Some(text) = unknown_pods(listing) {
            omissions.push(Omission::minor(text));
        }
        Self {
            since,
            until: recording().map(|node| node.until).max(),
            problems: problems(objects, listing),
            decisive_gaps: omissions
                .iter()
                .filter(|omission| omission.is_decisive)
                .map(|omission| omission.text.clone())
                .collect(),
            gaps: omissions
                .into_iter()
                .map(|omission| omission.text)
                .collect(),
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

/// Why conclusions are not valid for the whole cluster, each with its remedy.
fn problems(objects: &Objects, listing: &Listing) -> Vec<String> {
    let mut problems = Vec::new();
    for node in listing.nodes.iter().filter(|node| !node.history) {
        problems.push(format!(
            "node {} does not record allowed connections: set \"flow_history\" to true",
            node.node
        ));
    }
    // `since` exceeds `until` if the coverage was narrowed to a period in which the node was not
    // recording.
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
    if let Some(cause) = &objects.outdated {
        problems.push(format!("the current policies may be outdated: {cause}"));
    }
    problems
}

/// Returns a message if a node's records cover less than `min_period`. Nodes with no pod older than
/// their records are exempt, because nothing can have been missed.
fn short_period(listing: &Listing, min_period: SignedDuration) -> Option<String> {
    let with_older_pods = listing
        .nodes
        .iter()
        .filter(|node| node.history && node.oldest_pod.is_some_and(|start| start < node.since));
    let period = with_older_pods
        .map(|node| node.until.duration_since(node.since))
        .min()
        .filter(|period| *period < min_period)?;
    let period = SignedDuration::from_secs(period.as_secs().max(0));
    Some(format!(
        "the period is short: pods are older than the records of {period:#}, which can lack rare connections: wait until they cover {min_period:#}, or preview with a lower --min-period"
    ))
}

/// A message if allowed flows have an address in a pod CIDR whose pod is unknown.
fn unknown_pods(listing: &Listing) -> Option<String> {
    // `Group::UnknownPod` stands for an address in a pod CIDR. Refused and unanswered attempts need
    // no rule.
    let is_unknown =
        |end: &End| end.pod.is_none() && matches!(Group::of(end), Group::UnknownPod(_));
    let affected = listing
        .flows
        .iter()
        .filter(|flow| flow.verdict == Verdict::Allowed && !flow.unanswered)
        .filter(|flow| is_unknown(&flow.client) || is_unknown(&flow.server))
        .count();
    if affected == 0 {
        return None;
    }
    let flows = count(affected as u64, "flow");
    Some(format!(
        "{flows} with an address whose pod is unknown, so that no selector matches it"
    ))
}

/// Returns a message for each node that left the cluster and took its flows with it, unless it has
/// since rejoined with its records intact.
fn departures(listing: &Listing) -> Vec<String> {
    let mut last_departures = BTreeMap::new();
    for departure in listing.nodes.iter().flat_map(|node| &node.departures) {
        let last = last_departures
            .entry(&departure.node)
            .or_insert(departure.time);
        *last = departure.time.max(*last);
    }
    let mut messages = Vec::new();
    for (name, left_at) in last_departures {
        let has_returned = listing
            .nodes
            .iter()
            .any(|node| node.node == *name && node.since < left_at);
        if !has_returned {
            messages.push(format!(
                "node {name} was removed at {}, and its flows with it: --since selects a later period",
                time(left_at)
            ));
        }
    }
    messages
}

/// What is missing from one node's records. `cluster_start` is when the first node began recording.
fn omissions_of_node(
    coverage: &Coverage,
    cluster_start: Option<Timestamp>,
    min_period: SignedDuration,
) -> Vec<Omission> {
    let Coverage {
        node, since, until, ..
    } = coverage;
    let mut omissions = Vec::new();
    // `open` says whether the flows include all connections that are open on the node.
    if !coverage.open {
        omissions.push(Omission::decisive(format!(
            "node {node} has not reported all open connections: see its log"
        )));
    }
    let has_begun_late = cluster_start
        .is_some_and(|start| since.as_second() - start.as_second() > SAME_START_SECONDS);
    if has_begun_late {
        omissions.push(Omission::minor(format!(
            "node {node} has no records before {}",
            time(*since)
        )));
    }
    // A gap is minor if the node has a full `min_period` of records elsewhere, and has resumed
    // recording since the gap.
    let has_whole_period = has_period_without_gap(coverage, min_period);
    for gap in &coverage.gaps {
        omissions.push(Omission {
            text: format!(
                "node {node} has no records from {} to {}",
                time(gap.from),
                time(gap.to)
            ),
            is_decisive: !has_whole_period || gap.to == *until,
        });
    }
    let lacks = |number: u64, noun: &str, cause: &str| {
        format!("node {node} lacks {} {cause}", count(number, noun))
    };
    if coverage.lost > 0 {
        let text = lacks(
            coverage.lost,
            "connection",
            "that the kernel could not report",
        );
        omissions.push(Omission::decisive(text));
    }
    if coverage.evicted > 0 {
        let text = lacks(
            coverage.evicted,
            "flow",
            "that did not fit into the history",
        );
        omissions.push(Omission::decisive(text));
    }
    // Only refused packets are suppressed, so no allowed connection is missing.
    if coverage.suppressed > 0 {
        let text = lacks(
            coverage.suppressed,
            "refused packet",
            "above the rate limit",
        );
        omissions.push(Omission::minor(text));
    }
    omissions
}

/// Whether the node has recorded for `min_period` before, between or after its gaps.
fn has_period_without_gap(coverage: &Coverage, min_period: SignedDuration) -> bool {
    let mut start = coverage.since;
    for gap in &coverage.gaps {
        if gap.from.duration_since(start) >= min_period {
            return true;
        }
        start = gap.to;
    }
    coverage.until.duration_since(start) >= min_period
}
