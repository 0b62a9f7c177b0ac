//! Packs the programs in `dist/` for users: the container image and the files of a release. The lab uses the same images.
#![allow(clippy::print_stdout, reason = "it reports to the person who packs")]

pub mod dist;
pub mod oci;
pub mod release;

/// The errors are for display only.
pub type Result<T = ()> = anyhow::Result<T>;
