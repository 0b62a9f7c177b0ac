//! The handle of the thread that compares the kernel state with the desired state and writes the differences.

use node_api::Problem;
use node_api::config::Config;

use super::ReconcilerInput;
use super::worker::{self, Inbox, KernelHost};
use crate::core::State;

/// The handle of the reconciler's thread.
#[derive(Debug)]
pub struct Reconciler {
    inbox: Inbox,
}

impl Reconciler {
    /// Starts the thread in the network namespace of the caller. It does not access the kernel before the first input.
    ///
    /// # Errors
    /// If the sockets or the thread cannot be created.
    pub fn start(config: Config, state: &State) -> Result<Self, Problem> {
        let cannot_start =
            |error: std::io::Error| Problem::new("reconciler", format!("cannot start: {error}"));
        let inbox = Inbox::new().map_err(cannot_start)?;
        let host = KernelHost::new(config, state, inbox.clone())?;
        base::spawn_thread("netlink", move || worker::run(host)).map_err(cannot_start)?;
        Ok(Self { inbox })
    }

    /// Replaces the input. Only the last input is processed.
    pub fn send(&self, input: ReconcilerInput) {
        self.inbox.send(input);
    }
}
