//! Postpones terminating signals, so that an installation can be rolled back first.

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

use super::error::{Error, Result};

const TERMINATING: [Signal; 3] = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM];

/// Blocks SIGHUP, SIGINT and SIGTERM until it is dropped. A signal that [`BlockedSignals::check`] has not read then terminates the
/// process.
#[derive(Debug)]
pub struct BlockedSignals {
    previous_mask: Option<SigSet>,
    pending: Option<SignalFd>,
}

impl BlockedSignals {
    /// If the signals cannot be blocked, they terminate the process at once, as usual.
    pub fn new() -> Self {
        let signals: SigSet = TERMINATING.into_iter().collect();
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        let pending = SignalFd::with_flags(&signals, flags).ok();
        let previous_mask = match pending {
            Some(_) => SigSet::thread_get_mask().ok(),
            None => None,
        };
        if pending.is_some() {
            signals.thread_block().ok();
        }
        Self {
            previous_mask,
            pending,
        }
    }

    /// Fails if one of the signals is pending.
    pub fn check(&self) -> Result<()> {
        let Some(Ok(Some(pending))) = self.pending.as_ref().map(SignalFd::read_signal) else {
            return Ok(());
        };
        let number = i32::try_from(pending.ssi_signo).unwrap_or_default();
        let name = Signal::try_from(number).map_or("a signal", Signal::as_str);
        Err(Error::Interrupted(name))
    }
}

impl Drop for BlockedSignals {
    fn drop(&mut self) {
        if let Some(previous) = &self.previous_mask {
            previous.thread_set_mask().ok();
        }
    }
}
