//! The response to `GET /events`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::Severity;

/// An event with the time at which it occurred.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Event {
    /// Identifies the event until the daemon is restarted. A repeated event keeps it.
    #[serde(default)]
    pub id: u64,
    /// The id of the event that explains this one, if it is an effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<u64>,
    /// The time of the last occurrence, in UTC (RFC 3339).
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub at: Timestamp,
    /// The number of occurrences since the event was first kept.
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
    /// What happened to it.
    pub text: String,
    /// What to do about it, as a command where there is one.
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
    /// The node's pod CIDRs changed.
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
