//! Suggests the next step after an installation, with a command that works as typed on this host.

use std::env;
use std::path::Path;

use installer::Options;
use node_api::config::ConfigText;

/// The variable holding the URL that `install.sh` downloads from. The script sets it for the
/// command that it runs.
pub const RELEASE_URL: &str = "HEDDLE_RELEASE_URL";

/// Suggests the next step on a new host. `None` if the host is already a node, or the plugins were
/// installed for the caller's own configuration.
pub fn for_new_host(options: &Options, config: &Path) -> Option<String> {
    // Don't suggest `heddle init` if the file cannot be read, because it would fail.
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
        // The script deletes the binary it downloaded, so we can't suggest running that.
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

/// A note for when the shell won't find the installed binary. On RHEL, sudo doesn't search
/// /usr/local/bin.
pub fn path_note(bin: &Path) -> Option<String> {
    if is_in_path(&bin.join("heddle")) {
        return None;
    }
    let bin = bin.display();
    Some(format!(
        "note: use {bin}/heddle instead of heddle in all commands, or put {bin} first in PATH (for sudo: secure_path in /etc/sudoers)"
    ))
}

/// The prefix that this user needs to run a command as root.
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
