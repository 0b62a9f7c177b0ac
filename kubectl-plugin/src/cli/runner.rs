//! Runs commands in the daemons' containers or in privileged pods, and prints their output. A node's output is escaped again.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::process::ExitCode;

use base::escape;
use cli_common::output::{
    Failure, Format, Result, is_reader_gone, print_error, print_in_colour, terminal_columns,
};
use futures_util::{StreamExt, stream};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, DuplexStream, duplex};
use tokio::sync::watch;

use super::failure;
use super::signals::{self, EXIT_INTERRUPTED};
use crate::cluster::{Daemon, Daemons, Error, HostPod, Output, Process};

/// The number of commands that run at the same time.
pub const CONCURRENCY: usize = 16;
const BUFFER_SIZE: usize = 64 << 10;
/// A longer line is broken.
const MAX_LINE: u64 = 1 << 20;

/// A command for one node.
pub struct Job<'a> {
    pub daemon: &'a Daemon,
    pub arguments: Vec<String>,
}

pub struct Runner<'a> {
    daemons: &'a Daemons,
    place: Place,
    /// The width of the terminal, if the command prints text that it can wrap.
    columns: Option<usize>,
    has_printed: Cell<bool>,
}

enum Place {
    DaemonContainer,
    HostPod { interrupted: watch::Receiver<bool> },
}

impl<'a> Runner<'a> {
    pub fn in_daemon(daemons: &'a Daemons) -> Self {
        let place = Place::DaemonContainer;
        Self {
            daemons,
            place,
            columns: None,
            has_printed: Cell::default(),
        }
    }

    /// From here on, the first signal only cancels the commands, so that their pods are deleted.
    pub async fn on_host(daemons: &'a Daemons) -> Result<Self> {
        // A missing right is reported when the own pod is created or deleted.
        HostPod::delete_ended(daemons).await.ok();
        let interrupted = signals::catch()?;
        let place = Place::HostPod { interrupted };
        Ok(Self {
            place,
            ..Self::in_daemon(daemons)
        })
    }

    pub fn with_format(self, format: Option<Format>) -> Self {
        Self {
            columns: terminal_columns().filter(|_| format.is_some_and(Format::is_text)),
            ..self
        }
    }

    /// Whether [`Self::stream`] has printed a line since the last call.
    pub fn take_has_printed(&self) -> bool {
        self.has_printed.take()
    }

    /// Adds the width that remains after `indent`, unless the node's release rejects the option.
    async fn fitted(&self, daemon: &Daemon, arguments: &[String], indent: usize) -> Vec<String> {
        let mut arguments = arguments.to_vec();
        if let Some(columns) = self.columns {
            let option = format!("--columns={}", columns.saturating_sub(indent));
            let test = async {
                self.daemons
                    .exec(daemon, &["version".into(), option.clone()])
                    .await?
                    .output()
                    .await
            };
            if test.await.is_ok_and(|output| output.code == 0) {
                arguments.push(option);
            }
        }
        arguments
    }

    /// Prints the output of one command as it arrives, and returns its exit code.
    pub async fn stream(
        &self,
        daemon: &Daemon,
        arguments: &[String],
        input: Option<Vec<u8>>,
    ) -> Result {
        let ((mut stdout, output), (mut stderr, errors)) =
            (duplex(BUFFER_SIZE), duplex(BUFFER_SIZE));
        let arguments = self.fitted(daemon, arguments, 0).await;
        let command = self.run(daemon, &arguments, async move |process| match input {
            Some(input) => {
                let mut input = &input[..];
                process
                    .communicate(Some(&mut input), &mut stdout, &mut stderr)
                    .await
            }
            None => process.communicate(None, &mut stdout, &mut stderr).await,
        });
        let (code, printed, _) = tokio::join!(
            command,
            for_each_line(output, |line| print_in_colour(line)
                .inspect(|()| self.has_printed.set(true))),
            for_each_line(errors, |line| print_remote_error("", line)),
        );
        printed?;
        match code {
            Ok(Some(code)) => Ok(code.into()),
            Ok(None) => Ok(EXIT_INTERRUPTED.into()),
            Err(Error::Io(_)) if is_reader_gone() => Ok(ExitCode::SUCCESS),
            Err(error) => Err(failure(error)),
        }
    }

    /// Runs all jobs, and returns the highest exit code. Each line begins with its node; with `format`, there is instead one document with
    /// the JSON output of each node, or null.
    pub async fn gather(&self, jobs: Vec<Job<'_>>, format: Option<Format>) -> Result {
        let results = stream::iter(&jobs).map(|job| async move {
            let arguments = self
                .fitted(
                    job.daemon,
                    &job.arguments,
                    job.daemon.node.len() + "[] ".len(),
                )
                .await;
            let output = self.run(job.daemon, &arguments, Process::output).await;
            (&job.daemon.node, output)
        });
        let mut results = results.buffered(CONCURRENCY);
        let (mut code, mut failures, mut printed) = (0, 0, Ok(()));
        let mut documents = BTreeMap::new();
        // No early return: the running jobs must delete their pods.
        while let Some((node, result)) = results.next().await {
            let output = result.unwrap_or_else(|error| {
                print_error(&format!("{node}: {error}"));
                failures += 1;
                Some(Output::default())
            });
            let Some(output) = output else {
                code = EXIT_INTERRUPTED;
                continue;
            };
            code = code.max(output.code);
            let prefix = format!("[{node}] ");
            for line in String::from_utf8_lossy(&output.stderr).lines() {
                printed = printed.and(print_remote_error(&prefix, line));
            }
            if format.is_some() {
                let document = serde_json::from_slice(&output.stdout);
                documents.insert(node, document.unwrap_or(Value::Null));
            } else {
                for line in String::from_utf8_lossy(&output.stdout).lines() {
                    printed = printed.and(print_in_colour(&format!("{prefix}{line}")));
                }
            }
        }
        printed?;
        if let Some(format) = format {
            format.print(&documents, |_, _| String::new())?;
        }
        if failures > 0 {
            let message = format!("{failures} of {} commands have not run", jobs.len());
            return Err(Failure::unavailable(message));
        }
        Ok(code.into())
    }

    /// Starts a command and passes it to `finish`. `None` after a signal.
    pub async fn run<T>(
        &self,
        daemon: &Daemon,
        arguments: &[String],
        finish: impl AsyncFnOnce(Process) -> std::result::Result<T, Error>,
    ) -> std::result::Result<Option<T>, Error> {
        let Place::HostPod { interrupted } = &self.place else {
            let process = self.daemons.exec(daemon, arguments).await?;
            return finish(process).await.map(Some);
        };
        if *interrupted.borrow() {
            return Ok(None);
        }
        let mut interrupted = interrupted.clone();
        let pod = HostPod::beside(self.daemons, daemon).await?;
        // The creation is not cancelled: the deletion could overtake it.
        let result = match pod.create().await {
            Ok(()) => tokio::select! {
                result = async { finish(pod.exec(arguments).await?).await } => result.map(Some),
                _ = interrupted.wait_for(|is_interrupted| *is_interrupted) => Ok(None),
            },
            Err(error @ Error::Forbidden(_)) => return Err(error),
            Err(error) => Err(error),
        };
        if let Err(error) = pod.delete().await {
            let node = &daemon.node;
            print_error(&format!(
                "cannot delete the privileged pod on {node}, which ends by itself: {error}"
            ));
        }
        result
    }
}

/// Stops when nothing reads the output any more, which fails the writer of `stream`.
async fn for_each_line(stream: DuplexStream, consume: impl Fn(&str) -> Result<()>) -> Result<()> {
    let (mut reader, mut line) = (BufReader::new(stream), Vec::new());
    while (&mut reader)
        .take(MAX_LINE)
        .read_until(b'\n', &mut line)
        .await?
        > 0
    {
        consume(String::from_utf8_lossy(&line).trim_end_matches('\n'))?;
        if is_reader_gone() {
            break;
        }
        line.clear();
    }
    Ok(())
}

/// The line already has the name of the program.
fn print_remote_error(prefix: &str, line: &str) -> Result<()> {
    Ok(writeln!(io::stderr(), "{prefix}{}", escape(line))?)
}
