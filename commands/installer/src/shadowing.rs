//! Standard names that would hide another project's plugin later in a runtime's search path.

use std::path::{Path, PathBuf};

use super::error::Result;
use super::files::FileState;
use super::manifest::Manifest;
use super::notice::{Action, Change, Notice, Report};
use super::plan::Content;
use super::runtimes;

/// containerd starts no pod without this plugin, whichever network it uses.
const LOOPBACK: &str = "loopback";

/// Removes shadowing names from `files`, and reports the other project's plugins that stay in use.
/// A name that is already installed is still updated, because running pods depend on it.
pub fn leave_out(bin: &Path, files: &mut Vec<(PathBuf, Content)>, report: Report) -> Result<()> {
    let search_paths = runtimes::searched_after(bin)?;
    let manifest = Manifest::read(bin)?;
    let mut kept = Vec::new();
    files.retain(|(path, content)| {
        if !matches!(content, Content::Standard { .. }) || path.exists() || manifest.lists(path) {
            return true;
        }
        let name = path.file_name().unwrap_or_default();
        let found: Vec<PathBuf> = search_paths
            .iter()
            .filter_map(|dirs| {
                dirs.iter()
                    .map(|dir| dir.join(name))
                    .find(|file| is_foreign(file))
            })
            .collect();
        let is_needed = name == LOOPBACK && found.len() < search_paths.len();
        match found.into_iter().next() {
            Some(hidden) if !is_needed => {
                kept.push((Action::Kept, hidden));
                false
            }
            _ => true,
        }
    });
    for Change { files, .. } in Change::group(kept) {
        report(&Notice::Skipped(files));
    }
    Ok(())
}

/// Whether the file exists and, as far as we know, wasn't installed by us.
fn is_foreign(file: &Path) -> bool {
    let is_ours = || -> Result<bool> {
        let manifest = Manifest::read(file.parent().unwrap_or(file))?;
        Ok(manifest.lists(file) && manifest.installed(&FileState::of(file)?, file))
    };
    file.is_file() && !is_ours().unwrap_or(false)
}
