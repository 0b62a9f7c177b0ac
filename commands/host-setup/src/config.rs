//! Implements `heddle config`.
//!
//! - `file`: reads or creates the file
//! - `check`: validates a configuration
//! - `change`: implements `set` and `unset`
//! - `reload`: makes the running daemon apply a change
//! - `advice`, `effects`: tell the operator about the consequences of a change
//! - `encryption`: checks and explains changes that affect WireGuard

mod advice;
mod change;
mod check;
mod effects;
mod encryption;
mod file;
mod reload;

pub use self::change::{ChangeOptions, Edit, change, preview};
pub use self::check::{reload_refusal, validate};
pub use self::file::{create, effective};
