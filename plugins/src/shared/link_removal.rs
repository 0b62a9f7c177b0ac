//! Deletes a link without waiting until the kernel has freed its memory.
//!
//! The kernel removes a link, with its addresses and routes, within a millisecond. But it then
//! blocks the requesting process for several RCU grace periods, 10 ms or more, until the memory can
//! be freed (`netdev_run_todo`, net/core/dev.c). To spare the plugin that wait, a second process
//! sends the request, unless it might be left as a zombie. See
//! docs/develop/decisions/0027-delete-links-in-a-second-process.md.

mod orphans;

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};

use cni::Result;
use netlink::{Handle, Monitor, link};

use crate::shared::error::ignore_missing;
use crate::shared::lock;

/// The subcommand that the second process runs. Its argument is the link's index.
pub const COMMAND: &str = "delete-link";

/// Deletes a link in the calling thread's network namespace, which must also be `host`'s namespace.
/// It is not an error if the link doesn't exist.
pub fn delete(host: &mut Handle, index: u32) -> Result<()> {
    // The second process outlives the plugin, so one of our ancestors has to reap it.
    if orphans::are_collected() {
        // If this fails, or the second process is killed, the request below deletes the link.
        let _ = delete_in_second_process(index);
    }
    // If the second process succeeded, this request finds no link. It is still useful, because it
    // returns only once the kernel has released the lock that it holds while removing addresses and
    // routes.
    ignore_missing(host.execute(vec![link::delete(index)]))
}

/// Starts the second process, and returns once the kernel has removed the link or the process has
/// exited. Returns `None` on any failure. The cause doesn't matter, because the caller then deletes
/// the link itself.
fn delete_in_second_process(index: u32) -> Option<()> {
    // A slot is a locked file, and the number of slots caps how many of these processes run at
    // once. `index` merely picks the first slot to try.
    let slot = lock::deletion_slot(index)?;
    let mut events = Monitor::links().ok()?;
    #[allow(clippy::disallowed_methods, reason = "it executes this program")]
    let process = Command::new("/proc/self/exe")
        .args([COMMAND, &index.to_string()])
        .env_clear()
        // The child holds the slot's lock until it exits.
        .stdin(slot)
        // This pipe closes when the child exits. The child must not inherit the runtime's pipes,
        // because the runtime waits for them to close.
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        // Signals sent to the runtime's process group should kill the plugin, but not the deletion.
        .process_group(0)
        .spawn()
        .ok()?;
    events.wait_deleted(index, process.stdout?).ok()
}

/// Entry point of the second process: deletes the link with this index and waits until its memory
/// is freed. Fails if the index is missing or invalid.
pub fn run(index: Option<String>) -> ExitCode {
    let Some(index) = index.and_then(|index| index.parse().ok()) else {
        return ExitCode::FAILURE;
    };
    let deleted = Handle::new().and_then(|mut host| host.execute(vec![link::delete(index)]));
    match deleted {
        Ok(()) => ExitCode::SUCCESS,
        // This process has no stderr. The plugin repeats the request and reports any error.
        Err(_) => ExitCode::FAILURE,
    }
}
