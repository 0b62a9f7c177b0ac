//! The flows of some nodes, and what is missing from them.

use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::flow::Flow;

/// The flows of one node or of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Listing {
    /// In the order of their last connections.
    pub flows: Vec<Flow>,
    /// The nodes that have reported.
    pub nodes: Vec<Coverage>,
    /// The nodes that were asked and have not reported.
    pub missing: Vec<MissingNode>,
}

/// How complete the flows of a node are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Coverage {
    /// The name of the node.
    pub node: Arc<str>,
    /// Whether it records allowed connections.
    pub history: bool,
    /// When it began to record.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub since: Timestamp,
    /// The time of this report.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub until: Timestamp,
    /// Periods in which it has not recorded, for example because its daemon did not run.
    pub gaps: Vec<Gap>,
    /// Refused packets that exceeded the rate limit of their source.
    pub suppressed: u64,
    /// Connections and packets that the kernel could not report.
    pub lost: u64,
    /// Flows that were removed because the history was full.
    pub evicted: u64,
}

/// A period without records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Gap {
    /// Its start.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub from: Timestamp,
    /// Its end.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub to: Timestamp,
}

/// A node whose flows are missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct MissingNode {
    /// Its name.
    pub node: Arc<str>,
    /// Why, and the remedy.
    pub cause: String,
}
