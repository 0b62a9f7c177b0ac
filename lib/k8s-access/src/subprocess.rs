//! Runs a program that a kubeconfig names, collects its output, and kills it if it hangs or is no longer needed.

use std::io::{self, IsTerminal, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

const TIME_LIMIT: Duration = Duration::from_secs(30);
const MAX_OUTPUT: u64 = 1 << 20;
/// The interval at which a program that has closed its output is checked for its exit.
const EXIT_INTERVAL: Duration = Duration::from_millis(5);

/// Who ends a program that hangs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Supervision {
    /// A person at a terminal, who may need minutes to log in.
    Person,
    /// This process, after [`TIME_LIMIT`].
    #[default]
    Timer,
}

impl Supervision {
    /// The supervision for a command line program: by a person if it has a terminal.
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

/// The standard output of a successful run. Dropping the future kills the program.
pub async fn output(mut command: Command, supervision: Supervision) -> Result<Vec<u8>, Error> {
    // The group id 0 gives the program a process group of its own, so that its children can be killed with it. With a
    // person, the program stays in the foreground group: only that one can read the terminal, and gets its Ctrl-C.
    #[cfg(unix)]
    if supervision == Supervision::Timer {
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
    }
    let mut process = Process(Some(command.stdout(Stdio::piped()).spawn()?));
    match supervision {
        Supervision::Person => process.finish().await,
        Supervision::Timer => timeout(TIME_LIMIT, process.finish())
            .await
            .unwrap_or(Err(Error::TimedOut)),
    }
}

/// A running program, which is killed if this is dropped. `None` after its exit.
struct Process(Option<Child>);

impl Process {
    /// Reads the standard output to its end, and waits for the exit.
    async fn finish(&mut self) -> Result<Vec<u8>, Error> {
        let child = self.0.as_mut().ok_or_else(broken_pipe)?;
        let pipe = child.stdout.take().ok_or_else(broken_pipe)?;
        let (sender, receiver) = oneshot::channel();
        // Not a blocking task: the runtime would wait for it at exit.
        base::spawn_thread("issuer-output", move || {
            let mut output = Vec::new();
            let read = pipe.take(MAX_OUTPUT).read_to_end(&mut output);
            // The send fails only if the caller has given up, and then nobody needs the output.
            sender.send(read.map(|_| output))
        })?;
        let output = receiver.await.map_err(|_| broken_pipe())??;
        let status = loop {
            match child.try_wait()? {
                Some(status) => break status,
                None => sleep(EXIT_INTERVAL).await,
            }
        };
        self.0 = None;
        if !status.success() {
            return Err(Error::Failed(status));
        }
        Ok(output)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let Some(child) = self.0.take() else {
            return;
        };
        // Kill the whole process group: a script hangs in one of its children. The call fails if the program has no
        // group of its own, and the program itself is killed below in any case.
        #[cfg(unix)]
        let _ = nix::sys::signal::killpg(
            nix::unistd::Pid::from_raw(child.id().cast_signed()),
            nix::sys::signal::SIGKILL,
        );
        if let Err(error) = kill_and_reap(child) {
            tracing::warn!("cannot end the credential plugin: {error}");
        }
    }
}

/// Kills a process, and collects its exit status in a thread, because a killed process can stay in a system
/// call, for example on NFS.
fn kill_and_reap(mut child: Child) -> io::Result<()> {
    child.kill()?;
    base::spawn_thread("issuer-exit", move || child.wait())?;
    Ok(())
}

fn broken_pipe() -> io::Error {
    io::ErrorKind::BrokenPipe.into()
}
