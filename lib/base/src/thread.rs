//! Spawns threads that outlive their caller.

use std::io;
use std::thread::{Builder, JoinHandle};

/// Runs `run` on a new thread, which keeps running if the handle is dropped. `top -H` shows the
/// first 15 bytes of `name`.
///
/// # Errors
/// If the process is at its thread or memory limit, where `std::thread::spawn` would panic.
pub fn spawn_thread<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    Builder::new().name(name.to_owned()).spawn(run)
}
