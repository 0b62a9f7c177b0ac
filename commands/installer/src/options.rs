//! The options of `heddle install`.

use std::path::PathBuf;

/// What to install, and where.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The binary to install. Defaults to the `heddle-cni` next to the running binary.
    pub from: Option<PathBuf>,
    /// The plugin directory. Defaults to each detected runtime's own.
    pub bin_dir: Option<PathBuf>,
    /// The directory for the example configuration. Defaults to each detected runtime's own.
    pub conf_dir: Option<PathBuf>,
    /// Whether to install the example configuration.
    pub with_conf: bool,
    /// The daemon's conflist, which the podman 5 network refers to; `None` for the default.
    pub conflist: Option<PathBuf>,
    /// The directory for the daemon's binary and manifest; `None` to leave the daemon alone.
    pub daemon_dir: Option<PathBuf>,
    /// The daemon's files, with absolute paths.
    pub daemon_files: Vec<NewFile>,
    /// Whether to replace other programs' files that have the same names.
    pub replace: bool,
    /// Whether to skip existing files that have a standard plugin name, such as `bridge`. Each such
    /// file is a full copy of the binary, so comparing them would take most of a dry run's time.
    pub keeps_standard_names: bool,
    /// Whether to report the changes without making them.
    pub dry_run: bool,
    pub uninstall: bool,
}

#[derive(Clone, Debug)]
pub struct NewFile {
    /// The absolute path.
    pub path: PathBuf,
    pub bytes: Vec<u8>,
    pub mode: u32,
}
