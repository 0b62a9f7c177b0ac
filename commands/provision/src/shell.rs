//! A root shell at the other end of `ssh`. We send a command, and then wait for a marker (see
//! `connection`) that is followed by the command's exit code.
//!
//! A shell may read ahead on its stdin, and swallow input that is meant for another program. During
//! the login, we therefore wait for each reply before sending more, and send a password only once
//! sudo asks for it. After the login, the shell runs a loop that reads exactly one line per
//! command. The loop ends if neither a command nor a heartbeat arrives in time, so no shell is left
//! behind if the operator's machine disappears.

use std::fs::File;
use std::io::ErrorKind;
use std::process::Command;
use std::time::Duration;

use cli_common::output::{Failure, Result};
use rand::TryRng;
use rand::rngs::SysRng;

use crate::Destination;
use crate::connection::{Connection, Wait, last_line};
use crate::question::Trap;
use crate::ssh::Ssh;
use crate::terminal::report;

/// The character after a marker once ssh has logged in.
const LOGGED_IN: u8 = b'_';
/// The character after a marker when sudo asks for a password.
const PASSWORD: u8 = b':';
/// The character after a marker when a shell is ready.
const READY: u8 = b'+';
/// The character between a marker and an exit code.
const EXIT: u8 = b'=';

/// The time limits for a login. sshd itself allows two minutes. A server that waits for the login
/// to be approved prints a message first, so after a message the limit rises to 30 minutes, which
/// is what Tailscale allows.
const LOGIN: Wait = Wait {
    limit_after_message: Duration::from_secs(30 * 60),
    ..Wait::new("the login", Duration::from_secs(5 * 60))
};
/// The time limits for a login that may prompt the operator. Reminders are off, because they would
/// interrupt the prompt.
const LOGIN_WITH_QUESTIONS: Wait = Wait {
    limit: LOGIN.limit_after_message,
    reminds: false,
    ..LOGIN
};
/// This limit is generous, because PAM and the login scripts run before the shell starts, and sudo
/// may query a directory server such as LDAP.
const SHELL_START: Wait = Wait::new("a shell", Duration::from_secs(90));
const REPLY: Wait = Wait::new("a reply", Duration::from_secs(90));
/// How long the remote shell waits for a command or a heartbeat before it exits.
const PATIENCE: Duration = Duration::from_secs(30);
/// Files are sent in pieces of this size, because each piece must arrive within [`PATIENCE`].
const PIECE_BYTES: usize = 128 << 10;
const PIECES_IN_FLIGHT: usize = 16;

#[derive(Debug)]
pub struct Shell {
    connection: Connection,
    is_asking_for_password: bool,
}

/// A command's exit code, and its stdout and stderr.
#[derive(Debug)]
pub struct Reply {
    pub code: u8,
    pub text: String,
}

impl Shell {
    /// Logs in, and becomes root unless sudo needs a password. Call [`Self::enter_password`] next.
    pub fn connect(ssh: &Ssh) -> Result<Self> {
        let (mut command, marker) = command_of(ssh)?;
        Self::start(
            &mut command,
            ssh.destination,
            marker,
            LOGIN_WITH_QUESTIONS,
            PATIENCE,
        )
    }

    /// Like [`Self::connect`], but never prompts. Returns `None` if ssh tries to prompt on the
    /// terminal, or is too old for us to intercept its prompts.
    pub fn connect_without_questions(ssh: &Ssh) -> Result<Option<Self>> {
        let (mut command, marker) = command_of(ssh)?;
        let mut trap = None;
        if File::open("/dev/tty").is_ok() {
            if !ssh.can_redirect_questions() {
                return Ok(None);
            }
            trap = Some(Trap::set(&mut command)?);
        }
        match Self::start(&mut command, ssh.destination, marker, LOGIN, PATIENCE) {
            Err(_) if trap.is_some_and(Trap::has_caught_question) => Ok(None),
            result => result.map(Some),
        }
    }

    fn start(
        command: &mut Command,
        destination: &Destination,
        marker: String,
        login: Wait,
        patience: Duration,
    ) -> Result<Self> {
        let mut shell = Self {
            connection: Connection::start(command, destination, marker)?,
            is_asking_for_password: false,
        };
        let (ready, password) = (shell.marker(READY), shell.marker(PASSWORD));
        // Reading up to the first marker also discards the output of the login scripts.
        shell.connection.send(format!("exec 2>&1; echo {ready}\n"));
        let mut wait = login;
        while shell.connection.read_marker(wait)?.1 == LOGGED_IN {
            wait = SHELL_START;
        }
        shell.connection.show_messages();
        let script = quote(&command_loop(&ready, patience));
        shell.connection.send(format!(
            "[ \"$(id -u)\" = 0 ] && exec sh -c {script}; exec sudo -S -p {password} sh -c {script}\n"
        ));
        shell.await_root().map_err(|cause| {
            cause.followed_by(": connect as root@HOST, or as a user who may run `sudo sh`")
        })?;
        Ok(shell)
    }

    /// Prompts the operator for sudo's password until sudo accepts it. Does nothing if sudo needs
    /// none.
    pub fn enter_password(&mut self) -> Result<()> {
        while self.is_asking_for_password {
            let prompt = format!("{}: password for sudo: ", self.destination());
            let password = rpassword::prompt_password(prompt).map_err(|error| {
                Failure::new(match error.kind() {
                    ErrorKind::Interrupted | ErrorKind::UnexpectedEof => "no password was entered",
                    _ => "sudo needs a password, and there is no terminal to ask on: connect as root@HOST, or use a terminal",
                })
            })?;
            self.connection.send(format!("{password}\n"));
            self.await_root()?;
            if self.is_asking_for_password {
                report(self.destination(), "sudo did not accept the password");
            }
        }
        Ok(())
    }

    /// Waits until the command loop runs, or sudo asks for a password.
    fn await_root(&mut self) -> Result<()> {
        let (_, kind) = self.connection.read_marker(SHELL_START)?;
        self.is_asking_for_password = kind == PASSWORD;
        if !self.is_asking_for_password {
            self.connection.read_line(REPLY)?;
            self.connection.start_heartbeat();
        }
        Ok(())
    }

    pub fn destination(&self) -> &Destination {
        &self.connection.destination
    }

    pub fn is_open(&self) -> bool {
        self.connection.is_open()
    }

    /// Runs a command that should finish quickly. The caller must [`quote`] any values in
    /// `command`.
    pub fn run(&mut self, command: &str) -> Result<Reply> {
        self.run_with(command, REPLY)
    }

    pub fn run_with(&mut self, command: &str, wait: Wait) -> Result<Reply> {
        self.send(&format!("{{ {command}\n}} </dev/null"), &[]);
        self.read_reply(wait)
    }

    /// Returns the output of a quick command that must succeed.
    pub fn check(&mut self, command: &str) -> Result<String> {
        self.run(command)?.into_text(self.destination())
    }

    /// Appends `bytes` to a file on the host. Calls `progress` with the size of each piece once the
    /// host has written it.
    pub fn append(
        &mut self,
        path: &str,
        bytes: &[u8],
        progress: &mut dyn FnMut(usize),
    ) -> Result<()> {
        let (path, seconds) = (quote(path), PATIENCE.as_secs());
        let mut unsent = bytes.chunks(PIECE_BYTES);
        let mut count = PIECES_IN_FLIGHT;
        for expected in bytes.chunks(PIECE_BYTES) {
            for piece in unsent.by_ref().take(count) {
                // If `dd` fails, the shell must exit, or it would run the remaining data as
                // commands.
                let size = piece.len();
                let command = format!(
                    "timeout {seconds} dd bs={size} count=1 iflag=fullblock status=none >>{path} || exit"
                );
                self.send(&command, piece);
            }
            count = 1;
            self.read_reply(REPLY)?;
            progress(expected.len());
        }
        Ok(())
    }

    /// Sends a command as one line, followed by `data` for the command's stdin.
    fn send(&self, command: &str, data: &[u8]) {
        let word = quote(&format!("{command}; echo {}$?", self.marker(EXIT)));
        let line = word.replace('\n', r#"'"$newline"'"#) + "\n";
        self.connection.send([line.as_bytes(), data].concat());
    }

    fn read_reply(&mut self, wait: Wait) -> Result<Reply> {
        let (text, _) = self.connection.read_marker(wait)?;
        let code = self.connection.read_line(REPLY)?.parse();
        let code = code.map_err(|_| Failure::new("the shell sent no exit code"))?;
        Ok(Reply { code, text })
    }

    fn marker(&self, kind: u8) -> String {
        format!("{}{}", self.connection.marker, kind as char)
    }
}

/// Builds the ssh command that starts a shell, and returns it with the connection's random marker.
fn command_of(ssh: &Ssh) -> Result<(Command, String)> {
    let marker = random_word()?;
    Ok((ssh.shell(&format!("{marker}{}", LOGGED_IN as char)), marker))
}

/// Builds the script that reads one quoted command per line, and runs it. The script uses `read`,
/// which never reads past the newline, and which fails if the line was cut off in transit.
fn command_loop(ready: &str, patience: Duration) -> String {
    // Split the marker in two. If sudo refuses to run the script, its error message quotes the
    // script, and we would mistake an intact marker in that message for the shell's reply.
    let (start, rest) = ready.split_at(1);
    let seconds = patience.as_secs();
    format!(
        r#"newline=$(printf '\n.'); newline=${{newline%.}}; echo {start}"{rest}"; while line=$(timeout {seconds} sh -c 'IFS= read -r line && printf %s "$line"') || {{ [ $? = 124 ] && echo "the host gave up after {seconds} s without contact"; false; }}; do eval "eval $line"; done"#
    )
}

impl Reply {
    /// Returns the output if the command succeeded, and otherwise its last line as the error.
    pub fn into_text(self, host: &Destination) -> Result<String> {
        if self.code == 0 {
            return Ok(self.text);
        }
        Err(last_line(host, &self.text)
            .unwrap_or_else(|| Failure::new(format!("a command exited with {}", self.code))))
    }
}

/// Quotes any text as a single shell word.
pub fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

pub fn random_number() -> Result<u64> {
    Ok(SysRng.try_next_u64()?)
}

pub fn random_word() -> Result<String> {
    Ok(format!("heddle{:016x}", random_number()?))
}

#[cfg(test)]
mod tests;
