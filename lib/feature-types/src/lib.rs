//! Feature types that also appear in the configuration, the daemon's socket API or requests to the
//! Kubernetes API server.
//!
//! Crates in both `logic/` and `lib/` use these types. Keeping them here means that a change to a
//! feature's logic rebuilds nothing in `lib/`. Each feature's crate re-exports its own types.

pub mod bgp;
pub mod kinds;
pub mod members;
pub mod names;
pub mod services;
