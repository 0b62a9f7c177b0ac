//! The response to `GET /events`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Severity;

/// An event with the time at which it occurred.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Event {
    /// Identifies the event until the daemon is restarted. An event keeps its ID when it recurs.
    pub id: u64,
    /// The ID of the event that caused this one, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<u64>,
    /// The time of the last occurrence, in UTC (RFC 3339).
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub at: Timestamp,
    /// The number of occurrences since the event was first recorded.
    pub count: u64,
    /// What happened.
    #[serde(flatten)]
    pub details: EventDetails,
}

/// What happened to which object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct EventDetails {
    /// The kind of event.
    pub kind: EventKind,
    /// Whether the event is a problem.
    #[serde(rename = "verdict")]
    pub severity: Severity,
    /// The affected object: a node, a file, or a kind of kernel object.
    pub object: String,
    /// What happened to the object.
    pub text: String,
    /// The suggested fix, as a command if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

/// Kinds of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// The daemon started.
    Daemon,
    /// The node became ready or not ready.
    Health,
    /// A problem occurred or was resolved.
    Problem,
    /// The conflist was written or disabled.
    Conflist,
    /// The node's subnets changed.
    PodCidrs,
    /// The node's underlay addresses or its overlay MTU changed.
    Underlay,
    /// Kernel objects were written.
    Kernel,
    /// A peer was added.
    PeerAppeared,
    /// A peer was removed.
    PeerGone,
    /// The state of a peer changed.
    PeerState,
    /// The path to a peer changed.
    PeerPath,
    /// A session with a BGP peer was established or has ended.
    BgpSession,
    /// A part of a Service cannot be served.
    Service,
}
