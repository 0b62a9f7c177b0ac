//! A thread that waits in poll(2), and stops when its handle is dropped.

use std::io::{self, Read};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::thread::JoinHandle;
use std::time::Instant;

use tracing::debug;

use crate::system::poll::wait_readable;

/// The thread's handle. Dropping it closes a socket that the thread is polling, and joins the
/// thread.
pub struct PollThread {
    signal: UnixStream,
    thread: Option<JoinHandle<()>>,
}

/// The thread's side of a [`PollThread`].
pub struct StopSignal(UnixStream);

impl PollThread {
    /// Starts a thread that calls `run`, which must return when [`StopSignal::wait`] returns false.
    pub fn start(
        name: &str,
        run: impl FnOnce(&StopSignal) + Send + 'static,
    ) -> netlink::Result<Self> {
        let start = || -> io::Result<Self> {
            let (signal, end) = UnixStream::pair()?;
            end.set_nonblocking(true)?;
            Ok(Self {
                signal,
                thread: Some(base::spawn_thread(name, move || run(&StopSignal(end)))?),
            })
        };
        start().map_err(|source| netlink::Error::Io {
            doing: format!("start the thread {name}"),
            source,
        })
    }
}

impl Drop for PollThread {
    fn drop(&mut self) {
        if let Err(error) = self.signal.shutdown(Shutdown::Both) {
            // Joining would block. The thread will stop once `signal` is closed.
            debug!(%error, "cannot tell a thread to end");
            return;
        }
        if let Some(thread) = self.thread.take() {
            // Joining fails only if the thread panicked, and the panic is already printed.
            let _ = thread.join();
        }
    }
}

impl StopSignal {
    /// Waits until `input` is readable or the deadline passes. Returns false if the thread must
    /// stop.
    pub fn wait(&self, input: Option<BorrowedFd>, deadline: Instant) -> bool {
        let signal = self.0.as_fd();
        wait_readable([signal, input.unwrap_or(signal)], Some(deadline));
        // Nothing is ever written to the socket, so a read either would block or, after the
        // shutdown, returns 0 bytes.
        let read = (&self.0).read(&mut [0]);
        !matches!(read, Ok(0))
    }
}
