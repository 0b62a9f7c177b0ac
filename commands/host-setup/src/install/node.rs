//! What `heddle init`, `join` and `upgrade` install.

use std::env;
use std::path::{Path, PathBuf};

use cli_common::output::Result;
use installer::Options;

use super::daemon_files::{Documents, daemon_files, units};
use crate::location::{self, is_packaged, plugins};
use crate::settings::UNIT_CONFIG;

/// The installer options for `init` and `join`. If this binary comes from a Debian or RPM package,
/// only the plugins are installed. Otherwise, the daemon is installed too.
pub fn options(documents: Documents) -> Result<Options> {
    // `current_exe` fails only if /proc is not mounted. In that case `daemon_files` fails too, and
    // reports the error.
    let program = env::current_exe().unwrap_or_default();
    if is_packaged(&program) {
        return Ok(Options {
            from: Some(plugins(&program)?),
            ..Options::default()
        });
    }
    let installed = location::installed_binary();
    let prefix = location::prefix(&program)
        .or_else(|| location::prefix(installed.as_deref()?))
        .unwrap_or(location::default_prefix());
    options_for(prefix, plugins(&program)?, documents)
}

/// The options for a dry run that checks the units, plugins and drivers of a node. `installed` is
/// the path of the node's `heddle`.
pub fn options_of_check(installed: &Path) -> Result<Options> {
    let mut options = Options {
        from: Some(plugins(&env::current_exe()?)?),
        keeps_standard_names: true,
        dry_run: true,
        ..Options::default()
    };
    if !is_packaged(installed) {
        options.daemon_dir = installed.parent().map(Path::to_owned);
        options.daemon_files = units(&installer::resolve(installed)?).collect();
    }
    Ok(options)
}

/// The installer options for installing `plugins`, and for installing this binary as the daemon.
/// They leave out the configuration file.
pub fn options_for(prefix: &Path, plugins: PathBuf, documents: Documents) -> Result<Options> {
    let prefix = installer::resolve(prefix)?;
    let mut daemon_files = daemon_files(&prefix, documents)?;
    daemon_files.retain(|file| file.path != Path::new(UNIT_CONFIG));
    Ok(Options {
        from: Some(plugins),
        daemon_dir: Some(prefix.join("bin")),
        daemon_files,
        ..Options::default()
    })
}

/// Finds the `heddle-cni` that was installed with the running binary. The installer's default is to
/// look next to the running binary, but an installation puts the two in different directories.
/// Returns `None` if the running binary is not an installed one.
pub fn plugins_of_installed_program() -> Option<PathBuf> {
    let program = env::current_exe().ok()?;
    if !is_packaged(&program) && !installer::is_installed(program.parent()?) {
        return None;
    }
    // If the plugins are missing, the installer reports that later.
    plugins(&program).ok()
}
