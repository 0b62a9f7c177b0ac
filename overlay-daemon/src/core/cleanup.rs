//! The results of `heddle cleanup`, which continues after a failed step.

use std::ffi::OsString;
use std::path::Path;
use std::{fs, io};

use node_api::Problem;

/// What has been removed, and what could not be.
#[derive(Debug, Default)]
pub struct Cleanup {
    /// The removed objects, for the operator.
    pub removed: Vec<String>,
    /// The sysctls that were set back to their original values, for the operator.
    pub restored: Vec<String>,
    pub problems: Vec<Problem>,
}

impl Cleanup {
    /// Records the result of a step that removes `object`. `existed` is true if there was something
    /// to remove.
    pub fn record(&mut self, object: impl ToString, existed: Result<bool, impl Into<Problem>>) {
        match existed {
            Ok(true) => self.removed.push(object.to_string()),
            Ok(false) => {}
            Err(error) => self.problems.push(error.into()),
        }
    }

    /// Removes a directory recursively. A mount point is only emptied.
    pub fn remove_directory(&mut self, directory: &Path) {
        let existed = remove_directory(directory).map_err(|error| {
            let cause = format!("cannot remove the directory: {error}");
            Problem::new(directory.display(), cause)
        });
        self.record(directory.display(), existed);
    }
}

/// Removes a directory with its content, unless another program uses it. Returns whether the
/// directory existed.
fn remove_directory(directory: &Path) -> io::Result<bool> {
    if let Some(name) = foreign_subdirectory(directory)? {
        return Err(io::Error::other(format!(
            "it contains the directory {name:?} of another program: delete Heddle's files yourself"
        )));
    }
    match fs::remove_dir_all(directory) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            // A mount point cannot be removed, so it is enough that it is empty.
            match fs::read_dir(directory)?.next() {
                None => Ok(true),
                Some(_) => Err(error),
            }
        }
        Err(error) => Err(error),
    }
}

/// Returns the name of a subdirectory, if there is one. Heddle creates no subdirectories, so
/// finding one means that `directory` is shared with other programs, like /var/lib.
fn foreign_subdirectory(directory: &Path) -> io::Result<Option<OsString>> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.file_name() != "lost+found" {
            return Ok(Some(entry.file_name()));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_shared_with_other_programs_is_kept() {
        let shared = tempfile::tempdir().unwrap();
        let own = shared.path().join("heddle");
        fs::create_dir(&own).unwrap();
        fs::write(own.join("gossip.json"), "").unwrap();
        assert!(remove_directory(shared.path()).is_err() && own.exists());
        assert!(remove_directory(&own).unwrap() && !own.exists());
    }
}
