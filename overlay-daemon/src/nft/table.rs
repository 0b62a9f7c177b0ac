//! A managed table in the kernel.
//!
//! Each write of a [`KernelTable`] updates the fingerprint in its [`Expectation`]. The monitor
//! compares dumps with that fingerprint, and removes it when they differ, so that the table no
//! longer counts as intact.

use std::any::Any;
use std::sync::Arc;

use netlink::nft::{Fingerprint, Handle, Key, Table, Transaction};
use parking_lot::{Mutex, MutexGuard};
use tracing::debug;

use super::{ManagedTable, delete_with, replacement, without_held_packets};

/// A handle for writing a table. Open it with [`Monitor::manage`](super::Monitor::manage) to be
/// notified of drift.
#[derive(Debug)]
pub struct KernelTable {
    /// Unregisters this writer from the monitor on drop. Declared before `handle`, so that this
    /// happens before another socket can reuse the port id.
    registration: Option<Box<dyn Any + Send + Sync>>,
    handle: Handle,
    expected: Arc<Expectation>,
}

/// What the kernel's table should be, shared with the monitor.
#[derive(Debug)]
pub(super) struct Expectation {
    pub table: Table,
    /// Locked during a write, so that the kernel and the fingerprint change together.
    written: Mutex<Written>,
}

#[derive(Debug, Default)]
struct Written {
    /// `None` unless the table is intact.
    fingerprint: Option<Fingerprint>,
    /// The number of writes started. The monitor uses it to detect a write that overlapped its
    /// dump.
    revision: u64,
    /// Whether the writer last tried to write the table, rather than to delete it.
    is_wanted: bool,
}

impl KernelTable {
    /// Opens a table in the network namespace of the calling thread. Changes by other programs are
    /// not noticed, so the table still counts as intact after them.
    pub fn unmonitored(table: Table) -> netlink::Result<Self> {
        let written = Mutex::default();
        Ok(Self {
            registration: None,
            handle: Handle::new()?,
            expected: Arc::new(Expectation { table, written }),
        })
    }

    /// A second writer of the same table, with a socket of its own.
    pub(super) fn with_another_socket(&self) -> netlink::Result<Self> {
        Ok(Self {
            registration: None,
            handle: Handle::new()?,
            expected: self.expectation(),
        })
    }

    pub(super) fn keep_registration(&mut self, registration: impl Any + Send + Sync) {
        self.registration = Some(Box::new(registration));
    }

    pub(super) fn expectation(&self) -> Arc<Expectation> {
        Arc::clone(&self.expected)
    }

    pub(super) fn port_id(&self) -> netlink::Result<u32> {
        self.handle.port_id()
    }
}

impl ManagedTable for KernelTable {
    fn name(&self) -> &'static str {
        self.expected.table.name
    }

    fn is_intact(&self) -> bool {
        self.expected.lock().fingerprint.is_some()
    }

    fn replace(&mut self, fill: impl FnOnce(&mut Transaction)) -> netlink::Result<()> {
        let transaction = replacement(self.expected.table, fill);
        let mut written = self.expected.lock();
        written.begin_write();
        written.is_wanted = true;
        // Deleting the old base chains would make the kernel drop the packets in the daemon's
        // netfilter queue.
        without_held_packets(|| self.handle.commit(&transaction))?;
        written.fingerprint = Some(transaction.fingerprint());
        Ok(())
    }

    fn patch(&mut self, fill: impl FnOnce(&mut Transaction)) -> netlink::Result<()> {
        let mut transaction = Transaction::new(self.expected.table);
        fill(&mut transaction);
        if transaction.is_empty() {
            return Ok(());
        }
        let mut written = self.expected.lock();
        let previous = written.begin_write();
        self.handle.commit(&transaction)?;
        // A patch does not repair a table that was not intact.
        if let Some(mut fingerprint) = previous {
            fingerprint.apply(&transaction);
            written.fingerprint = Some(fingerprint);
        }
        Ok(())
    }

    fn verify(&mut self, fill: impl FnOnce(&mut Transaction)) -> netlink::Result<bool> {
        let table = self.expected.table;
        let mut written = self.expected.lock();
        // The table counts as intact again only if the comparison succeeds.
        written.begin_write();
        written.is_wanted = true;
        let found = self.handle.fingerprint(table)?;
        let is_missing = found == Fingerprint::default();
        if is_missing {
            return Ok(false);
        }
        let wanted = replacement(table, fill).fingerprint();
        let is_equal = found == wanted;
        if is_equal {
            written.fingerprint = Some(wanted);
        }
        Ok(is_equal)
    }

    fn delete(&mut self) -> netlink::Result<bool> {
        let mut written = self.expected.lock();
        written.begin_write();
        written.is_wanted = false;
        delete_with(&mut self.handle, self.expected.table)
    }

    fn keys(&mut self, set: &str) -> netlink::Result<Vec<Key>> {
        let elements = self.handle.elements(self.expected.table, set)?;
        Ok(elements.into_iter().map(|element| element.key).collect())
    }
}

impl Expectation {
    /// Whether elements of this set are exempt from the comparison.
    pub fn is_dynamic_set(&self, name: &str) -> bool {
        let written = self.lock();
        let fingerprint = written.fingerprint.as_ref();
        fingerprint.is_some_and(|fingerprint| fingerprint.is_dynamic_set(name))
    }

    /// Whether the table should exist, but is not intact.
    pub fn awaits_repair(&self) -> bool {
        let written = self.lock();
        written.is_wanted && written.fingerprint.is_none()
    }

    /// Whether the table counts as intact, but a dump differs from it.
    pub fn seems_changed(&self, handle: &mut Handle) -> bool {
        self.lock_if_changed(handle).is_some()
    }

    /// Compares an intact table with a dump. If they differ, marks the table as not intact and
    /// returns true.
    pub fn detect_drift(&self, handle: &mut Handle) -> bool {
        let Some(mut written) = self.lock_if_changed(handle) else {
            return false;
        };
        written.fingerprint = None;
        true
    }

    /// Compares an intact table with a dump, and returns the lock guard if they differ. Returns
    /// `None` if they match or the table already isn't intact. A failed dump counts as a
    /// difference.
    fn lock_if_changed(&self, handle: &mut Handle) -> Option<MutexGuard<'_, Written>> {
        let revision_before = self.lock().intact_revision()?;
        // The first dump runs without the lock, so that it does not delay the writer.
        let mut dump = handle.fingerprint(self.table);
        let written = self.lock();
        let has_write_overlapped = written.intact_revision()? != revision_before;
        if has_write_overlapped {
            dump = handle.fingerprint(self.table);
        }
        let is_changed = match dump {
            Ok(found) => written.fingerprint != Some(found),
            Err(error) => {
                debug!(%error, "cannot read the nftables table");
                true
            }
        };
        is_changed.then_some(written)
    }

    fn lock(&self) -> MutexGuard<'_, Written> {
        self.written.lock()
    }
}

impl Written {
    /// Takes the fingerprint, so that the table is not intact if the write fails.
    fn begin_write(&mut self) -> Option<Fingerprint> {
        self.revision += 1;
        self.fingerprint.take()
    }

    /// The revision; `None` unless the table is intact.
    fn intact_revision(&self) -> Option<u64> {
        self.fingerprint.as_ref().map(|_| self.revision)
    }
}
