//! What `heddle init` and `heddle join` install, depending on where the running program is.

use std::env;
use std::path::{Path, PathBuf};

use cli_common::output::Result;
use installer::Options;

use super::daemon_files::{CONFIG, daemon_files};

/// The programs of the Debian and RPM packages, which also contain the units.
const PACKAGED_PROGRAM: &str = "/usr/bin/heddle";
const PACKAGED_PLUGINS: &str = "/usr/lib/heddle/heddle-cni";
pub const DEFAULT_PREFIX: &str = "/usr/local";

/// From a package, only the plugins. Otherwise also the daemon, without its configuration.
pub fn options() -> Result<Options> {
    let program = env::current_exe().unwrap_or_default();
    if program == Path::new(PACKAGED_PROGRAM) && Path::new(PACKAGED_PLUGINS).is_file() {
        return Ok(Options {
            from: Some(PACKAGED_PLUGINS.into()),
            ..Options::default()
        });
    }
    let prefix = installer::resolve(prefix(&program))?;
    let mut daemon_files = daemon_files(&prefix)?;
    daemon_files.retain(|file| file.path != Path::new(CONFIG));
    Ok(Options {
        from: Some(plugins(&program)?),
        daemon_dir: Some(prefix.join("bin")),
        daemon_files,
        ..Options::default()
    })
}

/// An installed program keeps its prefix.
fn prefix(program: &Path) -> &Path {
    let bin = program.parent().filter(|dir| dir.ends_with("bin"));
    let bin = bin.filter(|bin| installer::is_installed(bin));
    bin.and_then(Path::parent)
        .unwrap_or(Path::new(DEFAULT_PREFIX))
}

/// `heddle-cni` beside the program, as in an archive, or else the installed one.
fn plugins(program: &Path) -> Result<PathBuf> {
    let beside = program.with_file_name("heddle-cni");
    if beside.is_file() {
        return Ok(beside);
    }
    Ok(installer::installed_plugins()?.0.join("heddle-cni"))
}
