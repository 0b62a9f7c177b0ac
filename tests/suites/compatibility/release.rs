//! The recording of a release in `tests/fixtures/releases/COMMIT`.
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use lab::{Node, Result, find, releases};
use serde_json::Value;

/// The names beside the leases contain this id.
pub const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The directories of a node that a recording has.
const DIRECTORIES: [&str; 4] = [
    "etc/heddle",
    "etc/cni/net.d",
    "var/lib/heddle",
    "var/lib/cni",
];

/// Contents by relative path.
pub type Files = BTreeMap<PathBuf, Vec<u8>>;

pub struct Release {
    pub commit: String,
}

impl Release {
    pub fn previous() -> Self {
        Self {
            commit: releases::PREVIOUS.to_owned(),
        }
    }

    /// The releases whose recording has this file or directory; at least one.
    pub fn with(path: &str) -> Result<Vec<Self>> {
        let mut releases = Vec::new();
        for entry in fs::read_dir(directory())? {
            let commit = entry?.file_name().to_string_lossy().into_owned();
            releases.push(Self { commit });
        }
        releases.retain(|release| release.path(path).exists());
        ensure!(!releases.is_empty(), "no release has {path}");
        Ok(releases)
    }

    /// Runs `check` for each of [`Release::with`].
    pub fn each_with(path: &str, check: impl Fn(&Self) -> Result) -> Result {
        Self::with(path)?
            .iter()
            .try_for_each(|release| check(release).with_context(|| release.commit.clone()))
    }

    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        directory().join(&self.commit).join(path)
    }

    pub fn text(&self, path: &str) -> Result<String> {
        fs::read_to_string(self.path(path)).with_context(|| path.to_owned())
    }

    pub fn json(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.text(path)?)?)
    }

    pub fn write(&self, path: &str, content: impl Into<Vec<u8>>) -> Result {
        write_files(&self.path(""), &[(path.into(), content.into())].into())
    }

    /// Replaces the files of a node in this folder of the recording by those of `node`.
    pub fn record_files(&self, folder: &str, node: &Node) -> Result {
        let folder = self.path(folder);
        for directory in DIRECTORIES.map(|name| folder.join(name)) {
            if directory.exists() {
                fs::remove_dir_all(directory)?;
            }
        }
        let files = node.run(|| read_files(Path::new("/"), &DIRECTORIES))?;
        write_files(&folder, &files)
    }

    /// Copies the files in this folder of the recording to `node`.
    pub fn restore(&self, folder: &str, node: &Node) -> Result {
        let files = read_files(&self.path(folder), &DIRECTORIES)?;
        node.run(|| write_files(Path::new("/"), &files))
    }
}

/// The name of the file with the JSON output of a command.
pub fn output_file(command: &str) -> String {
    format!("{}.json", command.replace(' ', "-"))
}

fn directory() -> PathBuf {
    find::workspace().join("tests/fixtures/releases")
}

/// The regular files in these directories below `root`.
pub fn read_files(root: &Path, directories: &[&str]) -> Result<Files> {
    let mut pending: Vec<PathBuf> = directories.iter().map(|name| root.join(name)).collect();
    let mut files = Files::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                pending.push(entry?.path());
            }
        } else if path.is_file() {
            files.insert(path.strip_prefix(root)?.to_owned(), fs::read(&path)?);
        }
    }
    Ok(files)
}

fn write_files(root: &Path, files: &Files) -> Result {
    for (path, content) in files {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap_or(root))?;
        fs::write(path, content)?;
    }
    Ok(())
}
