//! The operator's terminal, which a run shares with its ssh clients.
//!
//! Clients that log in at the same time would all read their passwords from it at once. So they ask
//! through this binary (`SSH_ASKPASS` in ssh(1)), which asks one question at a time. The lock for
//! that is on the run's directory in `/proc`, and also holds back the run's own output.

use std::env;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::{self, Command, ExitCode};

use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::getpgrp;
use node_api::escape;

const TERMINAL: &str = "/dev/tty";
const ASKPASS: &str = "SSH_ASKPASS";
const ASKPASS_REQUIRE: &str = "SSH_ASKPASS_REQUIRE";

/// Prints progress or a host's output to stderr, escaped, with the host's name on each line.
pub(crate) fn report(host: &dyn Display, text: &str) {
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let text: String = lines
        .map(|line| format!("{host}: {}\n", escape(line)))
        .collect();
    if text.is_empty() {
        return;
    }
    // Neither a missing /proc nor a closed stderr must interrupt an upgrade.
    let _lock = lock(Path::new("/proc/self"));
    let _ = io::stderr().write_all(text.as_bytes());
}

pub(crate) fn exists() -> bool {
    File::open(TERMINAL).is_ok()
}

/// Makes `ssh` ask through this binary, unless the operator has chosen how it asks.
pub(crate) fn take_over_questions(ssh: &mut Command) {
    if exists() && env::var_os(ASKPASS_REQUIRE).is_none() {
        ssh.env(ASKPASS, format!("/proc/{}/exe", process::id()));
        ssh.env(ASKPASS_REQUIRE, "force");
    }
}

fn lock(run: &Path) -> io::Result<File> {
    let directory = File::open(run)?;
    directory.lock()?;
    Ok(directory)
}

/// What an ssh client wants from the operator.
#[derive(Debug)]
pub struct Question {
    /// The directory in `/proc` of the run that started the client.
    run: PathBuf,
    prompt: String,
}

impl Question {
    /// `None` unless an ssh client of `heddle provision` started this process.
    pub fn of_ssh() -> Option<Self> {
        let mut arguments = env::args_os();
        let program = PathBuf::from(arguments.next()?);
        if !program.starts_with("/proc") || program != env::var_os(ASKPASS)? {
            return None;
        }
        Some(Self {
            run: program.parent()?.to_owned(),
            prompt: arguments.next()?.to_string_lossy().into_owned(),
        })
    }

    /// Prints the answer to stdout.
    pub fn ask(self) -> ExitCode {
        let answered = self.read_answer();
        match answered
            .and_then(|answer| writeln!(io::stdout(), "{}", answer.trim_end_matches('\n')))
        {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                if error.kind() == ErrorKind::Interrupted {
                    // Ctrl-C ends the whole run. If that fails, ssh asks again.
                    let _ = killpg(getpgrp(), Signal::SIGINT);
                }
                ExitCode::FAILURE
            }
        }
    }

    fn read_answer(&self) -> io::Result<String> {
        let _lock = lock(&self.run)?;
        let kind = env::var("SSH_ASKPASS_PROMPT").unwrap_or_default();
        let mut terminal = File::options().read(true).write(true).open(TERMINAL)?;
        let mut answer = String::new();
        if kind == "none" {
            // A notice, such as the request to touch a security key.
            writeln!(terminal, "{}", self.prompt)?;
        } else if kind == "confirm" || self.is_about_host_key() {
            write!(terminal, "{}", self.prompt)?;
            BufReader::new(terminal).read_line(&mut answer)?;
        } else {
            // At Ctrl-C, rpassword would end only this process.
            SigSet::from(Signal::SIGINT).thread_block()?;
            answer = rpassword::prompt_password(&self.prompt)?;
        }
        Ok(answer)
    }

    /// ssh does not mark these questions, whose answers should be visible.
    fn is_about_host_key(&self) -> bool {
        self.prompt.contains("(yes/no") || self.prompt.starts_with("Please type 'yes'")
    }
}
