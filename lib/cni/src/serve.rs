//! The plugin side: processes one call and prints one JSON document.
//!
//! [`run`] reads the process's environment and stdin. [`serve`] validates them, calls the
//! [`Plugin`] method for the command, and formats the outcome as a [`Reply`], which [`run`] prints.

use std::fmt;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use serde::Serialize;
use serde_json::ser::{PrettyFormatter, Serializer};
use serde_json::{Value, json};

use crate::files::{self, Limit};
use crate::runtime::CACHE_DIR;
use crate::{
    AddResult, Call, Code, Command, Env, Error, Result, Version, conf, environment, gained_keys,
};

/// A CNI plugin. Each method processes one command; the call is already validated.
pub trait Plugin {
    /// One line about the plugin, printed when it is run without `CNI_COMMAND`.
    fn about(&self) -> &'static str;
    fn versions(&self) -> &'static [Version] {
        Version::ALL
    }
    /// Handles ADD. On failure, it must undo all its changes.
    fn add(&self, call: &Call) -> Result<AddResult>;
    /// Handles DEL. Must succeed even if the resources are already gone.
    fn del(&self, call: &Call) -> Result<()>;
    /// Handles CHECK. `call.conf.prev_result` is the whole chain's final ADD result.
    fn check(&self, call: &Call) -> Result<()>;
    /// Handles GC. Only called if `call.conf.valid_attachments` is set.
    fn gc(&self, call: &Call) -> Result<()>;
    /// Handles STATUS. Must not change anything.
    fn status(&self, call: &Call) -> Result<()>;
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// One JSON document, or nothing after a successful DEL, CHECK, GC or STATUS.
    pub stdout: Vec<u8>,
    /// Information for the user.
    pub stderr: String,
    /// Whether the exit status is 0.
    pub success: bool,
}

/// A plugin's `main` function: handles the call described by this process's environment and stdin.
pub fn run(plugin: &dyn Plugin) -> ExitCode {
    // With `panic = "abort"` a panic can't be caught, so a hook prints the error document for the
    // runtime.
    #[cfg(panic = "abort")]
    std::panic::set_hook(Box::new(|info| {
        let error = Error::new(Code::Internal, format!("internal error: {info}"));
        // The process is about to abort, so its exit status reports the failure even if this write
        // fails.
        let _ = write_stdout(&format_json(&error.to_json(Version::LATEST)));
    }));

    let env = Env::from_process();
    // Without initial capacity, the standard library reads the configuration in small pieces.
    let mut stdin = Vec::with_capacity(4096);
    let reply = match read_stdin(&env, &mut stdin) {
        Ok(()) => serve(plugin, &env, &stdin),
        Err(e) => Reply::error(
            &Error::new(Code::Io, format!("error reading from stdin: {e}")),
            Version::LATEST,
        ),
    };
    if let Err(why) = write_stdout(&reply.stdout) {
        // The runtime never got the ADD result, so it doesn't know about the attachment and won't
        // call DEL. Undo the ADD ourselves.
        if reply.success && matches!(env.command(), Some(Ok(Command::Add))) {
            let undo = Env {
                command: Some(Command::Del.as_str().into()),
                ..env
            };
            let undone = serve(plugin, &undo, &stdin);
            if !undone.success {
                let error = String::from_utf8_lossy(&undone.stdout);
                warn(format_args!("reverting ADD failed as well: {error}"));
            }
        }
        warn(format_args!("cannot write the result to stdout: {why}"));
        return ExitCode::FAILURE;
    }
    match io::stderr().write_all(reply.stderr.as_bytes()) {
        Ok(()) if reply.success => ExitCode::SUCCESS,
        // If stderr can't be written, the exit status is the only way to report it.
        _ => ExitCode::FAILURE,
    }
}

/// Prints a warning to stderr. Unlike `eprintln!`, it does not panic if that fails: the log may be
/// on a full disk.
pub fn warn(message: impl fmt::Display) {
    // There is no other place to report the failure: stdout belongs to the protocol.
    let _ = writeln!(io::stderr(), "{message}");
}

/// Writes to stdout unbuffered. The standard library ignores errors when it flushes its buffer at
/// exit.
pub(crate) fn write_stdout(document: &[u8]) -> io::Result<()> {
    File::from(io::stdout().as_fd().try_clone_to_owned()?).write_all(document)
}

/// Reads the configuration from stdin. Skipped if there is no command, or for VERSION on a
/// terminal, so that the plugin doesn't hang when someone runs it by hand.
fn read_stdin(env: &Env, stdin: &mut Vec<u8>) -> io::Result<()> {
    let required = match env.command() {
        None => false,
        Some(Ok(Command::Version)) => !io::stdin().is_terminal(),
        Some(_) => true,
    };
    if required {
        files::read_stream(io::stdin(), Limit::Call, stdin)?;
    }
    Ok(())
}

/// Handles one call. Unlike [`run`], it takes the environment and stdin as arguments.
pub fn serve(plugin: &dyn Plugin, env: &Env, stdin: &[u8]) -> Reply {
    let doc = conf::decode(stdin);
    // A decoding error is left for `validate` to report: VERSION and calls without a command don't
    // need a configuration.
    let version = doc.as_ref().ok().and_then(conf::version);
    let outcome = match env.command() {
        None => return about_reply(plugin),
        Some(Ok(Command::Version)) => return version_reply(plugin, version),
        Some(command) => command
            .and_then(|command| environment::validate(command, env, doc, plugin.versions()))
            .and_then(|call| dispatch_catching_panics(plugin, &call)),
    };
    match outcome {
        Ok(doc) => Reply {
            stdout: doc.map(|doc| format_json(&doc)).unwrap_or_default(),
            success: true,
            ..Reply::default()
        },
        Err(e) => Reply::error(&e, version.unwrap_or(Version::LATEST)),
    }
}

/// Calls [`dispatch`] and turns a panic into an error with code 999. Builds with `panic = "abort"`
/// rely on the hook in [`run`] instead.
fn dispatch_catching_panics(plugin: &dyn Plugin, call: &Call) -> Result<Option<Value>> {
    catch_unwind(AssertUnwindSafe(|| dispatch(plugin, call))).unwrap_or_else(|cause| {
        let cause = cause
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| cause.downcast_ref::<&str>().copied())
            .unwrap_or("no message");
        Err(Error::new(
            Code::Internal,
            format!("internal error: panicked: {cause}"),
        ))
    })
}

/// Calls the plugin's method for the command, and returns the document to print. Only ADD has one.
fn dispatch(plugin: &dyn Plugin, call: &Call) -> Result<Option<Value>> {
    match call.command {
        Command::Add => return add(plugin, call).map(Some),
        Command::Del => plugin.del(call)?,
        Command::Check => plugin.check(&without_gained_keys(call))?,
        // Without the list of valid attachments, nothing is known to be stale.
        Command::Gc if call.conf.valid_attachments.is_none() => {}
        Command::Gc => plugin.gc(call)?,
        Command::Status => plugin.status(call)?,
        // Already handled in `serve`.
        Command::Version => {}
    }
    Ok(None)
}

/// Runs ADD and formats its result. If the requested version can't represent the result, the ADD is
/// undone and fails.
fn add(plugin: &dyn Plugin, call: &Call) -> Result<Value> {
    let result = plugin.add(call)?;
    let error = match result.to_json(call.conf.version) {
        Ok(doc) => return Ok(doc),
        Err(error) => error,
    };
    match plugin.del(call) {
        Ok(()) => Err(error),
        Err(undo) => Err(error.details(format!("reverting ADD failed as well: {undo}"))),
    }
}

/// Returns a copy of the call without the configuration keys that were added after ADD, e.g. by an
/// upgrade. CHECK must ignore them, because ADD never created what they describe. ADD's
/// configuration comes from the runtime's cache.
fn without_gained_keys(call: &Call) -> Call {
    let conf = &call.conf;
    let gained = gained_keys(CACHE_DIR.as_ref(), &conf.name, &call.attachment, conf.raw());
    let mut call = call.clone();
    call.conf.remove_keys(&gained);
    call
}

/// The reply to VERSION, on one line as in the reference. `cniVersion` echoes the request
/// (specification, section 2, "VERSION"), or the newest version if the request has none.
fn version_reply(plugin: &dyn Plugin, version: Option<Version>) -> Reply {
    let versions = version_names(plugin);
    let doc = json!({
        "cniVersion": version.unwrap_or(Version::LATEST).as_str(),
        "supportedVersions": versions,
    });
    Reply {
        stdout: format!("{doc}\n").into_bytes(),
        success: true,
        ..Reply::default()
    }
}

/// The reply when there is no command: a description for the user, and a successful exit, as in the
/// reference's `pkg/skel`.
fn about_reply(plugin: &dyn Plugin) -> Reply {
    /// The release of the reference plugins whose configuration keys we support. nerdctl and Nomad
    /// use it to decide which features are available.
    const VERSION: &str = "v1.10.0+heddle";
    let versions = version_names(plugin);
    Reply {
        stderr: format!(
            "{} {VERSION}\nCNI protocol versions supported: {}\n",
            plugin.about(),
            versions.join(", ")
        ),
        success: true,
        ..Reply::default()
    }
}

fn version_names(plugin: &dyn Plugin) -> Vec<&'static str> {
    let versions = plugin.versions().iter();
    versions.map(|version| version.as_str()).collect()
}

impl Reply {
    fn error(error: &Error, version: Version) -> Self {
        Reply {
            stdout: format_json(&error.to_json(version)),
            ..Reply::default()
        }
    }
}

/// Formats a document with an indentation of four spaces, as the reference does.
pub fn format_json(doc: &Value) -> Vec<u8> {
    let mut out = Vec::with_capacity(512);
    let mut serializer =
        Serializer::with_formatter(&mut out, PrettyFormatter::with_indent(b"    "));
    // Serializing cannot fail: all keys are strings, and writing to a Vec always succeeds.
    let written = doc.serialize(&mut serializer);
    debug_assert!(written.is_ok());
    out
}

#[cfg(test)]
mod tests;
