//! The requests of `heddle electors` and `heddle gossip-key`.

use std::net::SocketAddr;

pub use feature_types::members::RotationProgress;
pub use feature_types::members::count_changes;
use serde::{Deserialize, Serialize};

/// The current list of electors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ElectorsStatus {
    /// The list's version: 0 for the list in the configuration file. Each change adds one, and a
    /// forced change starts a higher series of numbers.
    pub number: u64,
    /// The state of the last change, as this node knows it.
    pub change: ChangeState,
    /// Whether the nodes choose the electors automatically.
    pub automatic: bool,
    /// The electors.
    pub electors: Vec<ListedElector>,
}

/// The state of a change to the list of electors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ChangeState {
    /// This node is asking the electors to accept the next list.
    Proposed,
    /// The new electors are copying the subnet grants from the previous electors.
    Handover,
    /// No change is in progress.
    Complete,
}

/// An elector.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ListedElector {
    /// The elector's current gossip address.
    pub address: SocketAddr,
    /// The elector's name, if it is a member.
    pub node: Option<String>,
    /// Whether this node receives gossip from the elector.
    pub up: bool,
}

/// What a command does with the nodes that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verb {
    /// The nodes become the only electors.
    Set,
    /// Like `Set`, but works even if a majority of the current electors is lost.
    Force,
    /// The nodes become electors.
    Add,
    /// The nodes stop being electors.
    Remove,
}

impl Verb {
    /// The path of the POST request. The response is the list of addresses that the daemon has
    /// proposed.
    pub fn path(self, nodes: &[String]) -> String {
        let verb = match self {
            Self::Set => "set",
            Self::Force => "force",
            Self::Add => "add",
            Self::Remove => "remove",
        };
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(nodes.iter().map(|node| ("node", node)));
        format!("/electors/{verb}?{}", query.finish())
    }
}
