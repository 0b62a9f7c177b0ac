//! The netfilter queue of the daemon. The kernel drops all held packets when a base chain of any table is deleted, and when the process
//! ends, so they pass before that.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use base::sync::Mutex;
use netlink::nfqueue::Queue;
use tracing::warn;

/// All writers of tables share it, as they share the kernel's hooks.
static SHARED: Mutex<Shared> = Mutex::new(Shared {
    queue: None,
    is_stopped: false,
});

struct Shared {
    queue: Option<Queue>,
    is_stopped: bool,
}

/// The reader's side of the queue; there is at most one. When it is dropped, all packets pass.
pub(crate) struct HeldPackets(OwnedFd);

impl HeldPackets {
    /// See [`Queue::bind`].
    pub fn bind(number: u16) -> netlink::Result<Self> {
        let mut shared = SHARED.lock();
        let queue = Queue::bind(number)?;
        let socket = queue.as_fd().try_clone_to_owned();
        let socket = socket.map_err(|source| netlink::Error::Io {
            doing: format!("read netfilter queue {number}"),
            source,
        })?;
        shared.queue = Some(queue);
        if shared.is_stopped {
            shared.send(Queue::release_all);
        }
        Ok(Self(socket))
    }

    /// Lets all packets pass until the process ends, whatever the reader is doing.
    pub fn stop() {
        let mut shared = SHARED.lock();
        shared.is_stopped = true;
        shared.send(Queue::release_all);
    }

    /// See [`Queue::drain`]. A packet may have passed already.
    pub fn drain(&mut self, each: impl FnMut(u32, &[u8])) -> netlink::Result<()> {
        SHARED
            .lock()
            .queue
            .as_mut()
            .map_or(Ok(()), |queue| queue.drain(each))
    }

    /// See [`Queue::release`].
    pub fn release(&mut self, id: u32) -> netlink::Result<()> {
        SHARED
            .lock()
            .queue
            .as_mut()
            .map_or(Ok(()), |queue| queue.release(id))
    }
}

impl AsFd for HeldPackets {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Drop for HeldPackets {
    fn drop(&mut self) {
        let mut shared = SHARED.lock();
        shared.send(Queue::release_all);
        shared.queue = None;
    }
}

impl Shared {
    fn send(&mut self, request: fn(&mut Queue) -> netlink::Result<()>) {
        if let Some(Err(error)) = self.queue.as_mut().map(request) {
            warn!(%error, "cannot control the netfilter queue");
        }
    }
}

/// Runs a transaction that deletes base chains. No packet is held meanwhile.
pub(crate) fn without_held_packets<T>(commit: impl FnOnce() -> T) -> T {
    let mut shared = SHARED.lock();
    shared.send(Queue::release_all);
    let result = commit();
    if !shared.is_stopped {
        shared.send(Queue::hold);
    }
    result
}
