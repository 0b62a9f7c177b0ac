//! Reads containers' names from dockerd's own files. Its API does not respond while it starts the
//! containers with a restart policy, but these look up names at once, including their own.
//!
//! The files' format is private to Docker. If it changes, the names still arrive through the API.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cni::files::{self, Limit};

use super::inspection::Inspection;

/// dockerd writes this file when it has started a container, with the fields of its API.
const FILE: &str = "config.v2.json";

#[derive(Debug)]
pub struct ContainerFiles {
    directory: PathBuf,
    /// The modification time of each file that has been read.
    read: HashMap<PathBuf, SystemTime>,
}

impl ContainerFiles {
    pub fn new(data_root: &Path) -> Self {
        Self {
            directory: data_root.join("containers"),
            read: HashMap::new(),
        }
    }

    /// The containers whose files have changed since the last call.
    pub fn changed(&mut self) -> Vec<Inspection> {
        let entries = fs::read_dir(&self.directory)
            .into_iter()
            .flatten()
            .flatten();
        let read = |path: PathBuf| {
            let time = fs::metadata(&path).ok()?.modified().ok()?;
            if self.read.insert(path.clone(), time) == Some(time) {
                return None;
            }
            files::read_json(&path, Limit::Call).ok()?
        };
        entries
            .map(|it| it.path().join(FILE))
            .filter_map(read)
            .collect()
    }
}
