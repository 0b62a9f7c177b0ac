//! Compares the plugins with the manifest of their directory, and restores those that another program has removed or changed.
//!
//! A repair writes only what the manifest lists, and runs no program. A standard name that another installer has taken over stays as it is.

use std::collections::BTreeSet;
use std::fmt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use cni::files::{Limit, read_up_to};

use super::error::{Error, Result};
use super::files::{self, Fingerprint, StagedFile, State};
use super::lock::DirectoryLock;
use super::manifest::Manifest;
use super::options::Options;
use super::{drivers, program, runtimes, standard_names};

/// What to do about damage on a node of Kubernetes.
pub const REMEDY_ON_KUBERNETES: &str =
    "delete Heddle's pod on this node: the new pod installs the plugins";
/// What to do about damage on other hosts.
pub const REMEDY_ON_HOSTS: &str =
    "install Heddle again: reinstall the package, or run `heddle install` from the archive";

/// An installed file that differs from the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The file.
    pub path: PathBuf,
    /// How it differs.
    pub kind: DamageKind,
}

/// How a file differs from the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageKind {
    /// It does not exist.
    Missing,
    /// It has another content.
    Changed,
    /// It has lost the permission to execute it.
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
    /// Whether it concerns the program or a prefixed name, which Heddle's own conflists use.
    pub fn is_essential(&self) -> bool {
        is_prefixed(&self.path)
    }
}

/// The plugin directories that the runtimes of this host may use.
pub fn directories() -> BTreeSet<PathBuf> {
    // A runtime with an invalid configuration uses no directory.
    let configured = runtimes::directories(&Options::default()).unwrap_or_default();
    let configured = configured.into_iter().map(|directories| directories.bin);
    let fixed = [runtimes::DEFAULT_BIN, drivers::DIR].map(Path::new);
    let fixed = fixed
        .into_iter()
        .filter_map(|dir| runtimes::resolve(dir).ok());
    configured.chain(fixed).collect()
}

/// The path of `heddle-cni` in a plugin directory.
pub fn program_in(bin: &Path) -> PathBuf {
    bin.join(program::NAME)
}

/// Runs the program of a directory, which shows whether it is `heddle-cni` where there is no manifest.
///
/// # Errors
/// If it does not run, or is another program.
pub fn identify(bin: &Path) -> Result<()> {
    program::Program::read(Some(&program_in(bin))).map(drop)
}

/// The damaged files of a directory, the program first. A directory without a manifest has none.
///
/// # Errors
/// If a file cannot be read.
pub fn examine(bin: &Path) -> Result<Vec<Damage>> {
    damage_in(bin, &Manifest::read(bin)?)
}

/// Restores the damaged files, and returns them. The source of the program is the `heddle-cni` beside the running program.
///
/// # Errors
/// The first error; [`Error::Locked`] during an installation.
pub fn repair(bin: &Path) -> Result<Vec<Damage>> {
    let _lock = DirectoryLock::try_new(bin)?;
    let manifest = Manifest::read(bin)?;
    let damaged = damage_in(bin, &manifest)?;
    for damage in &damaged {
        let path = &damage.path;
        files::remove_temporary(path);
        if path.ends_with(program::NAME) {
            let bytes = intact_program(&program::default_path(), path, &manifest)?;
            StagedFile::file(path, &bytes, program::MODE)?.publish()?;
        } else if damage.is_essential() {
            StagedFile::symlink(path, program::NAME)?.publish()?;
        } else {
            let bytes = standard_content(bin, path, &manifest)?;
            StagedFile::file(path, &bytes, program::MODE)?.publish_if_absent()?;
        }
    }
    Ok(damaged)
}

fn damage_in(bin: &Path, manifest: &Manifest) -> Result<Vec<Damage>> {
    let mut damaged = Vec::new();
    // The directory of the daemon's program has a manifest too.
    if !manifest.lists(&program_in(bin)) {
        return Ok(damaged);
    }
    for path in manifest.installed_files() {
        let is_plugin = path.parent() == Some(bin) && path.extension().is_none();
        if is_plugin && let Some(kind) = damage_of(path, manifest)? {
            let path = path.to_owned();
            damaged.push(Damage { path, kind });
        }
    }
    damaged.sort_by_key(|damage| {
        (
            !damage.path.ends_with(program::NAME),
            !damage.is_essential(),
        )
    });
    Ok(damaged)
}

fn damage_of(path: &Path, manifest: &Manifest) -> Result<Option<DamageKind>> {
    if !is_prefixed(path) {
        // The links of releases before 0.3.0 must not come back.
        let is_missing = manifest.lists_regular(path) && path.symlink_metadata().is_err();
        return Ok(is_missing.then_some(DamageKind::Missing));
    }
    let state = State::of(path)?;
    Ok(if state == State::Absent {
        Some(DamageKind::Missing)
    } else if !manifest.installed(&state, path) {
        Some(DamageKind::Changed)
    } else if path.ends_with(program::NAME) && !is_executable(path) {
        Some(DamageKind::NotExecutable)
    } else {
        None
    })
}

fn is_prefixed(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().starts_with(program::PREFIX)
}

fn is_executable(path: &Path) -> bool {
    let metadata = path.metadata();
    metadata.is_ok_and(|metadata| metadata.permissions().mode() & 0o100 != 0)
}

/// The content of `source`, or else of the `installed` program itself, if the manifest lists that content.
fn intact_program(source: &Path, installed: &Path, manifest: &Manifest) -> Result<Vec<u8>> {
    [source, installed]
        .into_iter()
        .filter_map(|file| read_up_to(file, Limit::Large).ok())
        .find(|bytes| lists_content(manifest, installed, bytes))
        .ok_or(Error::NoIntactCopy)
}

/// The launcher that an installation wrote, or else a copy of the program.
fn standard_content(bin: &Path, path: &Path, manifest: &Manifest) -> Result<Vec<u8>> {
    let dirs = manifest.recorded_dirs().iter();
    let mut launchers = dirs.filter_map(|dir| standard_names::launcher_in(dir));
    if let Some(launcher) = launchers.find(|text| lists_content(manifest, path, text.as_bytes())) {
        return Ok(launcher.into_bytes());
    }
    intact_program(&program_in(bin), path, manifest)
}

fn lists_content(manifest: &Manifest, path: &Path, bytes: &[u8]) -> bool {
    let state = State::Present(Fingerprint::File(files::digest(bytes)));
    manifest.installed(&state, path)
}
