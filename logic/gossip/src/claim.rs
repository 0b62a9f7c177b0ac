//! Claims and grants of slots.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::signature::PublicKey;

/// A slot that this node owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub slot: u32,
    /// Number of the attempt under which the slot was granted.
    pub attempt: u64,
}

/// A slot that this node, as an elector, has granted to an owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub slot: u32,
    /// Node name of the owner.
    pub owner: String,
    /// Instance of the owner, see [`crate::PersistentState::instance`].
    pub instance: u64,
    /// The owner's latest session to claim the slot.
    pub session: u64,
    pub attempt: u64,
    /// The owner's key, which may be [`PublicKey::UNKNOWN`].
    #[serde(default)]
    pub key: PublicKey,
    /// Whether the elector has promised that the grant does not expire.
    #[serde(
        default,
        with = "crate::appended",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub is_kept: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimState {
    /// No slot yet.
    Searching {
        /// Slot that is currently requested from the electors.
        slot: Option<u32>,
        /// Number of slots denied since this node last held one.
        tried: u32,
    },
    /// A majority of the electors confirmed the slot: its addresses may be assigned to pods.
    Held { slot: u32 },
    /// The confirmation is too old: no new addresses may be assigned until a majority confirms the
    /// slot again.
    Fenced {
        slot: u32,
        /// When the claim was fenced, on the monotonic clock.
        since: Duration,
        reason: FenceReason,
    },
    /// All slots are owned by other nodes; retried periodically.
    Exhausted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FenceReason {
    /// No confirmation by a majority for half the quarantine.
    #[error(
        "no majority of the electors (\"electors\") has answered for half the quarantine; check that they run"
    )]
    NoMajority,
    /// After a restart, the age of the last confirmation is unknown or too high.
    #[error(
        "the daemon restarted and its last confirmation is too old or of unknown age; a majority of the electors (\"electors\") must confirm the claim"
    )]
    Restarted,
    /// `heddle forget` removed the node while it was running.
    #[error(
        "`heddle forget` has removed this node; a majority of the electors (\"electors\") must confirm the claim"
    )]
    Forgotten,
    /// A forced list of electors has rebuilt the grants.
    #[error(
        "`heddle electors set --force` has replaced the electors; a majority of them must confirm the claim"
    )]
    Recovered,
    /// The node restarted with different electors than the ones that last confirmed the claim.
    #[error(
        "\"electors\" has changed since the last start; a majority of the electors must confirm the claim"
    )]
    ElectorsChanged,
    /// The node restarted under a different name.
    #[error(
        "\"node_name\" has changed since the last start; a majority of the electors (\"electors\") must confirm the claim"
    )]
    Renamed,
}
