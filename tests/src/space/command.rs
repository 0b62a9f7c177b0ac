//! A program that runs in a namespace of the lab, with captured output and a time limit.
use std::ffi::OsStr;
use std::io::{ErrorKind, Write};
use std::os::unix::process::CommandExt;
use std::process::{self, ExitStatus, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::{Result, Space, trust};

/// How long a program may run unless [`Command::deadline`] is called.
const DEFAULT_DEADLINE: Duration = Duration::from_secs(60);

/// A program with its arguments, environment and stdin, to be run in a [`Space`]. Its current
/// directory is `/`.
#[derive(Debug)]
pub struct Command {
    space: Space,
    inner: process::Command,
    stdin: Vec<u8>,
    deadline: Duration,
}

/// Exit status and output of a program.
#[derive(Clone, Debug)]
pub struct Output {
    pub status: ExitStatus,
    /// Its stdout; invalid UTF-8 is replaced.
    pub stdout: String,
    /// Its stderr; invalid UTF-8 is replaced.
    pub stderr: String,
}

impl Command {
    pub(crate) fn new(space: Space, program: &OsStr) -> Command {
        #[allow(
            clippy::disallowed_methods,
            reason = "this is how the lab starts programs"
        )]
        let mut inner = process::Command::new(program);
        inner
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        match space.trust().value() {
            Some(networks) => inner.env(trust::VARIABLE, networks),
            None => inner.env_remove(trust::VARIABLE),
        };
        Command {
            space,
            inner,
            stdin: Vec::new(),
            deadline: DEFAULT_DEADLINE,
        }
    }

    /// Adds an argument.
    pub fn arg(&mut self, arg: impl AsRef<OsStr>) -> &mut Self {
        self.inner.arg(arg);
        self
    }

    /// Adds arguments.
    pub fn args(&mut self, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> &mut Self {
        self.inner.args(args);
        self
    }

    /// Sets `argv[0]`, which otherwise is the program.
    pub(crate) fn name(&mut self, name: &str) -> &mut Self {
        self.inner.arg0(name);
        self
    }

    /// Sets an environment variable; the others are the caller's.
    pub fn env(&mut self, key: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> &mut Self {
        self.inner.env(key, value);
        self
    }

    /// Sets environment variables.
    pub fn envs(
        &mut self,
        vars: impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>,
    ) -> &mut Self {
        self.inner.envs(vars);
        self
    }

    /// Removes an environment variable.
    pub fn env_remove(&mut self, key: impl AsRef<OsStr>) -> &mut Self {
        self.inner.env_remove(key);
        self
    }

    /// Sets its stdin, which is empty by default.
    pub fn stdin(&mut self, bytes: impl Into<Vec<u8>>) -> &mut Self {
        self.stdin = bytes.into();
        self
    }

    /// Sets the time after which it is killed, 60 s by default.
    pub fn deadline(&mut self, deadline: Duration) -> &mut Self {
        self.deadline = deadline;
        self
    }

    /// Runs it and returns its output, whatever its exit status.
    ///
    /// # Errors
    /// When it cannot be started or exceeds its deadline.
    pub fn output(&mut self) -> Result<Output> {
        let space = self.space.clone();
        space.run(|| self.output_here())
    }

    /// Starts it in the background. The calling thread must be in the namespace.
    pub(crate) fn spawn(
        &mut self,
        stdin: Stdio,
        out: Stdio,
        err: Stdio,
    ) -> std::io::Result<process::Child> {
        self.inner.stdin(stdin).stdout(out).stderr(err).spawn()
    }

    /// Runs it and returns its stdout.
    ///
    /// # Errors
    /// As [`Command::output`], and when its exit status is not 0; the error contains its stderr, or
    /// its stdout if stderr is empty.
    pub fn ok(&mut self) -> Result<String> {
        let output = self.output()?;
        if !output.status.success() {
            let reason = if output.stderr.trim().is_empty() {
                &output.stdout
            } else {
                &output.stderr
            };
            bail!(
                "{} on {}: {}: {}",
                self.line(),
                self.space.name(),
                output.status,
                reason.trim()
            );
        }
        Ok(output.stdout)
    }

    fn output_here(&mut self) -> Result<Output> {
        let line = self.line();
        let mut child = self
            .start()
            .with_context(|| format!("cannot start {line}"))?;
        let pid = Pid::from_raw(child.id().try_into()?);
        let (mut input, bytes, deadline) = (child.stdin.take(), &self.stdin, self.deadline);
        let (done, ended) = channel::<()>();
        thread::scope(|s| {
            // The program may exit without reading its stdin: a closed pipe is no error.
            s.spawn(move || input.take().map(|mut pipe| pipe.write_all(bytes)));
            let overdue = s.spawn(move || {
                let late = ended.recv_timeout(deadline) == Err(RecvTimeoutError::Timeout);
                late && kill(pid, Signal::SIGKILL).is_ok()
            });
            let output = child.wait_with_output();
            drop(done);
            if overdue.join().unwrap_or(false) {
                let node = self.space.name();
                let message = format!("{line} on {node} was killed after {deadline:?}");
                return Err(std::io::Error::new(ErrorKind::TimedOut, message).into());
            }
            let output = output.with_context(|| line.clone())?;
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            Ok(Output {
                status: output.status,
                stdout: text(&output.stdout),
                stderr: text(&output.stderr),
            })
        })
    }

    /// Starts it. A program that was just copied is busy (`ETXTBSY`) while a process that another
    /// thread has forked still has the descriptor by which it was written: retry for a second.
    fn start(&mut self) -> std::io::Result<process::Child> {
        for _ in 0..100 {
            match self.inner.spawn() {
                Err(error) if error.kind() == ErrorKind::ExecutableFileBusy => {
                    thread::sleep(Duration::from_millis(10));
                }
                started => return started,
            }
        }
        self.inner.spawn()
    }

    fn line(&self) -> String {
        let words = std::iter::once(self.inner.get_program()).chain(self.inner.get_args());
        words
            .map(|word| word.to_string_lossy())
            .collect::<Vec<_>>()
            .join(" ")
    }
}
