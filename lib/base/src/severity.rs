//! Severity of check results, events and warnings.

use serde::{Deserialize, Serialize};

/// Severity, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub enum Severity {
    /// No problem.
    #[serde(rename = "good")]
    Ok,
    /// The problem currently has no effect, or the check was not run.
    #[serde(rename = "note")]
    Warning,
    /// Pod traffic is affected, or will be.
    #[serde(rename = "bad")]
    Error,
}
