//! Which objects a subscriber wants.

use std::sync::Arc;

pub use feature_types::kinds::{Identity, Kind, Presence, Resource};
use serde::{Deserialize, Serialize};

/// Identifies an object within its kind; see [`Identity`].
pub type Key = Arc<str>;

/// A subset of the objects of a kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// The objects that match this field selector.
    Fields(Arc<str>),
    All,
}

impl Scope {
    /// The pods that are scheduled to a node.
    pub fn node(name: &str) -> Self {
        Self::Fields(format!("spec.nodeName={name}").into())
    }
}
