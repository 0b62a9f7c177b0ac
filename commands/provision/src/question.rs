//! Detects that an ssh client wants to prompt the operator about a password, a host key or a
//! security key. Such a prompt is called a *question* here.
//!
//! Clients that log in at the same time must not all prompt on the terminal, so they get this
//! binary as their `SSH_ASKPASS` program (see ssh(1)). When started in that role, the binary
//! notifies the run, and kills the client before the client can send an empty answer. The run then
//! repeats the login with prompts enabled, while no other login is in progress.

use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::AsRawFd;
use std::process::{self, Command};
use std::{env, fs};

use nix::sys::signal::{Signal, kill};
use nix::unistd::getppid;

const ASKPASS: &str = "SSH_ASKPASS";
/// The environment variable that holds the path of the pipe through which the askpass program
/// notifies the run. A pipe is needed because the ssh client for a jump host has no other channel
/// to the run.
const PIPE: &str = "HEDDLE_QUESTION_PIPE";

/// Detects whether one ssh client tries to prompt.
pub(crate) struct Trap {
    reader: PipeReader,
    writer: PipeWriter,
}

impl Trap {
    pub fn set(ssh: &mut Command) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let run = format!("/proc/{}", process::id());
        ssh.env(ASKPASS, format!("{run}/exe"));
        ssh.env("SSH_ASKPASS_REQUIRE", "force");
        ssh.env(PIPE, format!("{run}/fd/{}", writer.as_raw_fd()));
        Ok(Self { reader, writer })
    }

    /// Whether the client tried to prompt. Call this after the client has failed.
    pub fn has_caught_question(self) -> bool {
        let Self { mut reader, writer } = self;
        drop(writer);
        reader.read(&mut [0]).is_ok_and(|length| length > 0)
    }
}

/// If `heddle provision`'s ssh client started this process as its askpass program, kills that
/// client and returns true.
pub fn intercept_question() -> bool {
    let (Some(pipe), Some(program)) = (env::var_os(PIPE), env::var_os(ASKPASS)) else {
        return false;
    };
    if env::args_os().next() != Some(program) {
        return false;
    }
    // These calls fail only if the run or the client has already exited, so ignore their errors.
    let _ = fs::write(pipe, "?");
    let _ = kill(getppid(), Signal::SIGKILL);
    true
}
