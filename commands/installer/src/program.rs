//! The `heddle-cni` binary to install, and its plugins.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cni::files::{Limit, read_up_to};

use super::error::{Error, RunError};
use super::files::Fingerprint;

/// The binary's name in a plugin directory.
pub const NAME: &str = "heddle-cni";
/// Prefix of the plugin names that no other installer uses.
pub const PREFIX: &str = "heddle-";
/// Mode of the binary and of its copies under the standard names.
pub const MODE: u32 = 0o755;

/// `heddle-cni`, as it is to be installed.
#[derive(Debug)]
pub struct Program {
    /// The file's content. It's read only once, so that the checksum matches what we install.
    pub bytes: Vec<u8>,
    pub plugins: Vec<String>,
}

impl Program {
    /// Reads the binary and runs it to list its plugins. `from` defaults to the `heddle-cni` next
    /// to the running binary.
    pub fn read(from: Option<&Path>) -> Result<Self, Error> {
        let path = from.map_or_else(default_path, Path::to_owned);
        // A name without a slash would be looked up in PATH. If the path can't be resolved, the
        // next check fails.
        let path = path.canonicalize().unwrap_or(path);
        if !path.is_file() {
            return Err(Error::NoProgram(path));
        }
        let bytes = read_up_to(&path, Limit::Large).map_err(Error::file("read", &path))?;
        match list_plugins(&path) {
            Ok(plugins) => Ok(Self { bytes, plugins }),
            Err(source) => Err(Error::InvalidProgram { path, source }),
        }
    }
}

/// A symlink to the binary in the same directory.
pub fn link() -> Fingerprint {
    Fingerprint::Link(NAME.to_owned())
}

/// The `heddle-cni` next to the running binary.
fn default_path() -> PathBuf {
    match env::current_exe() {
        Ok(running) => running.with_file_name(NAME),
        // Without /proc, the current directory is the best guess. The callers check the file.
        Err(_) => NAME.into(),
    }
}

fn list_plugins(program: &Path) -> Result<Vec<String>, RunError> {
    let output = run(program, "--list")?;
    let names: Vec<_> = output.lines().map(str::to_owned).collect();
    if names.is_empty() || !names.iter().all(|name| is_plugin_name(name)) {
        return Err(RunError::NoPlugins);
    }
    Ok(names)
}

/// Runs a program with one option and returns its output.
#[allow(
    clippy::disallowed_methods,
    reason = "only a program itself shows that it runs on this machine, and which version it is"
)]
pub fn run(program: &Path, option: &'static str) -> Result<String, RunError> {
    let output = Command::new(program)
        .arg(option)
        // `Stdio::null` would need /dev/null, which a container image may not have.
        .stdin(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Err(RunError::Failed(option, output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn is_plugin_name(text: &str) -> bool {
    let mut letters = text.bytes();
    letters.all(|letter| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == b'-')
}
