//! Postpones terminating signals, so that an installation can be rolled back first.

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use super::error::{Error, Result};

const TERMINATING: [Signal; 3] = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM];

/// Blocks SIGHUP, SIGINT and SIGTERM until it is dropped. A signal that [`BlockedSignals::check`]
/// has not read then terminates the process.
#[derive(Debug)]
pub struct BlockedSignals {
    /// The mask that is restored on drop.
    previous_mask: Option<SigSet>,
    /// Receives the blocked signals. `None` if they are not blocked.
    pending: Option<SignalFd>,
}

impl BlockedSignals {
    /// Blocks the signals. If that fails, the installation continues, and a signal kills the
    /// process immediately. Thanks to the manifest, that is no worse than SIGKILL.
    pub fn new() -> Self {
        Self::try_new().unwrap_or(Self {
            previous_mask: None,
            pending: None,
        })
    }

    fn try_new() -> nix::Result<Self> {
        let signals: SigSet = TERMINATING.into_iter().collect();
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        let pending = SignalFd::with_flags(&signals, flags)?;
        let previous_mask = SigSet::thread_get_mask()?;
        signals.thread_block()?;
        Ok(Self {
            previous_mask: Some(previous_mask),
            pending: Some(pending),
        })
    }

    /// Fails if one of the signals is pending.
    pub fn check(&self) -> Result<()> {
        let Some(pending) = &self.pending else {
            return Ok(());
        };
        // A signal that cannot be read stays pending, and terminates the process when it is
        // unblocked.
        let Ok(Some(received)) = pending.read_signal() else {
            return Ok(());
        };
        let signal = TERMINATING
            .into_iter()
            .find(|signal| *signal as u32 == received.ssi_signo);
        Err(Error::Interrupted(
            signal.map_or("a signal", Signal::as_str),
        ))
    }
}

impl Drop for BlockedSignals {
    fn drop(&mut self) {
        if let Some(previous) = &self.previous_mask {
            // pthread_sigmask(3) fails only for an invalid operation.
            let _ = previous.thread_set_mask();
        }
    }
}
