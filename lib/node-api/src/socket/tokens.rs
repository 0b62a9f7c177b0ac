//! The responses to `heddle token`.

use serde::{Deserialize, Serialize};

/// A token in `heddle token list`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedToken {
    /// For `heddle token revoke`.
    pub id: String,
    /// The number of seconds until it expires.
    pub expires_in_s: u64,
    /// How many more nodes can use the token; null if unlimited.
    pub uses_left: Option<u16>,
}
