//! Runs commands in the daemons' containers or in privileged pods, and prints their output. We
//! escape a node's output again rather than trust the node to keep the terminal safe.
//!
//! [`Runner::stream`] prints one node's output as it arrives, and [`Runner::gather`] collects the
//! output of several nodes. Both use [`Runner::run`], which creates and deletes the privileged pod.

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
/// Lines longer than this are split.
const MAX_LINE: u64 = 1 << 20;

/// A command for one node.
pub struct Job<'a> {
    pub daemon: &'a Daemon,
    pub arguments: Vec<String>,
}

/// Runs `heddle` commands on nodes.
pub struct Runner<'a> {
    daemons: &'a Daemons,
    place: ExecTarget,
    /// The width of the terminal, if the command prints text that it can wrap.
    columns: Option<usize>,
    has_printed: Cell<bool>,
}

/// Where on a node the commands run.
enum ExecTarget {
    DaemonContainer,
    /// `interrupted` becomes true with the first signal.
    HostPod {
        interrupted: watch::Receiver<bool>,
    },
}

impl<'a> Runner<'a> {
    pub fn in_daemon(daemons: &'a Daemons) -> Self {
        let place = ExecTarget::DaemonContainer;
        Self {
            daemons,
            place,
            columns: None,
            has_printed: Cell::default(),
        }
    }

    /// A runner for privileged pods. From here on, the first signal only cancels the commands, so
    /// that their pods are deleted.
    pub async fn on_host(daemons: &'a Daemons) -> Result<Self> {
        // Ignore cleanup errors: the next run retries, and missing permissions or an unreachable
        // API server are reported when this runner creates or deletes its own pod.
        let _ = HostPod::delete_ended(daemons).await;
        let interrupted = signals::catch()?;
        let place = ExecTarget::HostPod { interrupted };
        Ok(Self {
            place,
            ..Self::in_daemon(daemons)
        })
    }

    /// Lets the commands wrap their output to the width of the terminal, if the format is text.
    pub fn with_format(self, format: Option<Format>) -> Self {
        let is_text = format.is_some_and(Format::is_text);
        let columns = if is_text { terminal_columns() } else { None };
        Self { columns, ..self }
    }

    /// Whether [`Self::stream`] has printed a line since the last call.
    pub fn take_has_printed(&self) -> bool {
        self.has_printed.take()
    }

    /// If the terminal width is known, appends `--columns` so that the remote command wraps its
    /// output to fit. `indent` is the width of the prefix that we add to each line.
    fn with_columns(&self, arguments: &[String], indent: usize) -> Vec<String> {
        let mut arguments = arguments.to_vec();
        if let Some(columns) = self.columns {
            arguments.push(format!("--columns={}", columns.saturating_sub(indent)));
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
        // The command writes to one end of each pipe, and the other end is read line by line.
        let (mut stdout, output) = duplex(BUFFER_SIZE);
        let (mut stderr, errors) = duplex(BUFFER_SIZE);
        let arguments = self.with_columns(arguments, 0);
        let command = self.run(daemon, &arguments, async move |process| match input {
            Some(input) => {
                let mut input = &input[..];
                process
                    .communicate(Some(&mut input), &mut stdout, &mut stderr)
                    .await
            }
            None => process.communicate(None, &mut stdout, &mut stderr).await,
        });
        let print_output = for_each_line(output, |line| {
            print_in_colour(line)?;
            self.has_printed.set(true);
            Ok(())
        });
        let print_errors = for_each_line(errors, |line| print_remote_error("", line));
        // If stderr fails, there is no other place to report that, so the third result is not used.
        let (code, printed, _) = tokio::join!(command, print_output, print_errors);
        printed?;
        match code {
            Ok(Some(code)) => Ok(code.into()),
            Ok(None) => Ok(EXIT_INTERRUPTED.into()),
            // The reader wants no more output, as with `| head`.
            Err(Error::Io(_)) if is_reader_gone() => Ok(ExitCode::SUCCESS),
            Err(error) => Err(failure(error)),
        }
    }

    /// Runs all jobs, and returns the highest exit code. Each output line is prefixed with its
    /// node. If `format` is set, prints a single document instead, with each node's JSON output or
    /// null.
    pub async fn gather(&self, jobs: Vec<Job<'_>>, format: Option<Format>) -> Result {
        let results = stream::iter(&jobs).map(|job| async move {
            let indent = line_prefix(&job.daemon.node).len();
            let arguments = self.with_columns(&job.arguments, indent);
            let output = self.run(job.daemon, &arguments, Process::output).await;
            (&job.daemon.node, output)
        });
        let mut results = results.buffered(CONCURRENCY);
        let mut code = 0;
        let mut failures = 0;
        // The first error from printing. It is only returned after the loop, because the running
        // jobs must delete their pods.
        let mut printed = Ok(());
        let mut documents = BTreeMap::new();
        while let Some((node, result)) = results.next().await {
            let output = match result {
                Ok(Some(output)) => output,
                Ok(None) => {
                    code = EXIT_INTERRUPTED;
                    continue;
                }
                Err(error) => {
                    print_error(&format!("{node}: {error}"));
                    failures += 1;
                    Output::default()
                }
            };
            code = code.max(output.code);
            let prefix = line_prefix(node);
            for line in String::from_utf8_lossy(&output.stderr).lines() {
                let result = print_remote_error(&prefix, line);
                printed = printed.and(result);
            }
            if format.is_some() {
                // A failed command prints no document. Its message and exit code explain why.
                let document = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
                documents.insert(node, document);
            } else {
                for line in String::from_utf8_lossy(&output.stdout).lines() {
                    let result = print_in_colour(&format!("{prefix}{line}"));
                    printed = printed.and(result);
                }
            }
        }
        printed?;
        if let Some(format) = format {
            // The format is never text here, so the text callback is never called.
            format.print(&documents, |_, _| String::new())?;
        }
        if failures > 0 {
            let message = format!("{failures} of {} commands have not run", jobs.len());
            return Err(Failure::unavailable(message));
        }
        Ok(code.into())
    }

    /// Starts a command on `daemon`'s node, and passes the process to `finish`. If it ran in a
    /// privileged pod, the pod is deleted afterwards. Returns `None` if interrupted by a signal.
    pub async fn run<T>(
        &self,
        daemon: &Daemon,
        arguments: &[String],
        finish: impl AsyncFnOnce(Process) -> std::result::Result<T, Error>,
    ) -> std::result::Result<Option<T>, Error> {
        let ExecTarget::HostPod { interrupted } = &self.place else {
            let process = self.daemons.exec(daemon, arguments).await?;
            return finish(process).await.map(Some);
        };
        if *interrupted.borrow() {
            return Ok(None);
        }
        let mut interrupted = interrupted.clone();
        let pod = HostPod::beside(self.daemons, daemon).await?;
        // Don't cancel the create request, because the delete request could overtake it.
        let result = match pod.create().await {
            Ok(()) => tokio::select! {
                result = async { finish(pod.exec(arguments).await?).await } => result.map(Some),
                _ = interrupted.wait_for(|is_interrupted| *is_interrupted) => Ok(None),
            },
            // The API server has refused the pod, so there is nothing to delete.
            Err(error @ Error::Forbidden(_)) => return Err(error),
            // After any other error, the pod may exist.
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

/// The prefix for a node's lines when several nodes' output is combined.
fn line_prefix(node: &str) -> String {
    format!("[{node}] ")
}

/// Passes each line from `pipe` to `consume`. Stops once nobody is reading our stdout, which makes
/// further writes to `pipe` fail.
async fn for_each_line(pipe: DuplexStream, consume: impl Fn(&str) -> Result<()>) -> Result<()> {
    let mut reader = BufReader::new(pipe);
    let mut line = Vec::new();
    loop {
        line.clear();
        let length = (&mut reader)
            .take(MAX_LINE)
            .read_until(b'\n', &mut line)
            .await?;
        if length == 0 {
            return Ok(());
        }
        consume(String::from_utf8_lossy(&line).trim_end_matches('\n'))?;
        if is_reader_gone() {
            return Ok(());
        }
    }
}

/// Prints a line from a node's standard error. The line already includes the program name.
fn print_remote_error(prefix: &str, line: &str) -> Result<()> {
    Ok(writeln!(io::stderr(), "{prefix}{}", escape(line))?)
}
