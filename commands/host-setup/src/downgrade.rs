//! `heddle downgrade`: returns this host to an older release, for `heddle provision --downgrade`.
//! The older binary does the installation. This newer binary stays in charge, so that it can
//! take over again if the older daemon does not start.

use std::env;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Args;
use cli_common::output::{Failure, Result, exit_code};
use local_node::client;

use crate::cleanup::remove_guard;
use crate::location;
use crate::process::{is_this_binary, output_of};
use crate::settings::Settings;
use crate::upgrade::previous::Previous;
use crate::upgrade::restart::Restart;

#[derive(Debug, Args)]
pub struct Downgrade {
    /// The older `heddle`, in a private directory together with its `heddle-cni`
    binary: PathBuf,
    /// Only check that the downgrade is possible
    #[arg(long)]
    check: bool,
    /// Wait up to this many seconds for the node to reach its peers again
    #[arg(long, value_name = "SECONDS")]
    wait: u32,
    /// Do not open ports in ufw or firewalld
    #[arg(long)]
    no_firewall: bool,
}

impl Downgrade {
    pub async fn run(self, settings: &Settings) -> Result {
        let config = settings.load()?;
        self.check_configuration(settings)?;
        if self.check {
            return Ok(ExitCode::SUCCESS);
        }
        let installed = env::current_exe()?;
        let previous = Previous::of(&installed);
        previous.save(&installed, &location::installed_plugins()?)?;
        let mut upgrade = self.older_command(&["upgrade", "--force"]);
        upgrade.arg(format!("--wait={}", self.wait));
        if self.no_firewall {
            upgrade.arg("--no-firewall");
        }
        let has_succeeded = upgrade.status()?.success();
        if !has_succeeded
            && !is_this_binary(&installed)
            && client::daemon_version(&config.run_dir).await.is_err()
        {
            let restart = Restart {
                config: &config,
                previous: &previous,
                was_ready: false,
                timeout: Duration::from_secs(self.wait.into()),
            };
            restart.go_back().await?;
            return Err(Failure::new(
                "the older daemon does not start, so the newer binaries run again: see `journalctl -u heddle`",
            ));
        }
        previous.remove();
        if !is_this_binary(&installed) {
            remove_guard(&config)?;
        }
        // If the older binary failed, it has already printed the error.
        Ok(exit_code(has_succeeded))
    }

    fn check_configuration(&self, settings: &Settings) -> Result<()> {
        let mut check = self.older_command(&["config", "check", "--config"]);
        let checked = output_of(check.arg(&settings.config));
        checked.map(drop).map_err(|cause| {
            let cause = cause.to_string();
            let prefix = format!("heddle: {}: ", settings.config.display());
            Failure::configuration(format!(
                "the older release rejects the configuration ({}): change that setting with `heddle config set` or `unset`",
                cause.strip_prefix(&prefix).unwrap_or(&cause)
            ))
        })
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "only the older binary has the files of its release"
    )]
    fn older_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(arguments);
        command
    }
}
