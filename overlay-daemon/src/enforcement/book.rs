//! The [`Book`] of this node. A thread that takes its changes keeps the lock until the kernel has them.

use std::sync::Arc;

use base::sync::{Mutex, MutexGuard};
use domain_rules::Book;

/// Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SharedBook(Arc<Mutex<Book>>);

impl SharedBook {
    pub fn lock(&self) -> MutexGuard<'_, Book> {
        self.0.lock()
    }
}
