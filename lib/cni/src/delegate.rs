//! Delegation to another plugin (specification, section 4).
//!
//! The delegate gets the caller's configuration and environment; only `CNI_COMMAND` is
//! replaced. If it fails, its error is returned unchanged. After a delegated ADD, the caller must
//! delegate DEL if a later step fails.

use std::path::PathBuf;

use crate::exec::{self, Invocation};
use crate::{AddResult, Call, Command, Result};

/// Finds the executable of `plugin_type` in the directories of `CNI_PATH`.
///
/// # Errors
/// Code 7 if the name is empty or contains a `/`, or if there is no such file; code 4 if `CNI_PATH`
/// is empty.
pub fn find(call: &Call, plugin_type: &str) -> Result<PathBuf> {
    exec::find(plugin_type, &call.path)
}

/// # Errors
/// The delegate's error; code 6 if it succeeds but does not print a valid result.
pub fn add(call: &Call, plugin_type: &str) -> Result<AddResult> {
    invocation(call, plugin_type, Command::Add).add(call.conf.version)
}

/// Delegates a command without a result: DEL, CHECK, GC or STATUS.
pub fn run(call: &Call, plugin_type: &str, command: Command) -> Result<()> {
    invocation(call, plugin_type, command).run()?;
    Ok(())
}

fn invocation<'a>(call: &'a Call, plugin_type: &'a str, command: Command) -> Invocation<'a> {
    Invocation {
        plugin_type,
        command,
        attachment: &call.attachment,
        netns: call.netns.as_deref(),
        args: call.args.raw().to_owned(),
        path: &call.path,
        conf: call.conf.raw(),
    }
}

#[cfg(test)]
mod tests;
