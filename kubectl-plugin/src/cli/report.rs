//! `kubectl heddle report`: saves the archive of a node on this machine.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use cli_common::output::{Failure, Result, print};
use jiff::Timestamp;

use super::failure;
use super::runner::Runner;
use super::signals::EXIT_INTERRUPTED;
use crate::cluster::{Daemon, Daemons, Error, Process};

pub async fn run(daemons: &Daemons, daemon: &Daemon, directory: &Path) -> Result {
    let (runner, arguments) = (
        Runner::on_host(daemons).await?,
        ["remote", "report"].map(String::from),
    );
    let Some(output) = runner
        .run(daemon, &arguments, Process::output)
        .await
        .map_err(failure)?
    else {
        return Ok(EXIT_INTERRUPTED.into());
    };
    if output.code != 0 {
        return Err(failure(Error::Process(
            String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        )));
    }
    let node = daemon.node.replace(std::path::is_separator, "-");
    let path = directory.join(format!(
        "heddle-report-{node}-{}.tar",
        Timestamp::now().as_second()
    ));
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let written = options
        .write(true)
        .create_new(true)
        .open(&path)
        .and_then(|mut file| file.write_all(&output.stdout));
    written.map_err(|error| Failure::new(format!("cannot write {}: {error}", path.display())))?;
    print(&path.display().to_string())?;
    Ok(ExitCode::SUCCESS)
}
