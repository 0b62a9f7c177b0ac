//! Reads JSON state files.

use std::io;
use std::path::Path;

use serde::de::DeserializeOwned;

use super::is_missing;
use super::read::{Limit, read_up_to};

/// Why an existing JSON file has no usable content.
#[derive(Debug, thiserror::Error)]
pub enum JsonError {
    /// The file cannot be opened or read, is not a regular file, or is too long.
    #[error(transparent)]
    Unreadable(io::Error),
    /// The content is not JSON, or does not have the expected fields.
    #[error(transparent)]
    Damaged(serde_json::Error),
}

impl From<JsonError> for io::Error {
    fn from(error: JsonError) -> Self {
        match error {
            JsonError::Unreadable(error) => error,
            JsonError::Damaged(error) => error.into(),
        }
    }
}

/// Reads a JSON file; `None` if it does not exist. A caller that can continue without a damaged
/// file uses `node_host::state_file::load`, which also logs the damage.
///
/// # Errors
/// If the file cannot be read or is damaged. The file is left untouched.
pub fn read_json<T: DeserializeOwned>(path: &Path, limit: Limit) -> Result<Option<T>, JsonError> {
    let bytes = match read_up_to(path, limit) {
        Ok(bytes) => bytes,
        Err(error) if is_missing(&error) => return Ok(None),
        Err(error) => return Err(JsonError::Unreadable(error)),
    };
    serde_json::from_slice(&bytes)
        .map(Some)
        .map_err(JsonError::Damaged)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn missing_damaged_and_unreadable_files_differ() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        let read = |path: &Path| read_json::<u8>(path, Limit::Default);
        assert_eq!(read(&path).unwrap(), None);
        fs::write(&path, "7").unwrap();
        assert_eq!(read(&path).unwrap(), Some(7));
        fs::write(&path, "").unwrap();
        assert!(matches!(read(&path), Err(JsonError::Damaged(_))));
        assert!(matches!(
            read(directory.path()),
            Err(JsonError::Unreadable(_))
        ));
    }
}
