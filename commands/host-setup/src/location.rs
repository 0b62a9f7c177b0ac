//! Where Heddle's binaries are on this host, and whether a package owns them.

use std::path::{Path, PathBuf};
use std::{env, fs};

use cli_common::output::Result;

use crate::systemd::UNIT_DIRECTORY;

/// Where the Debian and RPM packages install the binaries. The packages also provide the systemd
/// units.
const PACKAGED_PROGRAM: &str = "/usr/bin/heddle";
const PACKAGED_PLUGINS: &str = "/usr/lib/heddle/heddle-cni";

/// The default installation prefix. This is `/usr/local` or `/opt`, whichever already has an
/// installation. On a new host, `/opt` is used only if `/usr/local` is read-only.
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

/// Like [`installed_binary`], but falls back to the Debian or RPM package's binary. If a host has
/// both, the installed binary is the one that runs, because its unit in /etc overrides the
/// package's unit.
pub fn installed_or_packaged_binary() -> Option<PathBuf> {
    installed_binary().or_else(|| has_package().then(|| PACKAGED_PROGRAM.into()))
}

/// The prefix under which `binary` was installed. `None` if Heddle did not install `binary`.
pub fn prefix(binary: &Path) -> Option<&Path> {
    let bin = binary.parent()?;
    if !bin.ends_with("bin") || !installer::is_installed(bin) {
        return None;
    }
    bin.parent()
}

/// Finds the `heddle-cni` that belongs to `binary`. For a packaged `binary`, this is the package's
/// `heddle-cni`. Otherwise, looks next to `binary`, as in a release archive, and then in the plugin
/// directories.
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
    // The operator may have added options to the command, so take only its first word.
    let command = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart="))?;
    command.split_whitespace().next().map(PathBuf::from)
}
