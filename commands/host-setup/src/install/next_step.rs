//! Suggests the next step after an installation, with a command that works as typed on this host.

use std::env;
use std::path::Path;

use installer::Options;
use node_api::config::ConfigText;

/// The environment variable with the URL from which `install.sh` downloads the release. The script
/// sets this variable when it runs `heddle`.
pub const RELEASE_URL: &str = "HEDDLE_RELEASE_URL";

/// Suggests the next step on a new host. Returns `None` if the host is already a node, or after an
/// uninstallation. Also returns `None` if only the plugins were installed, with `--bin-dir`, since
/// the operator then has their own network configuration.
pub fn for_new_host(options: &Options, config: &Path) -> Option<String> {
    // If the file cannot be read, `heddle init` would fail, so don't suggest that command.
    let is_new = ConfigText::read(config).is_ok_and(|text| !text.names_cluster());
    if options.uninstall || !is_new {
        return None;
    }
    let program = match &options.daemon_dir {
        Some(bin) => bin.join("heddle"),
        None if options.bin_dir.is_some() => return None,
        None if options.with_conf => {
            return Some("next: start a container in the network \"heddle\"".to_owned());
        }
        // `install.sh` deletes the downloaded binary when it exits, so we can't suggest running
        // that binary.
        None if env::var_os(RELEASE_URL).is_some() => {
            return Some(
                "next: to connect hosts, run install.sh with `init` or `join TOKEN`".to_owned(),
            );
        }
        None => env::current_exe().ok()?,
    };
    let heddle = if is_in_path(&program) {
        format!("{}heddle", sudo())
    } else {
        format!("{}{}", sudo(), program.display())
    };
    Some(format!(
        "next: run `{heddle} init` to create a cluster, or `{heddle} join TOKEN` to join one"
    ))
}

/// Returns a note for the operator if `heddle` in `PATH` is not the binary in `bin`. This happens
/// on RHEL, where sudo doesn't search /usr/local/bin.
pub fn path_note(bin: &Path) -> Option<String> {
    if is_in_path(&bin.join("heddle")) {
        return None;
    }
    let bin = bin.display();
    Some(format!(
        "note: use {bin}/heddle instead of heddle in all commands, or put {bin} first in PATH (for sudo: secure_path in /etc/sudoers)"
    ))
}

/// The prefix for suggested commands: `"sudo "` if this command was run with sudo, and otherwise
/// empty.
pub fn sudo() -> &'static str {
    if env::var_os("SUDO_USER").is_some() {
        "sudo "
    } else {
        ""
    }
}

/// Whether `heddle` in `PATH` resolves to `program`, which must be a canonical path.
fn is_in_path(program: &Path) -> bool {
    let found = installer::find_in_path("heddle");
    found.is_some_and(|found| found.canonicalize().is_ok_and(|found| found == program))
}
