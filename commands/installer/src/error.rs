//! Why an installation failed, with a remedy.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

pub type Result<T> = std::result::Result<T, Error>;

/// Why an installation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file could not be read, written or removed.
    #[error("cannot {action} {}: {source}: {}", .path.display(), remedy(.source))]
    File {
        /// The failed action, as a verb.
        action: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// The program to install does not exist.
    #[error("{} does not exist: run `make build`, or name the program with --from", .0.display())]
    NoProgram(PathBuf),
    /// The program to install is another program, or for another architecture.
    #[error(
        "{} does not run here ({source}): is it heddle-cni, built for {}?",
        .path.display(),
        std::env::consts::ARCH
    )]
    InvalidProgram {
        /// The path of the program.
        path: PathBuf,
        /// The result of running it.
        source: RunError,
    },
    /// The program runs, but not from the directory in which it was installed.
    #[error(
        "{} does not run ({source}): if its file system is mounted with noexec, mount it with exec, or use another directory (see --help)",
        .path.display()
    )]
    NotExecutable {
        /// The path of the installed program.
        path: PathBuf,
        /// The result of running it.
        source: RunError,
    },
    /// A file that was not installed has the name of the program.
    #[error("{} was not installed by Heddle: move it away, or use --replace", .0.display())]
    ForeignProgram(PathBuf),
    /// The name of a backup is in use.
    #[error(
        "{} exists, but --replace needs this name for the backup of {}: move it away",
        .backup.display(),
        .path.display()
    )]
    BackupExists {
        /// The file that would be replaced.
        path: PathBuf,
        /// The name that its backup would get.
        backup: PathBuf,
    },
    /// The configuration of a runtime is invalid, so its directories are unknown.
    #[error(
        "{}: line {line}: invalid TOML: {message}: correct it, or use --bin-dir and --conf-dir",
        .path.display()
    )]
    InvalidToml {
        /// The path of the configuration.
        path: PathBuf,
        /// The number of the line with the error.
        line: usize,
        /// What is wrong there.
        message: String,
    },
    /// There is no `heddle-cni` in the plugin directories.
    #[error("heddle-cni is not installed in any known directory: run `heddle install`")]
    NotInstalled,
    /// A bridge or a setting of the plugins cannot be removed.
    #[error("{0}: run the removal again as root")]
    Node(#[from] netlink::Error),
    /// The manifest cannot contain the name of the directory.
    #[error("{0:?}: the path is not valid UTF-8 or contains a line feed: use another directory")]
    InvalidPath(PathBuf),
    /// Another installation holds the lock of the directory.
    #[error(
        "another installation has locked {} for a minute: `lsof` shows its process",
        .0.display()
    )]
    Locked(PathBuf),
    /// A signal terminated the installation.
    #[error("terminated by {0}; all changes were reverted")]
    Interrupted(&'static str),
}

/// Why a program does not run as expected.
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

    /// For `map_err`: an error of `action` on a file.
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
