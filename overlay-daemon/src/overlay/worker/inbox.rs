//! Delivers messages from other threads to the reconciler thread, which waits in poll(2).

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Wakeup;
use crate::overlay::ReconcilerInput;
use crate::system::waker::Waker;

/// Collects the messages since the last [`Inbox::take`]. Clones share them.
#[derive(Clone, Debug)]
pub(in crate::overlay) struct Inbox(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    pending: Mutex<Wakeup>,
    waker: Waker,
}

impl Inbox {
    pub fn new() -> io::Result<Self> {
        Ok(Self(Arc::new(Shared {
            pending: Mutex::default(),
            waker: Waker::new()?,
        })))
    }

    /// Sends an input, replacing any that hasn't been taken yet.
    pub fn send(&self, input: ReconcilerInput) {
        self.post(|pending| pending.input = Some(input));
    }

    /// Makes the thread remove the VPNs from the FDB entries, and run no further pass. Returns when
    /// that is done.
    pub async fn unpin_and_stop(&self) {
        let (stop, stopped) = oneshot::channel();
        self.post(|pending| pending.stop = Some(stop));
        // The thread answers by dropping the sender.
        let _ = stopped.await;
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
        self.0.waker.reset();
        std::mem::take(&mut self.0.pending.lock())
    }

    /// Changes the pending messages, and wakes the thread.
    fn post(&self, change: impl FnOnce(&mut Wakeup)) {
        change(&mut self.0.pending.lock());
        self.0.waker.wake();
    }
}

impl AsFd for Inbox {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.waker.as_fd()
    }
}
