//! Reads rules with the programs of iptables and nftables.

use std::io;
use std::process::Command;

/// Why a program has printed no rules.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read the rules: cannot run {command}: {source}")]
    Run { command: String, source: io::Error },
    #[error("cannot read the rules: {command} failed: {stderr}")]
    Failed { command: String, stderr: String },
    #[error("cannot read the rules: {0}-legacy-save is not installed")]
    NoLegacyProgram(String),
}

/// The output of `iptables-BACKEND-save`, or of `iptables-save` if that does not exist.
pub fn save(iptables: &str, backend: &str) -> Result<String, Error> {
    output(&format!("{iptables}-{backend}-save")).or_else(|_| output(&format!("{iptables}-save")))
}

#[allow(clippy::disallowed_methods, reason = "no pod waits for a diagnosis")]
fn output(command: &str) -> Result<String, Error> {
    let mut words = command.split(' ');
    let program = words.next().unwrap_or_default();
    let output = Command::new(program).args(words).output();
    let output = output.map_err(|source| Error::Run {
        command: command.to_owned(),
        source,
    })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(Error::Failed {
        command: command.to_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
    })
}
