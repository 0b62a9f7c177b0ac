//! Where Heddle's binaries are on this host, and whether a package owns them.

use std::path::{Path, PathBuf};
use std::{env, fs};

use cli_common::output::Result;

use crate::systemd::UNIT_DIRECTORY;

/// The binaries of the Debian and RPM packages, which also contain the units.
const PACKAGED_PROGRAM: &str = "/usr/bin/heddle";
const PACKAGED_PLUGINS: &str = "/usr/lib/heddle/heddle-cni";

/// `/usr/local`, or `/opt` if that is read-only.
pub fn default_prefix() -> &'static Path {
    installer::prefix_for("bin")
}

/// Whether the Debian or RPM package is installed.
pub fn has_package() -> bool {
    Path::new(PACKAGED_PROGRAM).is_file() && Path::new(PACKAGED_PLUGINS).is_file()
}

pub fn is_packaged(binary: &Path) -> bool {
    binary == Path::new(PACKAGED_PROGRAM) && has_package()
}

/// The `heddle` installed by `init`, `join` or `install --daemon`, under any prefix. The file
/// itself may be missing or damaged.
pub fn installed_binary() -> Option<PathBuf> {
    let candidates = [
        binary_of_unit(),
        env::current_exe().ok(),
        Some(default_prefix().join("bin/heddle")),
    ];
    let prefix = candidates.iter().flatten().find_map(|path| prefix(path))?;
    Some(prefix.join("bin/heddle"))
}

/// Like [`installed_binary`], but also finds the package's. On a host that has both, the unit in
/// /etc overrides the package's.
pub fn installed_or_packaged_binary() -> Option<PathBuf> {
    installed_binary().or_else(|| has_package().then(|| PACKAGED_PROGRAM.into()))
}

/// The prefix under which `binary` was installed; `None` if it was not.
pub fn prefix(binary: &Path) -> Option<&Path> {
    let bin = binary.parent()?;
    if !bin.ends_with("bin") || !installer::is_installed(bin) {
        return None;
    }
    bin.parent()
}

/// Finds the `heddle-cni` that belongs to `binary`: the package's, the one next to it (as in an
/// archive), or else the installed one.
pub fn plugins(binary: &Path) -> Result<PathBuf> {
    if is_packaged(binary) {
        return Ok(PACKAGED_PLUGINS.into());
    }
    let beside = binary.with_file_name("heddle-cni");
    if beside.is_file() {
        return Ok(beside);
    }
    installed_plugins()
}

pub fn installed_plugins() -> Result<PathBuf> {
    let (bin_dir, _conf_dir) = installer::installed_plugins()?;
    Ok(bin_dir.join("heddle-cni"))
}

/// Reads the binary's path from the unit. The unit is installed even on hosts without systemd, so
/// it always records the prefix.
fn binary_of_unit() -> Option<PathBuf> {
    let unit = fs::read_to_string(Path::new(UNIT_DIRECTORY).join("heddle.service")).ok()?;
    // The operator may have added options.
    let command = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart="))?;
    command.split_whitespace().next().map(PathBuf::from)
}
