//! What an installation reports while it runs.

use std::fmt;
use std::path::PathBuf;

use super::files;
use super::kernel::{Feature, feature_remedy};
use super::manifest;
use super::runtimes::DEFAULT_BIN;

/// If a change has more files than this, its message counts them instead of listing them.
const MAX_NAMES: usize = 20;

pub type Report<'a> = &'a mut dyn FnMut(&Notice);

/// One line of output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The plugin directory, and why it was chosen.
    PluginDir(PathBuf, Vec<&'static str>),
    /// A runtime's plugin directory is read-only, so the default one is used.
    ReadOnly(PathBuf),
    /// The runtimes that get a network driver.
    Drivers(Vec<&'static str>),
    Done(Change),
    /// With `--dry-run`: a change that would have been made.
    Planned(Change),
    /// The plugin directory, and the configuration directory if requested, are up to date.
    Unchanged(PathBuf, Option<PathBuf>),
    /// These files belong to other programs, and `--replace` was not given.
    Skipped(Files),
    /// This runtime won't find some plugins. We skipped them because another program has installed
    /// them, but that program's directory is not in this runtime's search path.
    Lacking(&'static str),
    /// The file was modified after its installation, so it is not removed, and neither is the
    /// backup.
    Modified {
        path: PathBuf,
        /// The backup of the file that it replaced.
        backup: Option<PathBuf>,
    },
    /// The plugins' state on the node was removed, or would have been with `--dry-run`.
    NodeRestored {
        /// The bridges, settings and directories.
        objects: Vec<String>,
        /// Whether the objects still exist.
        dry_run: bool,
    },
    /// This many links still belong to pods, so the plugins' state was not removed.
    PodsRemain(usize),
    /// There is no manifest in this directory, or in any known one.
    NothingToRemove(Option<PathBuf>),
    /// Runtimes use this configuration, because it sorts before ours.
    PrecedingConf(PathBuf),
    /// Kernel features can be probed only as root with all capabilities.
    KernelNotChecked,
    MissingFeature(Feature),
    /// The daemon was installed for the first time.
    ConfigureDaemon,
    /// The daemon was updated.
    RestartDaemon,
}

/// A change to files of one directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub action: Action,
    pub files: Files,
}

/// What an installation does with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The file was created or replaced.
    Installed,
    /// The file was created as a link to the program.
    Linked,
    /// The file was renamed to its backup.
    Kept,
    Removed,
    /// The backup was moved back to its original name.
    Restored,
}

/// Files of one directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    dir: PathBuf,
    names: Vec<String>,
}

impl Change {
    /// Groups files by action and directory, in order of first appearance.
    pub fn group(files: impl IntoIterator<Item = (Action, PathBuf)>) -> Vec<Self> {
        let mut changes: Vec<Self> = Vec::new();
        for (action, path) in files {
            let dir = path.parent().unwrap_or(&path).to_owned();
            let name = path.file_name().unwrap_or_default();
            let mut names = vec![name.to_string_lossy().into_owned()];
            let known = changes
                .iter_mut()
                .find(|change| change.action == action && change.files.dir == dir);
            match known {
                Some(change) => change.files.names.append(&mut names),
                None => changes.push(Self {
                    action,
                    files: Files { dir, names },
                }),
            }
        }
        changes
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PluginDir(bin, reasons) => {
                write!(
                    f,
                    "plugin directory: {} ({})",
                    bin.display(),
                    reasons.join(", ")
                )
            }
            Self::ReadOnly(bin) => write!(
                f,
                "note: {} is read-only, so the plugins go to {DEFAULT_BIN}: if a runtime needs them, add that to its search path",
                bin.display()
            ),
            Self::Drivers(runtimes) => {
                write!(f, "network \"heddle\" for {}", runtimes.join(" and "))
            }
            Self::Done(change) => change.fmt(f),
            Self::Planned(change) => write!(f, "would have {change}"),
            Self::Unchanged(bin, None) => write!(f, "unchanged: {}", bin.display()),
            Self::Unchanged(bin, Some(conf)) => {
                write!(f, "unchanged: {}, {}", bin.display(), conf.display())
            }
            Self::Skipped(files) if files.names.len() == 1 => write!(
                f,
                "skipped: {files} belongs to another program (replace it with --replace)"
            ),
            Self::Skipped(files) => write!(
                f,
                "skipped: {files} belong to other programs (replace them with --replace)"
            ),
            Self::Lacking(runtime) => write!(
                f,
                "note: {runtime} will not find the skipped plugins: if its networks need them, add their directory to its search path, or use --replace"
            ),
            Self::Modified { path, backup } => {
                write!(
                    f,
                    "skipped: {} was modified after its installation",
                    path.display()
                )?;
                match backup {
                    Some(backup) => write!(f, "; its backup is {}", backup.display()),
                    None => Ok(()),
                }
            }
            Self::NodeRestored { objects, dry_run } => {
                let verb = if *dry_run { "would have removed" } else { "removed" };
                write!(f, "{verb} {}", objects.join(", "))
            }
            Self::PodsRemain(links) => write!(
                f,
                "kept the bridges and settings of the plugins, because pods use them ({links} links): delete the pods, then repeat this"
            ),
            Self::NothingToRemove(Some(bin)) => {
                write!(
                    f,
                    "nothing to remove: no {} in {}",
                    manifest::NAME,
                    bin.display()
                )
            }
            Self::NothingToRemove(None) => {
                write!(
                    f,
                    "nothing to remove: no {} in any known directory",
                    manifest::NAME
                )
            }
            Self::PrecedingConf(path) => write!(
                f,
                "note: most runtimes use {}, since its name sorts first",
                path.display()
            ),
            Self::KernelNotChecked => f.write_str(
                "note: kernel features were not checked, which needs root with all capabilities",
            ),
            Self::MissingFeature(feature) => write!(
                f,
                "the kernel has no {}: {}",
                feature.name,
                feature_remedy(feature)
            ),
            Self::ConfigureDaemon => f.write_str(
                "next: run `systemctl enable --now heddle`",
            ),
            Self::RestartDaemon => f.write_str(
                "next: run `systemctl daemon-reload && systemctl restart heddle` if the daemon is in use",
            ),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { action, files } = self;
        match action {
            Action::Installed => write!(f, "installed {files}"),
            Action::Linked => write!(f, "linked {files}"),
            Action::Kept => {
                let original = match files.names.as_slice() {
                    [name] => files.dir.join(name),
                    _ => "NAME".into(),
                };
                let backup = files::backup_path(&original);
                write!(f, "kept {files} as {}", backup.display())
            }
            Action::Removed => write!(f, "removed {files}"),
            Action::Restored => write!(f, "restored {files}"),
        }
    }
}

impl fmt::Display for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dir = self.dir.display();
        match self.names.as_slice() {
            [name] => write!(f, "{}", self.dir.join(name).display()),
            names if names.len() <= MAX_NAMES => write!(f, "{} in {dir}", names.join(", ")),
            names => write!(f, "{} files in {dir}", names.len()),
        }
    }
}
