//! Heddle's systemd units.

use std::path::Path;
use std::process::Command;

use cli_common::output::{Failure, Result};

use super::Settings;

/// The file that the unit's daemon reads.
pub const UNIT_CONFIG: &str = "/etc/heddle/heddle.toml";

pub fn stop_docker_driver(settings: &Settings) {
    if has_unit(settings) && installer::has_docker() {
        // The command fails if Docker was installed after Heddle. The unit is then missing, and
        // there is no driver to stop.
        let _ = systemctl(&["stop", "heddle-docker"]);
    }
}

/// Whether systemd manages this host, and its unit uses this configuration.
pub fn has_unit(settings: &Settings) -> bool {
    installer::has_systemd() && settings.config == Path::new(UNIT_CONFIG)
}

#[allow(
    clippy::disallowed_methods,
    reason = "systemctl is the interface of systemd that needs no D-Bus daemon"
)]
pub fn systemctl(arguments: &[&str]) -> Result<()> {
    let cause = match Command::new("systemctl").args(arguments).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            stderr.lines().next().unwrap_or_default().to_owned()
        }
        Err(error) => error.to_string(),
    };
    Err(Failure::new(format!(
        "`systemctl {}` failed ({cause}): see `journalctl -u heddle`, then repeat this command",
        arguments.join(" ")
    )))
}
