//! Standard names that would hide another project's plugin later in a runtime's search path.

use std::collections::BTreeSet;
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
    let mut lacking = BTreeSet::new();
    files.retain(|(path, content)| {
        if !matches!(content, Content::Standard { .. }) || path.exists() || manifest.lists(path) {
            return true;
        }
        let name = path.file_name().unwrap_or_default();
        let mut found = None;
        let mut without = Vec::new();
        for (runtime, dirs) in &search_paths {
            match dirs
                .iter()
                .map(|dir| dir.join(name))
                .find(|file| is_foreign(file))
            {
                Some(file) => found = found.or(Some(file)),
                None => without.push(*runtime),
            }
        }
        let is_needed = name == LOOPBACK && !without.is_empty();
        match found {
            Some(hidden) if !is_needed => {
                kept.push((Action::Kept, hidden));
                // Don't warn about podman: it searches the usual plugin directories before `bin`,
                // so it probably finds the plugin there.
                lacking.extend(without.into_iter().filter(|it| *it != "podman"));
                false
            }
            _ => true,
        }
    });
    for Change { files, .. } in Change::group(kept) {
        report(&Notice::Skipped(files));
    }
    for runtime in lacking {
        report(&Notice::Lacking(runtime));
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
