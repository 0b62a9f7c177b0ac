//! Delivers messages from other threads to the reconciler thread, which waits in poll(2).

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Wakeup;
use crate::overlay::ReconcilerInput;

/// Collects the messages since the last [`Inbox::take`]. Clones share them.
#[derive(Clone, Debug)]
pub(in crate::overlay) struct Inbox(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    pending: Mutex<Wakeup>,
    /// Writing a byte to `wake` makes `woken` readable, which wakes the thread from poll(2).
    wake: UnixStream,
    woken: UnixStream,
}

impl Inbox {
    pub fn new() -> io::Result<Self> {
        let (wake, woken) = UnixStream::pair()?;
        wake.set_nonblocking(true)?;
        woken.set_nonblocking(true)?;
        Ok(Self(Arc::new(Shared {
            pending: Mutex::default(),
            wake,
            woken,
        })))
    }

    /// Sends an input, replacing any that hasn't been taken yet.
    pub fn send(&self, input: ReconcilerInput) {
        self.post(|pending| pending.input = Some(input));
    }

    /// Returns a callback to run when a managed table drifts.
    pub(super) fn on_drift(&self) -> impl Fn() + Send + 'static {
        let inbox = self.clone();
        move || inbox.post(|pending| pending.has_drift = true)
    }

    /// Returns a callback to run when the iptables FORWARD chain or our forwarding table changes.
    pub(super) fn on_host_change(&self) -> impl Fn() + Clone + Send + 'static {
        let inbox = self.clone();
        move || inbox.post(|pending| pending.has_host_changed = true)
    }

    pub(super) fn has_input(&self) -> bool {
        self.0.pending.lock().input.is_some()
    }

    /// Returns what has been posted since the last call, and resets the wake-up signal.
    pub(super) fn take(&self) -> Wakeup {
        let mut bytes = [0; 64];
        loop {
            let read = (&self.0.woken).read(&mut bytes);
            // The socket does not block, so an error means that it is empty.
            if !matches!(read, Ok(1..)) {
                break;
            }
        }
        std::mem::take(&mut self.0.pending.lock())
    }

    /// Changes the pending messages, and wakes the thread.
    fn post(&self, change: impl FnOnce(&mut Wakeup)) {
        change(&mut self.0.pending.lock());
        // The write only fails if the socket is full, in which case the thread wakes up anyway.
        let _ = (&self.0.wake).write(&[1]);
    }
}

impl AsFd for Inbox {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.woken.as_fd()
    }
}
