//! Compares the plugins with the manifest of their directory.

use std::collections::BTreeSet;
use std::fmt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::error::Result;
use super::files::FileState;
use super::manifest::Manifest;
use super::options::Options;
use super::plan::OWNER_EXECUTE;
use super::{drivers, prefix, program, runtimes};

/// What to do about damage on a Kubernetes node.
pub const REMEDY_ON_KUBERNETES: &str =
    "delete Heddle's pod on this node: the new pod installs the plugins";
/// What to do about damage on other hosts.
pub const REMEDY_ON_HOSTS: &str =
    "install Heddle again: reinstall the package, or run `heddle install` from the archive";

/// An installed file that differs from the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub path: PathBuf,
    pub kind: DamageKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageKind {
    Missing,
    Changed,
    NotExecutable,
}

impl fmt::Display for DamageKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Missing => "it is missing",
            Self::Changed => "it differs from the installed file",
            Self::NotExecutable => "it is not executable",
        })
    }
}

impl Damage {
    /// Whether the damage affects the binary or a prefixed name, which Heddle's own conflists use.
    pub fn is_essential(&self) -> bool {
        is_prefixed(&self.path)
    }
}

/// The plugin directories that the runtimes of this host may use.
pub fn directories() -> BTreeSet<PathBuf> {
    let mut dirs = BTreeSet::new();
    // If the configuration of a runtime is invalid or unreadable, only the fixed directories are
    // known. `heddle install` reports that error.
    if let Ok(configured) = runtimes::directories(&Options::default()) {
        dirs.extend(configured.into_iter().map(|directories| directories.bin));
    }
    let for_drivers = prefix::in_each_prefix(drivers::DIR);
    for fixed in for_drivers
        .into_iter()
        .chain([runtimes::DEFAULT_BIN.into()])
    {
        // Nothing can have been installed in a directory that cannot be resolved.
        if let Ok(dir) = runtimes::resolve(&fixed) {
            dirs.insert(dir);
        }
    }
    dirs
}

pub fn program_in(bin: &Path) -> PathBuf {
    bin.join(program::NAME)
}

/// Runs a directory's binary to check that it's `heddle-cni`. Useful when there is no manifest.
///
/// # Errors
/// If it does not run, or is another program.
pub fn identify(bin: &Path) -> Result<()> {
    program::Program::read(Some(&program_in(bin)))?;
    Ok(())
}

/// Lists a directory's damaged files, the binary first. Empty if there is no manifest.
pub fn examine(bin: &Path) -> Result<Vec<Damage>> {
    let manifest = &Manifest::read(bin)?;
    let mut damaged = Vec::new();
    // The daemon's directory has a manifest too, but no plugins.
    if !manifest.lists(&program_in(bin)) {
        return Ok(damaged);
    }
    for path in manifest.installed_files() {
        // Skip files in other directories, and the configuration, which has an extension.
        let is_plugin = path.parent() == Some(bin) && path.extension().is_none();
        if is_plugin && let Some(kind) = damage_of(path, manifest)? {
            let path = path.to_owned();
            damaged.push(Damage { path, kind });
        }
    }
    damaged.sort_by_key(|damage| {
        if damage.path.ends_with(program::NAME) {
            0
        } else if damage.is_essential() {
            1
        } else {
            2
        }
    });
    Ok(damaged)
}

/// How one installed file differs from the manifest. A standard name is only checked for its
/// existence, since another installer may take it over.
fn damage_of(path: &Path, manifest: &Manifest) -> Result<Option<DamageKind>> {
    if !is_prefixed(path) {
        let is_missing = manifest.lists_regular(path) && path.symlink_metadata().is_err();
        return Ok(is_missing.then_some(DamageKind::Missing));
    }
    let state = FileState::of(path)?;
    Ok(if state == FileState::Absent {
        Some(DamageKind::Missing)
    } else if !manifest.installed(&state, path) {
        Some(DamageKind::Changed)
    } else if path.ends_with(program::NAME) && !is_executable(path) {
        Some(DamageKind::NotExecutable)
    } else {
        None
    })
}

/// Whether the file name starts with `heddle-`, a prefix that only Heddle uses.
fn is_prefixed(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().starts_with(program::PREFIX)
}

/// Whether the owner may execute a file. A file that cannot be examined cannot be executed either.
fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|metadata| metadata.permissions().mode() & OWNER_EXECUTE != 0)
}
