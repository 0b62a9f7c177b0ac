//! Exports the parts of features that lab tests run in their own process.

pub use crate::core::State;
pub use crate::membership::{Membership, OwnNode, SourceInputs, run as run_membership};
pub use crate::overlay::wireguard::fail_closed;
pub use crate::overlay::wireguard::keys::load_key;
