//! `heddle daemon`: its start, and its restart after SIGHUP.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use cli_common::output::{Failure, Result};
use node_api::config::Config;
use node_api::host::access;
use node_host::host_addresses;
use overlay_daemon::Exit;

use super::{Settings, log};

pub async fn run(settings: &Settings) -> Result {
    let load = |text: Option<&str>| {
        access::check_configuration(&settings.config)?;
        match text {
            Some(text) => Config::load_text(text, &settings.config, settings, host_addresses),
            None => Config::load(&settings.config, settings, host_addresses),
        }
    };
    let config = load(None).map_err(Failure::configuration)?;
    log::start(config.log_format);
    match overlay_daemon::run(config, &settings.config, load).await {
        Ok(Exit::Stop) => Ok(ExitCode::SUCCESS),
        Ok(Exit::Reload) => Err(execute_again()),
        Err(error) => Err(Failure::fatal(error)),
    }
}

/// Replaces this process by a new daemon with the same process id. Returns only if this fails.
fn execute_again() -> Failure {
    let program = match env::current_exe() {
        Ok(path) if path.is_file() => path,
        // The path is invalid if an upgrade has replaced the file. The running program can still be
        // executed.
        _ => PathBuf::from("/proc/self/exe"),
    };
    #[allow(
        clippy::disallowed_methods,
        reason = "the process becomes a new instance of this program"
    )]
    let mut command = Command::new(program);
    let error = command.args(env::args_os().skip(1)).exec();
    Failure::new(format!("cannot restart after SIGHUP: {error}"))
}
