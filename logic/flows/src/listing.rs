//! The flows of some nodes, and what is missing from them.

use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::flow::Flow;

/// The flows of one node or of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Listing {
    /// The flows, ordered by the time of their last connection.
    pub flows: Vec<Flow>,
    /// The nodes that have reported.
    pub nodes: Vec<Coverage>,
    /// The nodes that were asked but did not report.
    pub missing: Vec<MissingNode>,
}

/// How complete a node's records are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Coverage {
    /// The name of the node.
    pub node: Arc<str>,
    /// Whether the node records allowed connections.
    pub history: bool,
    /// When the node began recording.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub since: Timestamp,
    /// The time of this report.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub until: Timestamp,
    /// Periods in which the node recorded nothing, for example because its daemon was not running.
    pub gaps: Vec<Gap>,
    /// Refused packets that exceeded the rate limit of their source.
    pub suppressed: u64,
    /// Connections and packets that the kernel could not report.
    pub lost: u64,
    /// Flows that were removed because the history was full.
    pub evicted: u64,
    /// When `lost` or `evicted` last increased, if known.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub last_omission: Option<Timestamp>,
    /// The nodes that left the cluster, taking their flows with them.
    #[serde(default)]
    pub departures: Vec<Departure>,
    /// Whether the flows include all of the node's open connections.
    #[serde(default)]
    pub open: bool,
    /// When the node's oldest pod started. Only set if open connections were requested.
    #[serde(default)]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<String>"))]
    pub oldest_pod: Option<Timestamp>,
}

impl Coverage {
    /// Narrows the coverage to a period, dropping the gaps, departures and losses that don't affect
    /// it.
    pub fn limit(&mut self, since: Option<Timestamp>, until: Option<Timestamp>) {
        self.since = self.since.max(since.unwrap_or(self.since));
        self.until = self.until.min(until.unwrap_or(self.until));
        self.gaps
            .retain(|gap| gap.to >= self.since && gap.from <= self.until);
        self.departures
            .retain(|departure| departure.time >= self.since);
        if self.last_omission.is_some_and(|time| time < self.since) {
            self.lost = 0;
            self.evicted = 0;
        }
    }
}

/// A node that has left the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Departure {
    /// The node's name.
    pub node: Arc<str>,
    /// When the node left.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub time: Timestamp,
}

/// A period without records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Gap {
    /// The start of the period.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub from: Timestamp,
    /// The end of the period.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub to: Timestamp,
}

/// A node whose flows are missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct MissingNode {
    /// The node's name.
    pub node: Arc<str>,
    /// Why the flows are missing, and how to fix it.
    pub cause: String,
}
