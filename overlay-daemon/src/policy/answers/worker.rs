//! A thread that waits in poll(2), and ends when its handle is dropped.

use std::io::{self, Read};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::thread::JoinHandle;
use std::time::Instant;

use crate::system::poll::wait_readable;

pub struct Worker {
    signal: UnixStream,
    thread: Option<JoinHandle<()>>,
}

/// The thread's side of a [`Worker`].
pub struct End(UnixStream);

impl Worker {
    pub fn start(name: &str, run: impl FnOnce(&End) + Send + 'static) -> netlink::Result<Self> {
        let start = || -> io::Result<Self> {
            let (signal, end) = UnixStream::pair()?;
            end.set_nonblocking(true)?;
            Ok(Self {
                signal,
                thread: Some(base::spawn_thread(name, move || run(&End(end)))?),
            })
        };
        start().map_err(|source| netlink::Error::Io {
            doing: format!("start the thread {name}"),
            source,
        })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if self.signal.shutdown(Shutdown::Both).is_ok() {
            self.thread.take().map(JoinHandle::join);
        }
    }
}

impl End {
    /// Waits until `input` is readable or the deadline has passed. Returns false if the thread has to end.
    pub fn wait(&self, input: Option<BorrowedFd>, deadline: Instant) -> bool {
        wait_readable(
            [self.0.as_fd(), input.unwrap_or(self.0.as_fd())],
            Some(deadline),
        );
        !matches!((&self.0).read(&mut [0]), Ok(0))
    }
}
