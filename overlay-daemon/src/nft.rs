//! Managed nftables tables: a feature writes its table through [`ManagedTable`], and the
//! [`Monitor`] tells it when the kernel's table differs from what was written.
//!
//! ```text
//!  feature ── replace, patch ──► kernel ── notifications of other senders ──► monitor
//!     ▲             │               └────────────── dump ──────────────────►  │   │
//!     │             └──► fingerprint ◄────────────── compare ─────────────────┘   │
//!     └────────────────────────────────── drift ──────────────────────────────────┘
//! ```
//!
//! Counters and the elements of dynamic sets are not compared.
//!
//! [`log_limit`] and [`destinations`] are building blocks for tables that log packets.

pub mod destinations;
#[cfg(test)]
pub mod fake;
mod held;
pub mod log_limit;
mod monitor;
mod sets;
mod table;
mod writer;

use netlink::nft::{Family, Handle, Key, Table, Transaction};
use tracing::warn;

pub(crate) use self::held::{HeldPackets, without_held_packets};
pub use self::monitor::Monitor;
pub use self::sets::{AddressSet, update_set};
pub use self::table::KernelTable;
pub use self::writer::SetWriter;

/// The `filter` tables of iptables-nft and ip6tables-nft.
pub(crate) const IPTABLES: [Table; 2] = [
    Table::new(Family::Ipv4, "filter"),
    Table::new(Family::Ipv6, "filter"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Add,
    Delete,
}

/// A table with a single writer. Each write is one atomic transaction.
///
/// A constant table is written with [`Self::verify_or_replace`], and one with sets of addresses by
/// a [`SetWriter`]. A large one is written with [`Self::try_patch`] and, if that returns false,
/// with [`Self::replace`] or [`Self::replace_with_log`].
pub trait ManagedTable {
    fn name(&self) -> &'static str;

    /// Whether the table still matches what was last written or verified. This is false initially,
    /// after drift, and after a failed write. Makes no system calls.
    fn is_intact(&self) -> bool;

    /// Replaces the table with a new one, which `fill` populates.
    fn replace(&mut self, fill: impl FnOnce(&mut Transaction)) -> netlink::Result<()>;

    /// Changes the table without reading it. Rules can be appended, or deleted by flushing their
    /// chain.
    ///
    /// # Errors
    /// The kernel's error, after which the table has to be replaced.
    fn patch(&mut self, fill: impl FnOnce(&mut Transaction)) -> netlink::Result<()>;

    /// Whether the kernel has exactly the table that [`Self::replace`] would write. Also updates
    /// [`Self::is_intact`].
    fn verify(&mut self, fill: impl FnOnce(&mut Transaction)) -> netlink::Result<bool>;

    /// Deletes the table. Returns whether it existed.
    fn delete(&mut self) -> netlink::Result<bool>;

    /// Reads a set's keys from the kernel. Returns an empty list if the set is missing.
    fn keys(&mut self, set: &str) -> netlink::Result<Vec<Key>>;

    /// Patches the table if it is intact, and logs a failure. Returns false if the caller has to
    /// write the whole table.
    #[must_use]
    fn try_patch(&mut self, fill: impl FnOnce(&mut Transaction)) -> bool {
        if !self.is_intact() {
            return false;
        }
        match self.patch(fill) {
            Ok(()) => true,
            Err(error) => {
                // Either another program just changed the table, or there is a bug in the code that
                // computed the patch.
                warn!(table = self.name(), %error, "cannot patch the nftables table, so all of it is written again");
                false
            }
        }
    }

    /// Replaces the table, including its logging rules if the kernel has the modules for them.
    /// `fill` is first called with `Some(log_group)`. If a module is missing, it is called again
    /// with `None`, and must omit those rules.
    fn replace_with_log(
        &mut self,
        log_group: u16,
        mut fill: impl FnMut(&mut Transaction, Option<u16>),
    ) -> netlink::Result<()> {
        match self.replace(|transaction| fill(transaction, Some(log_group))) {
            Err(error) if lacks_feature(&error) => {
                self.replace(|transaction| fill(transaction, None))
            }
            replaced => replaced,
        }
    }

    /// Replaces the table unless the kernel has it already, so that its counters survive a restart
    /// of the daemon. Returns whether it was replaced.
    fn verify_or_replace(&mut self, fill: impl Fn(&mut Transaction)) -> netlink::Result<bool> {
        let is_current = self.verify(&fill)?;
        if is_current {
            return Ok(false);
        }
        self.replace(&fill)?;
        Ok(true)
    }
}

/// Deletes a table that is not managed. Returns whether it existed.
pub fn delete_table(table: Table) -> netlink::Result<bool> {
    delete_with(&mut Handle::new()?, table)
}

/// Whether the kernel may have rejected a transaction because it lacks one of the expressions.
pub fn lacks_feature(error: &netlink::Error) -> bool {
    error.is_not_found() || error.is_unsupported()
}

fn delete_with(handle: &mut Handle, table: Table) -> netlink::Result<bool> {
    // Deleting base chains makes the kernel drop the packets in the daemon's netfilter queue, so
    // release them first. Skip that if the table doesn't exist.
    if !handle.has_table(table)? {
        return Ok(false);
    }
    without_held_packets(|| handle.delete_table(table))
}

pub(crate) fn replacement(table: Table, fill: impl FnOnce(&mut Transaction)) -> Transaction {
    let mut transaction = Transaction::new(table);
    // Deleting a missing table is an error, hence the first `add`.
    transaction.add_table();
    transaction.delete_table();
    transaction.add_table();
    fill(&mut transaction);
    transaction
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::fake::{FakeTable, Write};
    use super::*;

    fn missing_table() -> FakeTable {
        FakeTable::new(Table::new(Family::Inet, "test"))
    }

    fn add_chain(transaction: &mut Transaction) {
        transaction.add_regular_chain("chain");
    }

    #[test]
    fn only_an_intact_table_is_patched() {
        let mut table = missing_table();
        table.replace(|_| {}).unwrap();
        assert!(table.try_patch(add_chain));
        table.fail_writes(1);
        assert!(!table.try_patch(add_chain), "the write fails");
        assert!(!table.try_patch(add_chain), "the table is not intact");
        assert_eq!(table.writes(), [Write::Replace, Write::Patch]);
    }

    #[test]
    fn log_rules_are_left_out_only_for_a_missing_module() {
        for (errno, expected) in [
            (Errno::ENOENT, vec![Some(7), None]),
            (Errno::ENOMEM, vec![Some(7)]),
        ] {
            let mut table = missing_table();
            table.fail_writes_with(1, errno);
            let mut attempts = Vec::new();
            let replaced = table.replace_with_log(7, |_, log_group| attempts.push(log_group));
            assert_eq!(attempts, expected);
            assert_eq!(replaced.is_ok(), errno == Errno::ENOENT);
        }
    }

    #[test]
    fn an_equal_table_is_not_replaced() {
        let mut table = missing_table();
        assert!(table.verify_or_replace(add_chain).unwrap());
        assert!(!table.verify_or_replace(add_chain).unwrap());
        assert_eq!(table.writes(), [Write::Replace]);
    }
}
