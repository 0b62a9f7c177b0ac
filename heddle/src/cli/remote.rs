//! `heddle remote`: what `kubectl heddle` runs in containers.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{self, ExitCode};
use std::thread;
use std::time::Duration;

use clap::{Parser, Subcommand};
use cli_common::output::{Failure, Result};
use nix::sched::{CloneFlags, setns};
use node_api::config::SOCKET;

use super::{Cli, Settings};

/// The root directory of the container. A running command has a shared lock on it.
const LOCK: &str = "/";
const MAX_IDLE_SECONDS: u32 = 60;
/// The pod shares the PID namespace of the node.
const HOST_MOUNTS: &str = "/proc/1/ns/mnt";

#[derive(Debug, Subcommand)]
pub enum Remote {
    /// Keep a pod running until it has had no command for a minute
    Hold,
    /// Run a command with the configuration of this container and the files of the node
    Host {
        /// The arguments of `heddle`
        #[arg(last = true)]
        arguments: Vec<String>,
    },
    /// Run a command until the standard input is closed, since a container runtime does not end it when its client has left
    Attached {
        /// The arguments of `heddle`
        #[arg(last = true)]
        arguments: Vec<String>,
    },
    /// Connect the standard input and output to the socket of the daemon
    Relay,
    /// Write the archive of `heddle cluster report` to the standard output
    Report,
}

impl Remote {
    pub(super) async fn run(self, settings: &Settings) -> Result {
        match self {
            Self::Hold => hold(),
            Self::Host { arguments } => run_on_host(&settings.config, arguments).await,
            Self::Attached { arguments } => {
                thread::spawn(|| {
                    copy(io::stdin(), io::sink()).ok();
                    process::exit(0)
                });
                run(parse(arguments)).await
            }
            Self::Report => super::report::stream(&settings.load()?).await,
            Self::Relay => relay(&settings.load_optional()?.run_dir.join(SOCKET)),
        }
    }
}

fn hold() -> Result {
    let mut idle_seconds = 0;
    while idle_seconds < MAX_IDLE_SECONDS {
        thread::sleep(Duration::from_secs(1));
        let is_idle = File::open(LOCK)?.try_lock().is_ok();
        idle_seconds = if is_idle { idle_seconds + 1 } else { 0 };
    }
    Ok(ExitCode::SUCCESS)
}

/// setns(2) changes the mount namespace only while the process has one thread.
async fn run_on_host(config: &Path, arguments: Vec<String>) -> Result {
    let lock = File::open(LOCK)?;
    lock.lock_shared()?;
    let config = File::open(config)
        .map_err(|error| Failure::configuration(format!("{}: {error}", config.display())))?;
    File::open(HOST_MOUNTS)
        .and_then(|namespace| Ok(setns(namespace, CloneFlags::CLONE_NEWNS)?))
        .map_err(|error| {
            Failure::unavailable(format!(
                "cannot enter the mount namespace of the node: {error}: the pod must be privileged"
            ))
        })?;
    let mut cli = parse(arguments);
    cli.settings.config = format!("/proc/self/fd/{}", config.as_raw_fd()).into();
    run(cli).await
}

fn parse(arguments: Vec<String>) -> Cli {
    Cli::parse_from(["heddle".to_owned()].into_iter().chain(arguments))
}

async fn run(cli: Cli) -> Result {
    Box::pin(cli.command.run(&cli.settings)).await
}

fn relay(path: &Path) -> Result {
    let socket = UnixStream::connect(path).map_err(|source| {
        let socket = path.to_owned();
        Failure::unavailable(diagnosis::client::Error::Connect { socket, source })
    })?;
    let requests = socket.try_clone()?;
    thread::spawn(move || {
        copy(io::stdin(), &requests).ok();
        requests.shutdown(Shutdown::Both).ok();
    });
    copy(&socket, io::stdout())?;
    Ok(ExitCode::SUCCESS)
}

/// Unlike [`io::copy`], this flushes each piece.
fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; 32 << 10];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => to.write_all(&buffer[..length]).and_then(|()| to.flush())?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
