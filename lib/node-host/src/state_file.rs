//! Loads the JSON state files of the daemon and the Docker driver. A damaged or unreadable file is
//! handled in one of three ways:
//!
//! - Ignore it ([`load`] with [`IfDamaged::Ignore`]), if the caller doesn't write the file or its
//!   content isn't worth keeping.
//! - Move it aside ([`load`] with [`IfDamaged::SetAside`]), if the caller is going to overwrite it.
//! - Fail ([`files::read_json`], which returns the error), if the content cannot be recreated.

use std::fmt::Display;
use std::path::Path;

use cni::files::{self, Limit};
use serde::de::DeserializeOwned;
use tracing::warn;

/// What [`load`] does with a damaged or unreadable file, besides logging it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfDamaged {
    /// Leaves the file in its place.
    Ignore,
    /// Keeps the file under another name: see [`set_aside`].
    SetAside,
}

/// Reads a JSON file; `None` if it is missing, damaged or unreadable.
pub fn load<T: DeserializeOwned>(path: &Path, if_damaged: IfDamaged) -> Option<T> {
    let error = match files::read_json(path, Limit::Large) {
        Ok(content) => return content,
        Err(error) => error,
    };
    match if_damaged {
        IfDamaged::Ignore => warn!("{} is damaged and ignored: {error}", path.display()),
        IfDamaged::SetAside => set_aside(path, error),
    }
    None
}

/// Renames an unreadable file so that the next write doesn't destroy it, and logs the `cause`. Does
/// nothing if the file is missing or empty.
pub fn set_aside(path: &Path, cause: impl Display) {
    let file = path.display();
    match files::set_aside(path) {
        Ok(Some(kept)) => warn!("{file} is damaged and kept as {}: {cause}", kept.display()),
        Ok(None) => {}
        Err(error) => warn!("{file} is damaged ({cause}) and cannot be renamed: {error}"),
    }
}
