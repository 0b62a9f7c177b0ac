//! The daemon's netfilter queue. The kernel drops all held packets when any table's base chain is
//! deleted, and when the process exits. This module releases them before either happens.
//!
//! A packet is *held* while it waits in the queue for the daemon's verdict. `Queue::release_all`
//! lets the held packets and all later ones pass, until `Queue::hold`.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use netlink::nfqueue::Queue;
use parking_lot::Mutex;
use tracing::warn;

/// Global, because deleting a base chain in any table affects the queue.
static SHARED: Mutex<SharedQueue> = Mutex::new(SharedQueue {
    queue: None,
    is_stopped: false,
});

struct SharedQueue {
    /// `None` while there is no reader.
    queue: Option<Queue>,
    /// Whether the process is about to exit, so that packets must no longer be held.
    is_stopped: bool,
}

/// The queue's only reader. It keeps a duplicate of the queue's socket, so that it can wait for
/// packets without taking the lock. Dropping it releases all packets.
pub(crate) struct HeldPackets(OwnedFd);

impl HeldPackets {
    /// Becomes the reader of the queue with this number: see [`Queue::bind`].
    pub fn bind(number: u16) -> netlink::Result<Self> {
        let mut shared = SHARED.lock();
        let queue = Queue::bind(number)?;
        let socket = queue.as_fd().try_clone_to_owned();
        let socket =
            socket.map_err(netlink::Error::io(format!("read netfilter queue {number}")))?;
        shared.queue = Some(queue);
        if shared.is_stopped {
            shared.send(Queue::release_all);
        }
        Ok(Self(socket))
    }

    /// Lets all packets pass until the process exits, regardless of what the reader is doing.
    pub fn stop() {
        let mut shared = SHARED.lock();
        shared.is_stopped = true;
        shared.send(Queue::release_all);
    }

    /// Calls `each` with the id and contents of each queued packet: see [`Queue::drain`]. A packet
    /// may already have been released.
    pub fn drain(&mut self, each: impl FnMut(u32, &[u8])) -> netlink::Result<()> {
        match &mut SHARED.lock().queue {
            Some(queue) => queue.drain(each),
            None => Ok(()),
        }
    }

    /// Lets a held packet pass: see [`Queue::release`].
    pub fn release(&mut self, id: u32) -> netlink::Result<()> {
        match &mut SHARED.lock().queue {
            Some(queue) => queue.release(id),
            None => Ok(()),
        }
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

impl SharedQueue {
    /// Sends a request to the queue, if there is one, and logs a failure.
    fn send(&mut self, request: fn(&mut Queue) -> netlink::Result<()>) {
        let Some(queue) = &mut self.queue else {
            return;
        };
        if let Err(error) = request(queue) {
            warn!(%error, "cannot control the netfilter queue");
        }
    }
}

/// Runs `commit`, a transaction that deletes base chains, while no packets are being held.
pub(crate) fn without_held_packets<T>(commit: impl FnOnce() -> T) -> T {
    let mut shared = SHARED.lock();
    shared.send(Queue::release_all);
    let result = commit();
    if !shared.is_stopped {
        shared.send(Queue::hold);
    }
    result
}
