//! Lets a task wait for a socket that is read without tokio, such as a netlink monitor.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;

use tokio::io::Interest;
use tokio::net::UnixDatagram;

/// A duplicate of the socket's descriptor, used only for waiting. It is wrapped as a Unix socket
/// because `AsyncFd` has no safe constructor.
#[derive(Debug)]
pub struct Readiness(UnixDatagram);

impl Readiness {
    pub fn of(socket: &impl AsFd) -> io::Result<Self> {
        let duplicate = socket.as_fd().try_clone_to_owned()?;
        UnixDatagram::from_std(duplicate.into()).map(Self)
    }

    /// Waits for a message, returning immediately if one has arrived since the last
    /// [`Self::clear`]. Cancel-safe.
    pub async fn wait(&self) -> io::Result<()> {
        self.0.readable().await
    }

    /// Calls `read` whenever a message has arrived, until it returns anything but `WouldBlock`.
    pub async fn read<T>(&self, read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        self.0.async_io(Interest::READABLE, read).await
    }

    /// Makes [`Self::wait`] wait for the next message.
    pub fn clear(&self) {
        // tokio clears the readiness flag when a read would block, so fake such a read. The result
        // is just our own error.
        let would_block = || Err::<(), _>(ErrorKind::WouldBlock.into());
        let _ = self.0.try_io(Interest::READABLE, would_block);
    }
}
