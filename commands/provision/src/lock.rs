//! Prevents two runs from working on the same host at once. A host stays locked until the run's
//! shell on it exits.

use cli_common::output::{Failure, Result};
use itertools::Itertools;

use crate::shell::{Shell, quote};
use crate::upload;

const FILE: &str = "/run/heddle-provision.lock";

/// The run that has locked a host.
///
/// The lock file contains the run's ID and the ssh destination. If a run finds its own ID there,
/// two of its destinations are aliases for the same host. Other IDs cannot reveal aliases: LXC
/// containers share the boot ID, and cloned machines share the machine ID.
pub struct Holder {
    pub run: String,
    /// The PID of the run's shell on the host.
    pub process: String,
    pub destination: String,
}

/// Tries to lock the host for the run with the ID `run`, and returns whether that succeeded. When
/// the shell exits, it releases the lock and removes the uploaded binaries.
pub fn try_lock(shell: &mut Shell, run: &str) -> Result<bool> {
    let name = quote(&shell.destination().to_string());
    let uploads = upload::DIRECTORIES.join(" ");
    // The lock's holder deletes the file on exit, so our lock is valid only if the path still
    // refers to the file that we opened. Once we hold the lock, remove any uploads that a killed
    // shell left behind.
    let attempt = format!(
        "umask 077; command exec 9>>{FILE} || exit; umask 022
        flock -n 9 && [ {FILE} -ef /proc/$$/fd/9 ] && {{
            trap 'rm -rf {uploads} {FILE} 2>/dev/null' EXIT; trap exit HUP INT PIPE TERM
            rm -rf {uploads} 2>/dev/null; echo {run} $$ {name} >{FILE} || exit; }}"
    );
    let reply = shell.run(&attempt).map_err(|cause| {
        Failure::new(format!(
            "cannot write {FILE} ({cause}): make sure that /run has free space"
        ))
    })?;
    if reply.code == 1 {
        return Ok(false);
    }
    reply.into_text(shell.destination()).map(|_| true)
}

pub fn unlock(shell: &mut Shell) -> Result<()> {
    shell
        .check(&format!("trap - EXIT; rm -f {FILE}; exec 9>&-"))
        .map(drop)
}

/// Reads who holds the host's lock. Returns `None` if the lock has just been released.
pub fn holder(shell: &mut Shell) -> Result<Option<Holder>> {
    let reply = shell.run(&format!("cat {FILE} 2>/dev/null"))?;
    let words = reply
        .text
        .split_whitespace()
        .map(str::to_owned)
        .next_tuple();
    Ok(words.map(|(run, process, destination)| Holder {
        run,
        process,
        destination,
    }))
}
