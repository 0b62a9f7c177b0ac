//! The work of `heddle config`.
//!
//! - `file`: reads or creates the file
//! - `check`: validates a configuration
//! - `change`: `set` and `unset`; `reload` applies the change, and `advice` and `effects` explain it
//! - `encryption`: what `change` checks and explains about WireGuard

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
