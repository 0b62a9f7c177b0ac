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

/// The container's root directory. Each running command holds a shared lock on it.
const LOCK: &str = "/";
const MAX_IDLE_SECONDS: u32 = 60;
const COPY_BUFFER_BYTES: usize = 32 * 1024;
/// The node's mount namespace. PID 1 is the node's init, because the pod shares the node's PID
/// namespace.
const HOST_MOUNTS: &str = "/proc/1/ns/mnt";

#[derive(Debug, Subcommand)]
pub enum Remote {
    /// Keep a pod running until no command has run in it for a minute
    Hold,
    /// Run a command with this container's configuration and the node's files
    Host {
        /// Arguments for `heddle`
        #[arg(last = true)]
        arguments: Vec<String>,
    },
    /// Run a command until standard input is closed, because container runtimes keep a command
    /// running after its client disconnects
    Attached {
        /// Arguments for `heddle`
        #[arg(last = true)]
        arguments: Vec<String>,
    },
    /// Connect standard input and output to the daemon's socket
    Relay,
    /// Write the `heddle cluster report` archive to standard output
    Report,
}

impl Remote {
    pub(super) async fn run(self, settings: &Settings) -> Result {
        match self {
            Self::Hold => hold(),
            Self::Host { arguments } => run_on_host(&settings.config, arguments).await,
            Self::Attached { arguments } => {
                base::spawn_thread("stdin", || {
                    // Like EOF, an error means that the client is gone.
                    let _ = copy(io::stdin(), io::sink());
                    process::exit(0)
                })?;
                run(parse(arguments)).await
            }
            Self::Report => super::report::stream(&settings.load()?).await,
            Self::Relay => relay(&settings.load_optional()?.run_dir.join(SOCKET)),
        }
    }
}

/// Returns when no command has held the [`LOCK`] for a minute.
fn hold() -> Result {
    let mut idle_seconds = 0;
    while idle_seconds < MAX_IDLE_SECONDS {
        thread::sleep(Duration::from_secs(1));
        // The lock is released immediately. Any failure to get it counts as a running command, so
        // that we never cut one off.
        let is_idle = File::open(LOCK)?.try_lock().is_ok();
        idle_seconds = if is_idle { idle_seconds + 1 } else { 0 };
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a command in the mount namespace of the node, with the container's configuration file. That
/// file stays reachable through its open descriptor.
async fn run_on_host(config: &Path, arguments: Vec<String>) -> Result {
    // Hold the lock until the command finishes, so that `hold` doesn't end the pod.
    let lock = File::open(LOCK)?;
    lock.lock_shared()?;
    let config = File::open(config)
        .map_err(|error| Failure::configuration(format!("{}: {error}", config.display())))?;
    enter_host_mounts().map_err(|error| {
        Failure::unavailable(format!(
            "cannot enter the mount namespace of the node: {error}: the pod must be privileged"
        ))
    })?;
    let mut cli = parse(arguments);
    cli.settings.config = format!("/proc/self/fd/{}", config.as_raw_fd()).into();
    run(cli).await
}

/// Enters the node's mount namespace. setns(2) only allows this in a single-threaded process.
fn enter_host_mounts() -> io::Result<()> {
    let namespace = File::open(HOST_MOUNTS)?;
    setns(namespace, CloneFlags::CLONE_NEWNS)?;
    Ok(())
}

/// Parses the inner command's arguments, or prints clap's message and exits.
fn parse(arguments: Vec<String>) -> Cli {
    Cli::parse_from(["heddle".to_owned()].into_iter().chain(arguments))
}

/// Runs the inner command. The future is boxed because this calls `Command::run` recursively.
async fn run(cli: Cli) -> Result {
    Box::pin(cli.command.run(&cli.settings)).await
}

/// Copies the standard input to the daemon's socket, and the responses to the standard output,
/// until one side closes.
fn relay(path: &Path) -> Result {
    let socket = UnixStream::connect(path).map_err(|source| {
        let socket = path.to_owned();
        Failure::unavailable(local_node::client::Error::Connect { socket, source })
    })?;
    let requests = socket.try_clone()?;
    base::spawn_thread("requests", move || {
        // An error means that the client or the daemon is gone, and ends the relay just like EOF.
        let _ = copy(io::stdin(), &requests);
        // The shutdown also stops the copying of responses. It only fails if the socket is already
        // disconnected.
        let _ = requests.shutdown(Shutdown::Both);
    })?;
    copy(&socket, io::stdout())?;
    Ok(ExitCode::SUCCESS)
}

/// Copies until EOF. Unlike [`io::copy`], this flushes after every chunk.
fn copy(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; COPY_BUFFER_BYTES];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => {
                to.write_all(&buffer[..length])?;
                to.flush()?;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
