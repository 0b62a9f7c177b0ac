//! One lock for each container, so that a slow disk or daemon delays no other one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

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
    pub fn acquire(&self, sandbox: &Path) -> ContainerLock<'_> {
        let is_locked = |locked: &mut BTreeSet<PathBuf>| locked.contains(sandbox);
        let waited = self.released.wait_while(lock(&self.locked), is_locked);
        let mut locked = waited.unwrap_or_else(PoisonError::into_inner);
        locked.insert(sandbox.to_owned());
        ContainerLock {
            all: self,
            sandbox: sandbox.to_owned(),
        }
    }
}

impl Drop for ContainerLock<'_> {
    fn drop(&mut self) {
        lock(&self.all.locked).remove(&self.sandbox);
        self.all.released.notify_all();
    }
}

/// Locks a mutex, also after a panic of its last holder.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
