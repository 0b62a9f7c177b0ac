//! `heddle daemon`: starts the daemon, and executes it again for a reload.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use cli_common::output::{Failure, Result};
use node_api::config::Config;
use node_host::host_addresses;
use overlay_daemon::{ConfigFile, Exit};

use super::{Settings, log};

pub async fn run(settings: &Settings) -> Result {
    let parse = |text: &str| Config::load_text(text, &settings.config, settings, host_addresses);
    let file = ConfigFile::open(&settings.config).map_err(Failure::configuration)?;
    let config = parse(&file.text).map_err(Failure::configuration)?;
    log::start(config.log_format);
    match overlay_daemon::run(config, &file, parse).await {
        Ok(Exit::Stop) => Ok(ExitCode::SUCCESS),
        Ok(Exit::Reload) => Err(execute_again()),
        Err(error) => Err(Failure::fatal(error)),
    }
}

/// Re-executes the daemon, keeping the process ID. Returns only on failure.
fn execute_again() -> Failure {
    let program = match env::current_exe() {
        Ok(path) if path.is_file() => path,
        // The path is invalid if an upgrade replaced the file, but the running binary can still be
        // executed.
        _ => PathBuf::from("/proc/self/exe"),
    };
    #[allow(
        clippy::disallowed_methods,
        reason = "the process becomes a new instance of this program"
    )]
    let mut command = Command::new(program);
    let error = command.args(env::args_os().skip(1)).exec();
    Failure::new(format!("cannot restart for the reload: {error}"))
}
