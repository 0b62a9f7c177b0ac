//! The file with the operator's changes of names. No other node has a copy, so it is not written while it cannot be read.

use std::path::{Path, PathBuf};

use cni::files::{self, JsonError, Limit};
use node_api::status::Warning;
use node_api::{Problem, Severity};

use super::ABOUT;
use super::manual::Manual;
use crate::core::state_files;

const REMEDY: &str = "restore the file from a backup, or delete it and add the names again";

#[derive(Debug)]
pub(super) struct ManualFile {
    path: PathBuf,
    /// `None` until the file has been read or written.
    content: Option<Manual>,
    /// Why the last read has failed.
    error: Option<JsonError>,
}

impl ManualFile {
    pub fn open(state_dir: &Path) -> Self {
        let mut file = Self {
            path: node_api::state_files::MANUAL_NAMES.path(state_dir),
            content: None,
            error: None,
        };
        file.read_if_unknown();
        file
    }

    /// Tries again to read a file that was missing or unreadable, because the operator may have restored it.
    pub fn read_if_unknown(&mut self) {
        if self.content.is_some() {
            return;
        }
        match files::read_json(&self.path, Limit::Large) {
            Ok(content) => {
                self.content = content;
                self.error = None;
            }
            Err(error) => self.error = Some(error),
        }
    }

    /// Empty while the file is missing or unreadable.
    pub fn content(&self) -> &Manual {
        static EMPTY: Manual = Manual::new();
        self.content.as_ref().unwrap_or(&EMPTY)
    }

    /// Fails while the file is unreadable.
    pub fn expect_readable(&self) -> Result<(), Problem> {
        match &self.error {
            None => Ok(()),
            Some(error) => {
                let cause = format!("cannot read the added and removed names: {error}");
                Err(Problem::new(self.path.display(), cause).with_remedy(REMEDY))
            }
        }
    }

    pub fn warning(&self) -> Option<Warning> {
        let problem = self.expect_readable().err()?;
        Some(Warning::new(
            ABOUT,
            Severity::Error,
            format!("{}: {}", problem.subject, problem.cause),
            REMEDY,
        ))
    }

    /// Returns when the new content is on disk. After a failure, the old one is still in force.
    pub async fn replace(&mut self, manual: Manual) -> Result<(), Problem> {
        self.expect_readable()?;
        let write =
            async { state_files::write(self.path.clone(), serde_json::to_vec(&manual)?).await };
        write.await.map_err(|error| {
            Problem::new(self.path.display(), format!("cannot write it: {error}"))
        })?;
        self.content = Some(manual);
        Ok(())
    }

    /// Changes the content, and writes it if `change` returns true. The change stays in force if the write fails.
    pub async fn update(
        &mut self,
        change: impl FnOnce(&mut Manual) -> bool,
    ) -> Result<(), Problem> {
        let Some(content) = &mut self.content else {
            return Ok(());
        };
        let has_changed = change(content);
        if has_changed {
            let content = content.clone();
            self.replace(content).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;

    use super::super::leases::LeaseNames;
    use super::*;

    #[tokio::test]
    async fn an_unreadable_file_is_kept_and_read_when_it_is_restored() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("manual-names.json");
        let backup = r#"{"added": [["db", "10.32.1.2"]], "removed": []}"#;
        for damaged in [&backup[..20], ""] {
            fs::write(&path, damaged).unwrap();
            let mut file = ManualFile::open(directory.path());
            assert!(file.replace(Manual::new()).await.is_err());
            assert_eq!(fs::read_to_string(&path).unwrap(), damaged);
            assert!(file.warning().is_some());

            fs::remove_file(&path).unwrap();
            file.read_if_unknown();
            assert!(file.warning().is_none());

            fs::write(&path, backup).unwrap();
            file.read_if_unknown();
            assert_eq!(file.content().records(&LeaseNames::new()).count(), 1);
        }
    }
}
