//! This node's [`Book`] of the DNS answers that its pods have received. A thread that takes changes
//! from the book holds the lock until it has written them to the kernel.

use std::sync::Arc;

use domain_rules::Book;
use parking_lot::{Mutex, MutexGuard};

/// A handle to the book. All clones refer to the same book.
#[derive(Clone, Debug, Default)]
pub struct SharedBook(Arc<Mutex<Book>>);

impl SharedBook {
    pub fn lock(&self) -> MutexGuard<'_, Book> {
        self.0.lock()
    }
}
