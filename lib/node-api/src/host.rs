//! The local files that the configuration depends on.

pub mod access;
pub mod identity;
pub mod nodes_file;
