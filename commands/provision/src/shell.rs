//! A POSIX shell at the other end of `ssh`, driven in lock step: send one command, then wait for a
//! random marker with its exit code.
//!
//! A shell reads ahead, so data that isn't meant for it, such as a password or a file, is only sent
//! once the intended reader signals that it's ready. All output is untrusted text.

use std::io::{ErrorKind, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;
use std::{mem, thread};

use cli_common::output::{Failure, Result};
use rand::TryRng;
use rand::rngs::SysRng;

use crate::{Destination, report};

/// None of these affect users, keys or host keys, so `ssh` authenticates as usual. As with `scp`,
/// an alias's remote command and port forwardings are ignored.
const SSH_OPTIONS: [&str; 5] = [
    "-T",
    "-oRemoteCommand=none",
    "-oClearAllForwardings=yes",
    "-oServerAliveInterval=15",
    "-oConnectTimeout=60",
];
/// Show ssh's messages after this much silence, since one may ask the user to approve the login.
const SILENCE: Duration = Duration::from_secs(2);
const MAX_OUTPUT: usize = 4 << 20;
const CHUNK_BYTES: usize = 64 << 10;
const QUEUED_CHUNKS: usize = 64;

#[derive(Debug)]
pub struct Shell {
    pub destination: Destination,
    ssh: Child,
    chunks: Receiver<Chunk>,
    /// The shell's output that no command has claimed yet.
    output: Vec<u8>,
    /// ssh's stderr, which includes the banner and the login scripts' errors.
    messages: Vec<u8>,
    marker: String,
}

#[derive(Debug)]
enum Chunk {
    Output(Vec<u8>),
    Message(Vec<u8>),
}

/// A command's exit code, and its stdout and stderr.
#[derive(Debug)]
pub struct Reply {
    pub code: u8,
    pub text: String,
}

impl Shell {
    #[allow(
        clippy::disallowed_methods,
        reason = "only the user's ssh knows their aliases, jump hosts, agents and host keys"
    )]
    pub fn connect(destination: &Destination) -> Result<Self> {
        let mut ssh = Command::new("ssh");
        // The login shell may be fish or csh, so it gets only the word `sh`.
        ssh.args(SSH_OPTIONS)
            .args(["--", &destination.to_string(), "sh"]);
        Self::start(&mut ssh, destination)
    }

    fn start(command: &mut Command, destination: &Destination) -> Result<Self> {
        let marker = random_word()?;
        command.stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut ssh = command.spawn().map_err(|error| {
            Failure::new(format!(
                "cannot run ssh: {error}: install the OpenSSH client"
            ))
        })?;
        let (sender, chunks) = sync_channel(QUEUED_CHUNKS);
        if let (Some(stdout), Some(stderr)) = (ssh.stdout.take(), ssh.stderr.take()) {
            forward(stdout, Chunk::Output, sender.clone());
            forward(stderr, Chunk::Message, sender);
        }
        let mut shell = Self {
            destination: destination.clone(),
            ssh,
            chunks,
            output: Vec::new(),
            messages: Vec::new(),
            marker,
        };
        // This also discards what the login scripts print.
        shell.run("exec 2>&1")?;
        shell.show_messages();
        Ok(shell)
    }

    /// Replaces the shell with a root shell, unless it already is one.
    pub fn become_root(&mut self) -> Result<()> {
        if self.check("id -u")?.trim() == "0" {
            return Ok(());
        }
        let marker = &self.marker;
        // sudo's refusal quotes the command, which therefore must not contain the whole marker.
        let (start, rest) = marker.split_at(1);
        let script = quote(&format!("echo {start}\"{rest}\"+; exec sh"));
        let command = format!("exec sudo -S -p {marker}: sh -c {script}\n");
        self.send(command.as_bytes())?;
        let mut has_sent_password = false;
        while self.read_marker()?.1 == b':' {
            // After a wrong password, sudo would treat any further line as another attempt.
            if has_sent_password {
                return Err(Failure::new("sudo did not accept the password"));
            }
            let prompt = format!("{}: password for sudo: ", self.destination);
            let password =
                rpassword::prompt_password(prompt).map_err(|error| match error.kind() {
                    ErrorKind::Interrupted | ErrorKind::UnexpectedEof => {
                        Failure::new("no password was entered")
                    }
                    _ => Failure::new("sudo needs a password, and there is no terminal to ask on"),
                })?;
            self.send(format!("{password}\n").as_bytes())?;
            has_sent_password = true;
        }
        self.run(":").map(drop)
    }

    /// Runs a command. Each value in it must have passed through [`quote`].
    pub fn run(&mut self, command: &str) -> Result<Reply> {
        // With the braces, a command that is cut off in transit does not run at all.
        let marker = &self.marker;
        self.send(format!("{{ {command}\n}} </dev/null; echo {marker}=$?\n").as_bytes())?;
        let (text, _) = self.read_marker()?;
        let code = self.read_until(b"\n")?.parse();
        let code = code.map_err(|_| Failure::new("the shell sent no exit code"))?;
        Ok(Reply { code, text })
    }

    /// Returns the output of a command that must succeed.
    pub fn check(&mut self, command: &str) -> Result<String> {
        self.run(command)?.into_text(&self.destination)
    }

    pub fn write_file(&mut self, path: &str, bytes: &[u8]) -> Result<()> {
        let (marker, size, path) = (&self.marker, bytes.len(), quote(path));
        // If the disk is full, the shell must exit: it would run the rest of the file as commands.
        let command = format!("echo {marker}+; head -c {size} >{path} || exit; echo {marker}+\n");
        self.send(command.as_bytes())?;
        self.read_marker()?;
        self.send(bytes)?;
        self.read_marker()?;
        self.read_until(b"\n").map(drop)
    }

    fn send(&mut self, bytes: &[u8]) -> Result<()> {
        let stdin = self.ssh.stdin.as_mut();
        if stdin.is_some_and(|stdin| stdin.write_all(bytes).is_ok()) {
            return Ok(());
        }
        // The cause is in the remaining output.
        loop {
            self.receive()?;
        }
    }

    /// Returns the text before the next marker, and the character that follows the marker.
    fn read_marker(&mut self) -> Result<(String, u8)> {
        let text = self.read_until(self.marker.clone().as_bytes())?;
        while self.output.is_empty() {
            self.receive()?;
        }
        Ok((text, self.output.remove(0)))
    }

    fn read_until(&mut self, end: &[u8]) -> Result<String> {
        let mut searched = 0;
        loop {
            let mut windows = self.output[searched..].windows(end.len());
            if let Some(offset) = windows.position(|window| window == end) {
                let length = searched + offset;
                let text = String::from_utf8_lossy(&self.output[..length]).into_owned();
                self.output.drain(..length + end.len());
                return Ok(text);
            }
            searched = self.output.len().saturating_sub(end.len());
            self.receive()?;
        }
    }

    fn receive(&mut self) -> Result<()> {
        match self.chunks.recv_timeout(SILENCE) {
            Ok(Chunk::Output(bytes)) => self.output.extend(bytes),
            Ok(Chunk::Message(bytes)) => self.messages.extend(bytes),
            // A jump host or a control master can keep the pipes open after ssh has exited.
            Err(RecvTimeoutError::Timeout) if matches!(self.ssh.try_wait(), Ok(None)) => {
                self.show_messages();
            }
            Err(_) => return Err(self.last_words()),
        }
        if self.output.len() + self.messages.len() > MAX_OUTPUT {
            // ssh may have exited already.
            let _ = self.ssh.kill();
            return Err(Failure::new("the host prints without end"));
        }
        Ok(())
    }

    fn show_messages(&mut self) {
        let messages = mem::take(&mut self.messages);
        report(&self.destination, &String::from_utf8_lossy(&messages));
    }

    /// Explains why the shell exited.
    fn last_words(&self) -> Failure {
        let [output, messages] =
            [&self.output, &self.messages].map(|bytes| String::from_utf8_lossy(bytes));
        failure(&self.destination, &format!("{output}\n{messages}"))
            .unwrap_or_else(|| Failure::new("the connection was closed"))
    }
}

impl Drop for Shell {
    /// Closes the shell's input, and waits until its exit trap has run.
    fn drop(&mut self) {
        // `wait` closes the input. The exit code says nothing that the commands have not reported.
        let _ = self.ssh.wait();
    }
}

impl Reply {
    /// Returns the output if the command succeeded, and otherwise its last line as the error.
    pub fn into_text(self, host: &Destination) -> Result<String> {
        if self.code == 0 {
            return Ok(self.text);
        }
        Err(failure(host, &self.text)
            .unwrap_or_else(|| Failure::new(format!("a command exited with {}", self.code))))
    }
}

/// Prints all lines except the last one, which becomes the failure. `None` if there is no text.
fn failure(host: &Destination, text: &str) -> Option<Failure> {
    let text = text.trim();
    let (earlier, last) = text.rsplit_once('\n').unwrap_or(("", text));
    report(host, earlier);
    let cause = last.strip_prefix("heddle: ").unwrap_or(last);
    (!cause.is_empty()).then(|| Failure::new(cause))
}

/// Quotes any text as a single shell word.
pub fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

pub fn random_word() -> Result<String> {
    Ok(format!("heddle{:016x}", SysRng.try_next_u64()?))
}

fn forward(
    mut pipe: impl Read + Send + 'static,
    wrap: fn(Vec<u8>) -> Chunk,
    sender: SyncSender<Chunk>,
) {
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = pipe.read(&mut buffer)
            && sender.send(wrap(buffer[..length].to_vec())).is_ok()
        {}
    });
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A local shell in place of ssh, after a login script.
    #[allow(clippy::disallowed_methods, reason = "the shell is under test")]
    fn shell_after(login: &str) -> Result<Shell> {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{login}; exec sh")]);
        Shell::start(&mut command, &"host".parse().unwrap())
    }

    #[test]
    fn values_and_files_arrive_unchanged_after_a_login_script_that_prints() {
        let mut shell = shell_after("printf 'no line feed'; echo error >&2").unwrap();
        let value = "it's $(false) `false` \\ \"*\"\n; exit }";
        let printed = shell.check(&format!("printf %s {}", quote(value)));
        assert_eq!(printed.unwrap(), value);
        assert_eq!(shell.run("cat; (exit 7)").unwrap().code, 7);

        let file = tempfile::NamedTempFile::new().unwrap();
        let bytes: Vec<u8> = (0..=u8::MAX).cycle().take(1 << 20).collect();
        let path = file.path().to_str().unwrap();
        shell.write_file(path, &bytes).unwrap();
        assert!(fs::read(path).unwrap() == bytes);
        assert_eq!(shell.check("echo next").unwrap(), "next\n");
    }

    #[test]
    fn file_that_cannot_be_written_is_not_executed() {
        let directory = tempfile::tempdir().unwrap();
        let witness = directory.path().join("executed");
        let file = format!("\n: >{}\n", witness.display()).repeat(20_000);
        for path in ["/dev/full", "/dev/null/file"] {
            let mut shell = shell_after(":").unwrap();
            assert!(shell.write_file(path, file.as_bytes()).is_err());
        }
        assert!(!witness.exists());
    }

    #[test]
    fn refusal_that_quotes_the_command_is_reported_whole() {
        let directory = tempfile::tempdir().unwrap();
        let login = format!(
            r#"cd {}; PATH=$PWD:$PATH
            printf '#!/bin/sh\necho 1000' >id
            printf '#!/bin/sh\nshift 3; echo "may not run $*"' >sudo
            chmod +x id sudo"#,
            directory.path().display()
        );
        let failure = shell_after(&login).unwrap().become_root().unwrap_err();
        assert!(failure.to_string().starts_with("may not run sh -c "));
    }

    #[test]
    fn failed_login_reports_its_cause() {
        for (login, cause) in [
            ("echo no route >&2; exit 255", "no route"),
            ("echo log in as ubuntu; exit", "log in as ubuntu"),
            ("exit", "the connection was closed"),
            ("exec yes", "the host prints without end"),
        ] {
            assert_eq!(shell_after(login).unwrap_err().to_string(), cause);
        }
    }
}
