//! `tests/changes.toml`, which maps source folders to suites and steps, and the crates and suites that exist.
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::Deserialize;

use crate::Result;
use crate::find::workspace;

/// The path of the table in the repository.
pub const FILE: &str = "tests/changes.toml";
/// The folder of the suites.
pub const SUITES: &str = "tests/tests";
/// The top-level folders that a build creates.
const OUTPUT: [&str; 2] = ["dist", "target"];

/// The content of [`FILE`], whose first lines describe the keys.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Table {
    /// For a suite, the target of the Makefile that builds the programs which it runs.
    pub prerequisites: BTreeMap<String, String>,
    /// The rows by their names.
    pub rows: BTreeMap<String, Row>,
}

/// The tests for some folders and files.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Row {
    /// Folders, files, and Rust modules without their extension.
    pub paths: Vec<PathBuf>,
    /// Patterns of [`crate::matches()`].
    pub suites: Vec<String>,
    /// Whether all unit tests and all suites are needed.
    pub everything: bool,
    /// Steps of `.ci/release` and `.ci/weekly`.
    pub steps: Vec<String>,
}

impl Table {
    /// Reads [`FILE`].
    pub fn read() -> Result<Table> {
        let text = fs::read_to_string(workspace().join(FILE)).context(FILE)?;
        toml::from_str(&text).context(FILE)
    }

    /// The name and the content of the row with the longest path that contains the file.
    pub fn row_of(&self, file: &Path) -> Option<(&str, &Row)> {
        let module = Some(file.with_extension("")).filter(|_| is_rust(file));
        module
            .as_deref()
            .into_iter()
            .chain(file.ancestors())
            .find_map(|path| self.row_with(path))
    }

    /// The name and the content of the row that has exactly this path.
    pub fn row_with(&self, path: &Path) -> Option<(&str, &Row)> {
        self.rows
            .iter()
            .find(|(_, row)| row.paths.iter().any(|listed| listed == path))
            .map(|(name, row)| (name.as_str(), row))
    }
}

/// The parts of the repository that have tests of their own.
#[derive(Debug)]
pub struct Inventory {
    /// The folders of the crates.
    pub crates: BTreeSet<PathBuf>,
    /// The names of the suites of the lab.
    pub suites: BTreeSet<String>,
}

impl Inventory {
    /// Searches the checkout. A crate is a top-level folder, or directly in one.
    pub fn read() -> Result<Inventory> {
        let mut crates = BTreeSet::new();
        for top in folders_in(Path::new(""))? {
            crates.extend(folders_in(&top)?);
            crates.insert(top);
        }
        crates.retain(|folder| workspace().join(folder).join("Cargo.toml").is_file());
        let suites = entries_of(Path::new(SUITES))?
            .iter()
            .filter(|path| is_rust(path) && !path.ends_with("main.rs"))
            .filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned()))
            .collect();
        Ok(Inventory { crates, suites })
    }

    /// The innermost crate that contains a file.
    pub fn crate_of(&self, file: &Path) -> Option<&PathBuf> {
        file.ancestors().find_map(|folder| self.crates.get(folder))
    }
}

/// The folders directly in a folder of the repository, except for hidden ones and the output of builds.
pub fn folders_in(parent: &Path) -> Result<Vec<PathBuf>> {
    let mut folders = entries_of(parent)?;
    folders.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        workspace().join(path).is_dir() && !name.starts_with('.') && !OUTPUT.contains(&&*name)
    });
    Ok(folders)
}

fn entries_of(parent: &Path) -> Result<Vec<PathBuf>> {
    fs::read_dir(workspace().join(parent))
        .with_context(|| parent.display().to_string())?
        .map(|entry| Ok(parent.join(entry?.file_name())))
        .collect()
}

fn is_rust(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "rs")
}
