//! The driver's files in `state_dir`.

use std::io;
use std::path::Path;

use cni::files::{self, Durability, Limit};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::warn;

/// The default value stands for a missing file, and for a damaged one, which is kept under another name.
pub fn load<T: DeserializeOwned + Default>(path: &Path) -> T {
    let read = || -> io::Result<T> {
        let bytes = files::read_up_to(path, Limit::Large)?;
        Ok(serde_json::from_slice(&bytes)?)
    };
    let error = match read() {
        Ok(value) => return value,
        Err(error) if files::is_missing(&error) => return T::default(),
        Err(error) => error,
    };
    let kept = files::set_aside(path);
    warn!(%error, path = %path.display(), ?kept, "cannot read a file of the driver, which starts without it");
    T::default()
}

/// Removes the file for the default value.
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
