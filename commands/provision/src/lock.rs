//! Keeps two runs from working on one host. A host stays locked until its shell exits.

use cli_common::output::{Failure, Result};
use itertools::Itertools;

use crate::shell::{Shell, quote};
use crate::upload;

const FILE: &str = "/run/heddle-provision.lock";

/// The run that has locked a host.
///
/// The lock file names the run and the destination, which lets us detect two aliases for one host.
/// The boot ID wouldn't work for that, because LXC containers share it, just as clones share the
/// machine ID.
pub struct Holder {
    pub run: String,
    /// The PID of the run's shell on the host.
    pub process: String,
    pub destination: String,
}

/// Returns whether `run` got the lock. The shell releases the lock when it exits, and removes the
/// uploaded binaries too.
pub fn try_lock(shell: &mut Shell, run: &str) -> Result<bool> {
    let name = quote(&shell.destination().to_string());
    let uploads = upload::DIRECTORIES.join(" ");
    // A holder deletes the lock file on exit, so the lock is valid only if the path still refers to
    // the file that we opened. Then remove any uploads that a killed shell left behind.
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

/// `None` if the lock has just been released.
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
