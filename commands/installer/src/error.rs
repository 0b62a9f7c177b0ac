//! Why an installation failed, with a remedy.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {action} {}: {source}: {}", .path.display(), remedy(.source))]
    File {
        /// The failed action, as a verb.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{} does not exist: run `make build`, or specify the binary with --from", .0.display())]
    NoProgram(PathBuf),
    /// The binary to install isn't `heddle-cni`, or was built for another architecture.
    #[error(
        "{} does not run here ({source}): is it heddle-cni, built for {}?",
        .path.display(),
        std::env::consts::ARCH
    )]
    InvalidProgram { path: PathBuf, source: RunError },
    /// The binary runs, but not from the directory it was installed in.
    #[error(
        "{} does not run ({source}): if its file system is mounted with noexec, mount it with exec, or use another directory (see --help)",
        .path.display()
    )]
    NotExecutable { path: PathBuf, source: RunError },
    /// A file that we didn't install is in our binary's place.
    #[error("{} was not installed by Heddle: move it away, or use --replace", .0.display())]
    ForeignProgram(PathBuf),
    #[error(
        "{} exists, but --replace needs this name for the backup of {}: move it away",
        .backup.display(),
        .path.display()
    )]
    BackupExists { path: PathBuf, backup: PathBuf },
    /// The configuration of a runtime is invalid, so its directories are unknown.
    #[error(
        "{}: line {line}: invalid TOML: {message}: fix it, or use --bin-dir and --conf-dir",
        .path.display()
    )]
    InvalidToml {
        path: PathBuf,
        line: usize,
        message: String,
    },
    #[error("heddle-cni is not installed in any known directory: run `heddle install`")]
    NotInstalled,
    /// A bridge or a setting of the plugins cannot be removed.
    #[error("{0}: run the removal again as root")]
    Node(#[from] netlink::Error),
    /// The directory's name can't be represented in the manifest.
    #[error("{0:?}: the path is not valid UTF-8 or contains a line feed: use another directory")]
    InvalidPath(PathBuf),
    #[error(
        "another installation has locked {} for a minute: `lsof` shows its process",
        .0.display()
    )]
    Locked(PathBuf),
    /// A signal interrupted the installation or removal. Changes may remain: a rollback covers only
    /// the current directory, and doesn't restore files that an update replaced.
    #[error("terminated by {0}: run the command again to complete it")]
    Interrupted(&'static str),
}

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Run(#[from] io::Error),
    #[error("{0}: {1}")]
    Failed(&'static str, ExitStatus),
    #[error("--list printed no plugins")]
    NoPlugins,
}

impl Error {
    /// Whether a file could not be written because of a read-only file system.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::File { source, .. } if source.kind() == ErrorKind::ReadOnlyFilesystem)
    }

    /// Builds a `map_err` callback for a failed `action` on `path`.
    pub fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File {
            action,
            path: path.to_owned(),
            source,
        }
    }
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "free some space there",
        ErrorKind::PermissionDenied => "run as root, or use other directories (see --help)",
        ErrorKind::ReadOnlyFilesystem => "mount it writable, or use other directories (see --help)",
        _ => "use other directories (see --help)",
    }
}
