//! The results of `heddle cleanup`, which continues after a failed step.

use std::path::Path;

use cni::files;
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

    /// Removes each file in `directory` for whose name `is_own` returns true. Then removes the
    /// directory if it is empty.
    pub fn remove_files(&mut self, directory: &Path, is_own: impl Fn(&str) -> bool) {
        let removed = files::remove_own(directory, is_own).map_err(|error| {
            let cause = format!("cannot remove Heddle's files: {error}");
            Problem::new(directory.display(), cause)
        });
        if directory.exists() {
            self.record(
                format!("Heddle's files in {}", directory.display()),
                removed,
            );
        } else {
            self.record(directory.display(), removed);
        }
    }
}
