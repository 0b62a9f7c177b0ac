//! What the command lines of `heddle` and of the kubectl plugin share. This crate builds for any
//! operating system.
//!
//! - [`options`], [`period`]: the options of the commands that both have
//! - [`output`]: what commands print, and how they end
//! - [`journal`]: priorities for journald
//! - [`manifests`]: policies in the files that kubectl takes
//! - [`http`]: the HTTP client

mod colour;
mod commands;
pub mod http;
pub mod journal;
pub mod manifests;
pub mod options;
pub mod output;
pub mod period;
