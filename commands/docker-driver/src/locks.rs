//! Per-container locks, so that a container waiting on the disk or the daemon doesn't delay others.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use parking_lot::{Condvar, Mutex};

#[derive(Debug, Default)]
pub struct ContainerLocks {
    /// The sandboxes of the locked containers.
    locked: Mutex<BTreeSet<PathBuf>>,
    released: Condvar,
}

#[derive(Debug)]
pub struct ContainerLock<'a> {
    all: &'a ContainerLocks,
    sandbox: PathBuf,
}

impl ContainerLocks {
    /// Blocks until the container with this network namespace is unlocked, and locks it until the
    /// result is dropped.
    pub fn acquire(&self, sandbox: &Path) -> ContainerLock<'_> {
        let is_locked = |locked: &mut BTreeSet<PathBuf>| locked.contains(sandbox);
        let mut locked = self.locked.lock();
        self.released.wait_while(&mut locked, is_locked);
        locked.insert(sandbox.to_owned());
        ContainerLock {
            all: self,
            sandbox: sandbox.to_owned(),
        }
    }
}

impl Drop for ContainerLock<'_> {
    fn drop(&mut self) {
        self.all.locked.lock().remove(&self.sandbox);
        self.all.released.notify_all();
    }
}
