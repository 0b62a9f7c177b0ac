//! The file that stores the operator's name changes. No other node has a copy, so we never
//! overwrite it while it is unreadable.

use std::io;
use std::path::{Path, PathBuf};

use cni::files::{self, JsonError, Limit};
use node_api::status::Warning;
use node_api::{Problem, Severity};

use super::ABOUT;
use super::leases::Leases;
use super::manual::ManualNames;
use crate::core::state_files::{self, WriteRetry};

const REMEDY: &str = "restore the file from a backup, or delete it and add the names again";

#[derive(Debug)]
pub(super) struct ManualFile {
    path: PathBuf,
    /// `None` until the file has been read or written.
    content: Option<ManualNames>,
    /// Why the last read has failed.
    error: Option<JsonError>,
    /// Schedules another write if expired entries could not be removed from the file.
    pub retry: WriteRetry,
}

impl ManualFile {
    /// Reads the file. A failure shows in [`Self::warning`].
    pub fn open(state_dir: &Path) -> Self {
        let mut file = Self {
            path: node_api::state_files::MANUAL_NAMES.path(state_dir),
            content: None,
            error: None,
            retry: WriteRetry::default(),
        };
        file.read_if_unknown();
        file
    }

    /// Tries again to read a file that was missing or unreadable, because the operator may have
    /// restored it. Returns whether the content or the warning may have changed.
    pub fn read_if_unknown(&mut self) -> bool {
        if self.content.is_some() {
            return false;
        }
        let was_unreadable = self.error.is_some();
        match files::read_json(&self.path, Limit::Large) {
            Ok(content) => {
                self.content = content;
                self.error = None;
                was_unreadable || self.content.is_some()
            }
            Err(error) => {
                self.error = Some(error);
                true
            }
        }
    }

    /// The current changes. Empty while the file is missing or unreadable.
    pub fn content(&self) -> &ManualNames {
        static EMPTY: ManualNames = ManualNames::new();
        self.content.as_ref().unwrap_or(&EMPTY)
    }

    /// A missing file counts as readable.
    pub fn is_readable(&self) -> bool {
        self.error.is_none()
    }

    /// Fails while the file is unreadable.
    pub fn check_readable(&self) -> Result<(), Problem> {
        match &self.error {
            None => Ok(()),
            Some(error) => {
                let cause = format!("cannot read the added and removed names: {error}");
                Err(Problem::new(self.path.display(), cause).with_remedy(REMEDY))
            }
        }
    }

    /// The warning for the status, while the file is unreadable.
    pub fn warning(&self) -> Option<Warning> {
        let problem = self.check_readable().err()?;
        Some(Warning::new(
            ABOUT,
            Severity::Error,
            format!("{}: {}", problem.subject, problem.cause),
            REMEDY,
        ))
    }

    /// Writes new content and waits until it is on disk. On failure, the old content still applies.
    pub async fn replace(&mut self, manual: ManualNames) -> Result<(), Problem> {
        self.check_readable()?;
        write(&self.path, &manual).await.map_err(|error| {
            Problem::new(self.path.display(), format!("cannot write it: {error}"))
        })?;
        self.content = Some(manual);
        Ok(())
    }

    /// Forgets the operator's changes for containers that are gone. They stay forgotten even if the
    /// file cannot be written; a later call retries the write.
    pub async fn expire(&mut self, leases: &Leases) {
        let Some(content) = &mut self.content else {
            return;
        };
        let has_changed = content.expire(leases);
        if has_changed || self.retry.is_pending() {
            let content = content.clone();
            let written = self.replace(content).await;
            self.retry.record(written);
        }
    }
}

async fn write(path: &Path, manual: &ManualNames) -> io::Result<()> {
    let json = serde_json::to_vec(manual)?;
    state_files::write(path.to_owned(), json).await
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn an_unreadable_file_is_kept_and_read_when_it_is_restored() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("manual-names.json");
        let backup = r#"{"added": [["db", "10.32.1.2"]], "removed": []}"#;
        for damaged in [&backup[..20], ""] {
            fs::write(&path, damaged).unwrap();
            let mut file = ManualFile::open(directory.path());
            assert!(file.replace(ManualNames::new()).await.is_err());
            assert_eq!(fs::read_to_string(&path).unwrap(), damaged);
            assert!(file.warning().is_some());

            fs::remove_file(&path).unwrap();
            file.read_if_unknown();
            assert!(file.warning().is_none());

            fs::write(&path, backup).unwrap();
            file.read_if_unknown();
            assert_eq!(file.content().records(&Leases::default()).count(), 1);
        }
    }
}
