//! Command-line code shared by `heddle` and the kubectl plugin. This crate builds on any operating
//! system.
//!
//! - [`options`], [`period`]: options for the commands that both binaries have
//! - [`output`]: command output and exit codes
//! - [`journal`]: log priorities for journald
//! - [`manifests`]: reading and writing policies as kubectl manifests
//! - [`http`]: the HTTP client

mod colour;
mod commands;
pub mod http;
pub mod journal;
pub mod manifests;
pub mod options;
pub mod output;
pub mod period;
