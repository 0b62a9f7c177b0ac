//! The driver's files in `state_dir`.

use std::io;
use std::path::Path;

use cni::files::{self, Durability};
use node_host::state_file::{self, IfDamaged};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Reads a file, or returns the default if it's missing or damaged. A damaged file is logged and
/// kept under another name.
pub fn load<T: DeserializeOwned + Default>(path: &Path) -> T {
    state_file::load(path, IfDamaged::SetAside).unwrap_or_default()
}

/// Writes `value` as JSON, or removes the file if that is the default value.
pub fn store<T: Serialize + Default + PartialEq>(
    path: &Path,
    value: &T,
    durability: Durability,
) -> io::Result<()> {
    if *value == T::default() {
        return files::remove(path);
    }
    files::replace(path, &serde_json::to_vec(value)?, 0o600, durability)
}
