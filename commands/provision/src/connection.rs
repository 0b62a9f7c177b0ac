//! Talks to one ssh client through its pipes. Background threads do the blocking reads and writes,
//! so that the caller can always wait with a timeout.
//!
//! The remote shell delimits its output with a random *marker*, followed by one character that says
//! what the marker means. All output is untrusted text.

use std::io::{Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::time::{Duration, Instant};
use std::{mem, thread};

use cli_common::output::{Failure, Result};

use crate::Destination;
use crate::terminal::report;

/// After this long without output, ssh's messages are shown, because a message may be asking the
/// user to approve the login.
const SILENCE: Duration = Duration::from_secs(1);
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// How long the remote shell gets to clean up after we close its input.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_OUTPUT: usize = 4 << 20;
const CHUNK_BYTES: usize = 64 << 10;
const QUEUED_CHUNKS: usize = 64;

#[derive(Debug)]
pub struct Connection {
    pub destination: Destination,
    pub marker: String,
    ssh: Child,
    /// `None` once the connection has failed or been closed.
    input: Option<Sender<Input>>,
    chunks: Receiver<Chunk>,
    /// Output that has been received, but not yet returned or printed.
    output: Vec<u8>,
    /// ssh's stderr, which includes the banner and the login scripts' errors.
    messages: Vec<u8>,
    has_shown_messages: bool,
}

/// How to wait for the next marker.
#[derive(Clone, Copy, Debug)]
pub struct Wait<'a> {
    /// What we are waiting for. Messages print it after the words "waiting for".
    pub subject: &'a str,
    pub limit: Duration,
    /// Replaces `limit` once ssh has printed a message, which may be a request to approve the
    /// login.
    pub limit_after_message: Duration,
    /// Whether to print the output as it arrives.
    pub shows_output: bool,
    /// Whether to print a periodic "waiting for" reminder.
    pub reminds: bool,
}

enum Input {
    Bytes(Vec<u8>),
    StartHeartbeat,
}

#[derive(Debug)]
enum Chunk {
    Output(Vec<u8>),
    Message(Vec<u8>),
}

impl<'a> Wait<'a> {
    pub const fn new(subject: &'a str, limit: Duration) -> Self {
        Self {
            subject,
            limit,
            limit_after_message: limit,
            shows_output: false,
            reminds: true,
        }
    }
}

impl Connection {
    pub fn start(command: &mut Command, destination: &Destination, marker: String) -> Result<Self> {
        command.stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut ssh = command.spawn()?;
        let (input, inputs) = channel();
        let (sender, chunks) = sync_channel(QUEUED_CHUNKS);
        if let (Some(stdin), Some(stdout), Some(stderr)) =
            (ssh.stdin.take(), ssh.stdout.take(), ssh.stderr.take())
        {
            thread::spawn(move || write(stdin, &inputs));
            forward(stdout, Chunk::Output, sender.clone());
            forward(stderr, Chunk::Message, sender);
        }
        Ok(Self {
            destination: destination.clone(),
            marker,
            ssh,
            input: Some(input),
            chunks,
            output: Vec::new(),
            messages: Vec::new(),
            has_shown_messages: false,
        })
    }

    /// Queues `bytes` for sending. No heartbeat is inserted in the middle of them. A write error is
    /// not reported here, but makes the next read fail.
    pub fn send(&self, bytes: impl Into<Vec<u8>>) {
        self.queue(Input::Bytes(bytes.into()));
    }

    /// Starts the heartbeat: an empty line that is sent whenever the connection has been idle for
    /// [`HEARTBEAT_INTERVAL`].
    pub fn start_heartbeat(&self) {
        self.queue(Input::StartHeartbeat);
    }

    fn queue(&self, item: Input) {
        if let Some(input) = &self.input {
            let _ = input.send(item);
        }
    }

    pub fn is_open(&self) -> bool {
        self.input.is_some()
    }

    /// Returns the text before the next marker, minus any lines already printed, and the character
    /// that follows the marker.
    pub fn read_marker(&mut self, wait: Wait) -> Result<(String, u8)> {
        let marker = self.marker.clone();
        let find = |output: &[u8]| {
            let mut windows = output.windows(marker.len() + 1);
            windows.position(|window| window.starts_with(marker.as_bytes()))
        };
        let text = self.read_until(wait, find)?;
        let kind = self.output[marker.len()];
        self.output.drain(..=marker.len());
        Ok((text, kind))
    }

    pub fn read_line(&mut self, wait: Wait) -> Result<String> {
        let line = self.read_until(wait, |output| output.iter().position(|it| *it == b'\n'))?;
        self.output.remove(0);
        Ok(line)
    }

    /// Reads until `find` returns a position in the output, and returns the text before that
    /// position. Any error closes the connection.
    fn read_until(&mut self, wait: Wait, find: impl Fn(&[u8]) -> Option<usize>) -> Result<String> {
        let result = self.wait_for(wait, find);
        if result.is_err() {
            self.input = None;
        }
        Ok(self.take_output(result?))
    }

    fn wait_for(&mut self, wait: Wait, find: impl Fn(&[u8]) -> Option<usize>) -> Result<usize> {
        let start = Instant::now();
        let mut next_reminder = REMINDER_INTERVAL;
        let mut received = self.output.len();
        let mut is_silent = false;
        loop {
            if let Some(position) = find(&self.output) {
                return Ok(position);
            }
            if wait.shows_output {
                self.show_output(is_silent);
            }
            if is_silent {
                self.show_messages();
            }
            let waited = start.elapsed();
            let (subject, seconds) = (wait.subject, waited.as_secs());
            let limit = if self.has_shown_messages {
                wait.limit_after_message
            } else {
                wait.limit
            };
            if waited >= limit {
                return Err(Failure::new(format!(
                    "gave up waiting for {subject} after {seconds} s: check that `ssh {} sh` gives you a working shell",
                    self.destination
                )));
            }
            if wait.reminds && waited >= next_reminder {
                report(
                    &self.destination,
                    &format!("waiting for {subject} ({seconds} s)"),
                );
                next_reminder += REMINDER_INTERVAL;
            }
            let length = self.receive()?;
            is_silent = length == 0;
            received += length;
            if received > MAX_OUTPUT {
                return Err(Failure::new("the host prints without end"));
            }
        }
    }

    /// Waits for output, and returns the number of bytes received: 0 if none arrive within
    /// [`SILENCE`].
    fn receive(&mut self) -> Result<usize> {
        let (buffer, bytes) = match self.chunks.recv_timeout(SILENCE) {
            Ok(Chunk::Output(bytes)) => (&mut self.output, bytes),
            Ok(Chunk::Message(bytes)) => (&mut self.messages, bytes),
            // Check the process too: a jump host or a control master can keep the pipes open after
            // ssh has exited.
            Err(RecvTimeoutError::Timeout) if self.is_running() => return Ok(0),
            Err(_) => return Err(self.last_words()),
        };
        buffer.extend(&bytes);
        Ok(bytes.len())
    }

    /// Prints the complete lines received so far. The last line may be the command's error message,
    /// which the caller reports, so that line is held back until the output pauses.
    fn show_output(&mut self, is_silent: bool) {
        let lines = self.output.iter().enumerate().rev();
        let mut ends = lines.filter(|(_, byte)| **byte == b'\n');
        if let Some((end, _)) = ends.nth(usize::from(!is_silent)) {
            let text = self.take_output(end + 1);
            report(&self.destination, &text);
        }
    }

    fn take_output(&mut self, length: usize) -> String {
        let bytes: Vec<u8> = self.output.drain(..length).collect();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub fn show_messages(&mut self) {
        let messages = mem::take(&mut self.messages);
        self.has_shown_messages |= !messages.is_empty();
        report(&self.destination, &String::from_utf8_lossy(&messages));
    }

    fn is_running(&mut self) -> bool {
        matches!(self.ssh.try_wait(), Ok(None))
    }

    /// Builds the error for a shell that has exited, from the last line that it or ssh printed.
    fn last_words(&self) -> Failure {
        let [output, messages] =
            [&self.output, &self.messages].map(|bytes| String::from_utf8_lossy(bytes));
        last_line(&self.destination, &format!("{output}\n{messages}"))
            .unwrap_or_else(|| Failure::new("the connection was closed"))
    }
}

impl Drop for Connection {
    /// Closes the shell's input, and waits until its exit trap has run.
    fn drop(&mut self) {
        self.input = None;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while self.is_running() && Instant::now() < deadline {
            thread::sleep(EXIT_POLL_INTERVAL);
        }
        // ssh has usually exited by now. Its exit code doesn't matter, because the shell has
        // reported the exit code of each command.
        let _ = self.ssh.kill();
        let _ = self.ssh.wait();
    }
}

/// Returns the last line of `text` as an error, and prints the earlier lines. Returns `None` if
/// `text` is blank.
pub fn last_line(host: &Destination, text: &str) -> Option<Failure> {
    let text = text.trim();
    let (earlier, last) = text.rsplit_once('\n').unwrap_or(("", text));
    report(host, earlier);
    let cause = last.strip_prefix("heddle: ").unwrap_or(last);
    (!cause.is_empty()).then(|| Failure::new(cause))
}

/// Forwards `inputs` and heartbeats to ssh, until the `Connection` drops its sender or ssh closes
/// its stdin.
fn write(mut stdin: ChildStdin, inputs: &Receiver<Input>) {
    let mut has_heartbeat = false;
    loop {
        let written = match inputs.recv_timeout(HEARTBEAT_INTERVAL) {
            Ok(Input::Bytes(bytes)) => stdin.write_all(&bytes),
            Ok(Input::StartHeartbeat) => {
                has_heartbeat = true;
                continue;
            }
            Err(RecvTimeoutError::Timeout) if has_heartbeat => stdin.write_all(b"\n"),
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        if written.is_err() {
            return;
        }
    }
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
