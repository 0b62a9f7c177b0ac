//! `kubectl heddle report`: saves a node's report archive on this machine.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use cli_common::output::{Failure, Result, print};
use jiff::Timestamp;

use super::failure;
use super::runner::Runner;
use super::signals::EXIT_INTERRUPTED;
use crate::cluster::{Daemon, Daemons, Error, Process};

/// Creates the archive in a privileged pod on `daemon`'s node, saves it in `directory`, and prints
/// its path.
pub async fn run(daemons: &Daemons, daemon: &Daemon, directory: &Path) -> Result {
    let runner = Runner::on_host(daemons).await?;
    // This command writes the archive to its standard output. There is no output after a signal.
    let arguments = ["remote", "report"].map(String::from);
    let output = runner.run(daemon, &arguments, Process::output).await;
    let Some(output) = output.map_err(failure)? else {
        return Ok(EXIT_INTERRUPTED.into());
    };
    if output.code != 0 {
        return Err(failure(Error::Process(
            String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        )));
    }
    // The name comes from the cluster, so make sure that it cannot escape `directory`.
    let node = daemon.node.replace(std::path::is_separator, "-");
    let path = directory.join(format!(
        "heddle-report-{node}-{}.tar",
        Timestamp::now().as_second()
    ));
    write_private(&path, &output.stdout)
        .map_err(|error| Failure::new(format!("cannot write {}: {error}", path.display())))?;
    print(&path.display().to_string())?;
    Ok(ExitCode::SUCCESS)
}

/// Writes a new file. On Unix, only its owner can read it.
fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path)?.write_all(content)
}
