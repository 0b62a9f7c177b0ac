//! Executes plugins, for delegation and for the runtime.
//!
//! An [`Invocation`] finds the executable in `CNI_PATH`, passes the parameters in its environment
//! and the configuration on its stdin, and parses its stdout as a result or as an error.

use std::env;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, Output, Stdio};
use std::thread;
use std::time::Duration;

use base::Backoff;
use serde::Deserialize;
use serde_json::Value;

use crate::{AddResult, Attachment, Code, Command, Error, Result, Version, go_json};

/// Delay before the first retry if the executable is being written (`ETXTBSY`). It doubles with
/// each retry.
const BUSY_FIRST_DELAY: Duration = Duration::from_millis(10);
/// Number of retries: about five seconds in total, as in the reference.
const BUSY_RETRIES: u32 = 9;
/// How many characters of a plugin's output an error message quotes.
const EXCERPT_LENGTH: usize = 500;

/// The parameters for one plugin execution.
#[derive(Debug)]
pub(crate) struct Invocation<'a> {
    pub(crate) plugin_type: &'a str,
    pub(crate) command: Command,
    pub(crate) attachment: &'a Attachment,
    pub(crate) netns: Option<&'a Path>,
    pub(crate) args: String,
    pub(crate) path: &'a [PathBuf],
    pub(crate) conf: &'a Value,
}

/// The first regular file named `plugin_type` in the directories of `path`.
///
/// Code 7 if the name is empty or contains a `/`, or if there is no such file; code 4 if `path` is
/// empty.
pub(crate) fn find(plugin_type: &str, path: &[PathBuf]) -> Result<PathBuf> {
    if plugin_type.is_empty() {
        return Err(Error::invalid_config("no plugin name provided")
            .details("the key \"type\" of the plugin is missing or empty"));
    }
    if plugin_type.contains('/') {
        return Err(
            Error::invalid_config(format!("invalid plugin name: {plugin_type}"))
                .details("use the name of a file in a directory of CNI_PATH, without a slash"),
        );
    }
    if path.is_empty() {
        return Err(
            Error::new(Code::InvalidEnvironment, "no paths provided").details(format!(
                "set CNI_PATH to the directory that contains {plugin_type:?}"
            )),
        );
    }
    path.iter()
        .map(|dir| dir.join(plugin_type))
        .find(|file| file.is_file())
        .ok_or_else(|| {
            let dirs: Vec<_> = path.iter().map(|dir| dir.to_string_lossy()).collect();
            Error::invalid_config(format!(
                "failed to find plugin {plugin_type:?} in path [{}]",
                dirs.join(" ")
            ))
        })
}

impl Invocation<'_> {
    /// Executes ADD and parses the result. `version` is the configuration's version, used if the
    /// result doesn't state one.
    pub(crate) fn add(&self, version: Version) -> Result<AddResult> {
        let stdout = self.run()?;
        let invalid = |why: String| {
            Error::new(
                Code::Decode,
                format!(
                    "plugin {:?} did not return a valid result: {why}",
                    self.plugin_type
                ),
            )
        };
        if stdout.iter().all(u8::is_ascii_whitespace) {
            return Err(invalid("it printed nothing".into()));
        }
        let doc: Value = serde_json::from_slice(&stdout)
            .map_err(|e| invalid(format!("it printed {}: {e}", excerpt(&stdout))))?;
        AddResult::from_json(&doc, version).map_err(|e| invalid(e.to_string()))
    }

    /// Executes the plugin and returns its stdout, or the error that it printed.
    pub(crate) fn run(&self) -> Result<Vec<u8>> {
        let program = find(self.plugin_type, self.path)?;
        let Output {
            status,
            stdout,
            stderr,
        } = self.execute(&program).map_err(|e| {
            Error::new(
                Code::Io,
                format!("cannot run plugin {}: {e}", program.display()),
            )
        })?;
        if status.success() {
            // A failure to forward stderr is not a failure of the plugin.
            let _ = io::stderr().write_all(&stderr);
            return Ok(stdout);
        }
        if stdout.is_empty() {
            let why = if stderr.is_empty() {
                format!("netplugin failed with no error message: {status}")
            } else {
                format!("netplugin failed: {}", excerpt(&stderr))
            };
            return Err(Error::new(Code::Internal, why).details(program.to_string_lossy()));
        }
        Err(parse_error(&stdout).unwrap_or_else(|e| {
            let why = format!(
                "netplugin failed but error parsing its diagnostic message {}: {e}",
                excerpt(&stdout)
            );
            Error::new(Code::Internal, why).details(program.to_string_lossy())
        }))
    }

    /// Starts the plugin, writes the configuration to its stdin, and waits for it to exit.
    fn execute(&self, program: &Path) -> io::Result<Output> {
        let mut child = self.spawn(program)?;
        let conf = self.conf.to_string();
        let stdin = child.stdin.take();
        thread::scope(|scope| {
            // Write from a separate thread: the plugin may fill its stdout pipe before it has read
            // all of stdin.
            thread::Builder::new().spawn_scoped(scope, move || {
                if let Some(mut stdin) = stdin {
                    // The write fails if the plugin exits without reading. Its exit status and
                    // output still tell us what happened.
                    let _ = stdin.write_all(conf.as_bytes());
                }
            })?;
            child.wait_with_output()
        })
    }

    /// Starts the plugin with the CNI environment variables. Retries while an installer is still
    /// writing the binary.
    fn spawn(&self, program: &Path) -> io::Result<Child> {
        let path = env::join_paths(self.path).map_err(io::Error::other)?;
        #[allow(
            clippy::disallowed_methods,
            reason = "a delegate is the only program that a plugin may execute"
        )]
        let mut process = Process::new(program);
        process
            .env("CNI_COMMAND", self.command.as_str())
            .env("CNI_CONTAINERID", &self.attachment.container_id)
            .env("CNI_NETNS", self.netns.unwrap_or(Path::new("")))
            .env("CNI_IFNAME", &self.attachment.ifname)
            .env("CNI_ARGS", &self.args)
            .env("CNI_PATH", path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut backoff = Backoff::new(BUSY_FIRST_DELAY, Duration::MAX);
        for _ in 0..BUSY_RETRIES {
            match process.spawn() {
                Err(e) if e.kind() == io::ErrorKind::ExecutableFileBusy => {
                    thread::sleep(backoff.advance());
                }
                other => return other,
            }
        }
        process.spawn()
    }
}

/// Parses the error document on a plugin's stdout; code 6 if it is not one.
fn parse_error(stdout: &[u8]) -> Result<Error> {
    let invalid = |why: String| Error::new(Code::Decode, why);
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Wire {
        code: u32,
        msg: String,
        details: String,
    }
    let doc: Value = serde_json::from_slice(stdout).map_err(|e| invalid(e.to_string()))?;
    let wire: Wire = go_json::from_value(&doc).map_err(|e| invalid(e.to_string()))?;
    // The code is 0 if the document has none.
    let code = match wire.code {
        0 => Code::Internal,
        code => Code::from(code),
    };
    Ok(Error::new(code, wire.msg).details(wire.details))
}

/// The start of a plugin's output, quoted.
fn excerpt(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let short: String = text.trim_end().chars().take(EXCERPT_LENGTH).collect();
    format!("{short:?}")
}
