//! A managed table without a kernel, for unit tests.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use netlink::nft::{Fingerprint, Key, SetChange, Table, Transaction};
use nix::errno::Errno;
use parking_lot::{Mutex, MutexGuard};

use super::{ManagedTable, replacement};

/// An in-memory table, shared between clones. Like the kernel, it refuses to delete a missing
/// element or to patch a missing table.
#[derive(Clone, Debug)]
pub struct FakeTable {
    table: Table,
    state: Arc<Mutex<FakeState>>,
}

/// A successful write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write {
    Replace,
    /// [`ManagedTable::patch`], unless it was empty.
    Patch,
    Delete,
}

#[derive(Debug, Default)]
struct FakeState {
    content: Option<Content>,
    is_intact: bool,
    failures: Vec<Errno>,
    writes: Vec<Write>,
}

#[derive(Clone, Debug, Default)]
struct Content {
    fingerprint: Fingerprint,
    sets: BTreeMap<String, HashSet<Key>>,
}

impl FakeTable {
    /// Creates a fake whose table doesn't exist yet.
    pub fn new(table: Table) -> Self {
        let state = Arc::default();
        Self { table, state }
    }

    /// Takes the writes since the last call.
    pub fn writes(&self) -> Vec<Write> {
        std::mem::take(&mut self.lock().writes)
    }

    /// Simulates another program deleting the table, and the monitor noticing.
    pub fn drift(&self) {
        let mut state = self.lock();
        state.content = None;
        state.is_intact = false;
    }

    /// Simulates another program changing the table, and the monitor noticing. An empty change is
    /// equivalent to a daemon restart.
    pub fn tamper(&self, fill: impl FnOnce(&mut Transaction)) {
        let mut transaction = Transaction::new(self.table);
        fill(&mut transaction);
        let mut state = self.lock();
        state.content = state.content.take().unwrap().with(&transaction);
        state.is_intact = false;
    }

    pub fn fail_writes(&self, count: usize) {
        self.fail_writes_with(count, Errno::ENOMEM);
    }

    pub fn fail_writes_with(&self, count: usize, errno: Errno) {
        self.lock().failures = vec![errno; count];
    }

    /// `None` if the table is missing.
    pub fn content(&self) -> Option<Fingerprint> {
        Some(self.lock().content.as_ref()?.fingerprint.clone())
    }

    pub fn has_element(&self, set: &str, key: &Key) -> bool {
        self.set(set).contains(key)
    }

    fn set(&self, name: &str) -> HashSet<Key> {
        let state = self.lock();
        let set = state
            .content
            .as_ref()
            .and_then(|content| content.sets.get(name));
        set.cloned().unwrap_or_default()
    }

    pub fn commit(&self, write: Write, transaction: &Transaction) -> netlink::Result<()> {
        let mut state = self.lock();
        let was_intact = std::mem::take(&mut state.is_intact);
        if let Some(errno) = state.failures.pop() {
            return Err(self.error(errno));
        }
        let base = match write {
            Write::Patch => state.content.clone(),
            Write::Replace | Write::Delete => Some(Content::default()),
        };
        let content = base.and_then(|base| base.with(transaction));
        let content = content.ok_or_else(|| self.error(Errno::ENOENT))?;
        state.content = (write != Write::Delete).then_some(content);
        state.is_intact = write == Write::Replace || (write == Write::Patch && was_intact);
        state.writes.push(write);
        Ok(())
    }

    fn error(&self, errno: Errno) -> netlink::Error {
        netlink::Error::Kernel {
            verb: "change",
            object: format!("nftables table {}", self.table.name),
            errno,
            text: None,
        }
    }

    fn lock(&self) -> MutexGuard<'_, FakeState> {
        self.state.lock()
    }
}

impl ManagedTable for FakeTable {
    fn name(&self) -> &'static str {
        self.table.name
    }

    fn is_intact(&self) -> bool {
        self.lock().is_intact
    }

    fn replace(&mut self, fill: impl FnOnce(&mut Transaction)) -> netlink::Result<()> {
        self.commit(Write::Replace, &replacement(self.table, fill))
    }

    fn patch(&mut self, fill: impl FnOnce(&mut Transaction)) -> netlink::Result<()> {
        let mut transaction = Transaction::new(self.table);
        fill(&mut transaction);
        if transaction.is_empty() {
            return Ok(());
        }
        self.commit(Write::Patch, &transaction)
    }

    fn verify(&mut self, fill: impl FnOnce(&mut Transaction)) -> netlink::Result<bool> {
        let wanted = replacement(self.table, fill).fingerprint();
        let is_equal = self.content() == Some(wanted);
        self.lock().is_intact = is_equal;
        Ok(is_equal)
    }

    fn delete(&mut self) -> netlink::Result<bool> {
        let existed = self.content().is_some();
        self.commit(Write::Delete, &Transaction::new(self.table))?;
        Ok(existed)
    }

    fn keys(&mut self, set: &str) -> netlink::Result<Vec<Key>> {
        Ok(self.set(set).into_iter().collect())
    }
}

impl Content {
    /// The content after a transaction. `None` if the transaction deletes a missing element.
    fn with(mut self, transaction: &Transaction) -> Option<Self> {
        for (name, change) in transaction.set_changes() {
            let set = self.sets.entry(name.to_owned()).or_default();
            match change {
                SetChange::Add(keys) => set.extend(keys),
                SetChange::Delete(keys) => {
                    for key in &keys {
                        set.take(key)?;
                    }
                }
                SetChange::DeleteSet => set.clear(),
            }
        }
        self.fingerprint.apply(transaction);
        Some(self)
    }
}
