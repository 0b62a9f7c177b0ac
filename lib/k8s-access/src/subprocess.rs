//! Runs a program that a kubeconfig names, collects its output, and kills it if it hangs or is no
//! longer needed.

use std::io::{self, IsTerminal};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::process::Child;
use tokio::time::timeout;

const TIME_LIMIT: Duration = Duration::from_secs(30);
const MAX_OUTPUT: u64 = 1 << 20;

/// Who is responsible for stopping a program that hangs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Supervision {
    /// A person at a terminal, who may need minutes to log in.
    Person,
    /// This process, after [`TIME_LIMIT`].
    #[default]
    Timer,
}

impl Supervision {
    /// The supervision for a CLI command: [`Self::Person`] if stdin or stderr is a terminal.
    pub fn of_command() -> Self {
        if io::stdin().is_terminal() || io::stderr().is_terminal() {
            Self::Person
        } else {
            Self::Timer
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot run it: {0}")]
    Io(#[from] io::Error),
    #[error("it has failed ({0})")]
    Failed(ExitStatus),
    #[error("it has not finished within {} seconds, and was killed", TIME_LIMIT.as_secs())]
    TimedOut,
}

/// Runs the program and returns its stdout if it succeeds. Dropping the future kills the program.
/// The runtime must have the I/O driver enabled.
pub async fn output(command: Command, supervision: Supervision) -> Result<Vec<u8>, Error> {
    let mut command = tokio::process::Command::from(command);
    command.stdout(Stdio::piped()).kill_on_drop(true);
    // Group id 0 puts the program in its own process group, so its children can be killed with it.
    // An interactive program must stay in the foreground group to read the terminal and receive
    // Ctrl-C.
    #[cfg(unix)]
    if supervision == Supervision::Timer {
        command.process_group(0);
    }
    let mut process = Process(command.spawn()?);
    match supervision {
        Supervision::Person => process.finish().await,
        Supervision::Timer => timeout(TIME_LIMIT, process.finish())
            .await
            .unwrap_or(Err(Error::TimedOut)),
    }
}

/// A running program. Dropping it kills the whole process group, because a hung script is usually
/// waiting for a child.
struct Process(Child);

impl Process {
    async fn finish(&mut self) -> Result<Vec<u8>, Error> {
        let mut output = Vec::new();
        // The pipe is closed before the wait, so that a program that exceeds the limit fails
        // instead of blocking.
        if let Some(pipe) = self.0.stdout.take() {
            pipe.take(MAX_OUTPUT).read_to_end(&mut output).await?;
        }
        let status = self.0.wait().await?;
        if !status.success() {
            return Err(Error::Failed(status));
        }
        Ok(output)
    }
}

#[cfg(unix)]
impl Drop for Process {
    fn drop(&mut self) {
        use nix::sys::signal::{SIGKILL, killpg};
        use nix::unistd::Pid;

        // `id` is `None` once the program has exited, so any agent it started keeps running.
        if let Some(id) = self.0.id() {
            // This fails if the program has no process group of its own. tokio still kills and
            // reaps the program itself.
            let _ = killpg(Pid::from_raw(id.cast_signed()), SIGKILL);
        }
    }
}
