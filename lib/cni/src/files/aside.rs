//! Moves an unreadable file aside so that it isn't overwritten.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::is_missing;

/// Renames an unreadable file to `NAME.damaged`, or to `NAME.damaged.2` and so on if that exists.
/// Returns the new path, or `None` if the file is missing or empty and so not worth keeping.
///
/// # Errors
/// If the file cannot be renamed.
pub fn set_aside(path: &Path) -> io::Result<Option<PathBuf>> {
    match fs::symlink_metadata(path) {
        Err(error) if is_missing(&error) => return Ok(None),
        Ok(metadata) if metadata.is_file() && metadata.len() == 0 => return Ok(None),
        // On any other error, try the rename anyway and let it report the problem.
        _ => {}
    }
    let mut kept = with_suffix(path, ".damaged");
    let mut number = 1;
    // Find the first unused name. If a name can't be checked, the rename fails too.
    while fs::symlink_metadata(&kept).is_ok() {
        number += 1;
        kept = with_suffix(path, &format!(".damaged.{number}"));
    }
    fs::rename(path, &kept)?;
    Ok(Some(kept))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_files_are_set_aside_under_distinct_names() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state.json");
        assert_eq!(set_aside(&path).unwrap(), None);
        fs::write(&path, "").unwrap();
        assert_eq!(set_aside(&path).unwrap(), None);
        let names = ["state.json.damaged", "state.json.damaged.2"];
        for name in names {
            fs::write(&path, name).unwrap();
            assert_eq!(set_aside(&path).unwrap(), Some(path.with_file_name(name)));
            assert!(!path.exists());
        }
        for name in names {
            assert_eq!(fs::read_to_string(path.with_file_name(name)).unwrap(), name);
        }
    }
}
