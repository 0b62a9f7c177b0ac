//! Notices that an ssh client needs the operator, for a password, a host key or a security key.
//!
//! Clients that log in at the same time must not all prompt on the terminal. So they get this
//! binary as the program to ask with (`SSH_ASKPASS` in ssh(1)). It tells the run, and ends the
//! client before that can send an empty answer. The run then repeats that login alone.

use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::AsRawFd;
use std::process::{self, Command};
use std::{env, fs};

use nix::sys::signal::{Signal, kill};
use nix::unistd::getppid;

const ASKPASS: &str = "SSH_ASKPASS";
/// The path of the pipe through which the run is told. A jump host's client has no other channel.
const PIPE: &str = "HEDDLE_QUESTION_PIPE";

/// Catches the questions of one client.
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

    /// Call this after the client has failed.
    pub fn has_caught_question(self) -> bool {
        let Self { mut reader, writer } = self;
        drop(writer);
        reader.read(&mut [0]).is_ok_and(|length| length > 0)
    }
}

/// If a client of `heddle provision` has started this process to ask a question, ends that client
/// and returns true.
pub fn intercept_question() -> bool {
    let (Some(pipe), Some(program)) = (env::var_os(PIPE), env::var_os(ASKPASS)) else {
        return false;
    };
    if env::args_os().next() != Some(program) {
        return false;
    }
    // Either call fails only if the run or the client has exited.
    let _ = fs::write(pipe, "?");
    let _ = kill(getppid(), Signal::SIGKILL);
    true
}
