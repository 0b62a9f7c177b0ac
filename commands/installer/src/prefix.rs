//! Chooses the installation prefix, under which Heddle installs its own programs.

use std::path::{Path, PathBuf};

use rustix::fs::{StatVfsMountFlags, statvfs};

use super::manifest;

pub const USUAL_PREFIX: &str = "/usr/local";
/// The possible prefixes, in order of preference. `/opt` is for systems with a read-only `/usr`,
/// such as Flatcar.
pub const PREFIXES: [&str; 2] = [USUAL_PREFIX, "/opt"];

/// Returns the prefix that already has an installation in its subdirectory `dir`. If no prefix has
/// one, returns the first writable prefix, or `/usr/local` if both are read-only.
pub fn prefix_for(dir: &str) -> &'static Path {
    let prefixes = PREFIXES.map(Path::new);
    let used = prefixes.iter().find(|it| is_installed(&it.join(dir)));
    let writable = || prefixes.iter().find(|it| !is_read_only(it));
    used.or_else(writable).unwrap_or(&prefixes[0])
}

/// The subdirectory `dir` of each prefix.
pub fn in_each_prefix(dir: &str) -> [PathBuf; 2] {
    PREFIXES.map(|prefix| Path::new(prefix).join(dir))
}

/// Whether an installation left its manifest in this directory.
pub fn is_installed(dir: &Path) -> bool {
    dir.join(manifest::NAME).exists()
}

/// Whether the directory is, or would be created, on a read-only file system.
pub fn is_read_only(dir: &Path) -> bool {
    let file_system = dir.ancestors().find_map(|path| statvfs(path).ok());
    file_system.is_some_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY))
}
