//! Managed nftables tables: a feature writes its table through [`ManagedTable`], and the [`Monitor`] tells it when the kernel's table
//! differs from what was written.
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
//! [`log_limit`] and [`destinations`] are the parts that several tables need to log packets.

pub mod destinations;
#[cfg(test)]
pub mod fake;
mod held;
pub mod log_limit;
mod monitor;
mod table;

use netlink::nft::{Family, Handle, Key, Table, Transaction};

pub(crate) use self::held::{HeldPackets, without_held_packets};
pub use self::monitor::Monitor;
pub use self::table::KernelTable;

/// The tables `filter` of iptables and ip6tables, in their nftables variant.
pub(crate) const IPTABLES: [Table; 2] = [
    Table {
        family: Family::Ipv4,
        name: "filter",
    },
    Table {
        family: Family::Ipv6,
        name: "filter",
    },
];

/// A table with a single writer. Each write is one atomic transaction.
pub trait ManagedTable {
    /// Whether the table has the content that was written or verified. False at first, after drift, and after a failed write. Makes no
    /// system call.
    fn is_intact(&self) -> bool;

    /// Replaces the table by a new one, to which `fill` adds the content.
    ///
    /// # Errors
    /// The kernel's error.
    fn replace(&mut self, fill: impl FnOnce(&mut Transaction)) -> netlink::Result<()>;

    /// Changes the table without reading it. Rules can be appended, or deleted by flushing their chain.
    ///
    /// # Errors
    /// The kernel's error, after which the table has to be replaced.
    fn patch(&mut self, fill: impl FnOnce(&mut Transaction)) -> netlink::Result<()>;

    /// Whether the kernel has exactly the table that [`Self::replace`] would write. If so, it is intact.
    ///
    /// # Errors
    /// If a dump fails.
    fn verify(&mut self, fill: impl FnOnce(&mut Transaction)) -> netlink::Result<bool>;

    /// Deletes the table. Returns whether it existed.
    ///
    /// # Errors
    /// The kernel's error.
    fn delete(&mut self) -> netlink::Result<bool>;

    /// The keys that a set has in the kernel; none if it is missing.
    ///
    /// # Errors
    /// If the dump fails.
    fn keys(&mut self, set: &str) -> netlink::Result<Vec<Key>>;
}

/// Deletes a table that is not managed. Returns whether it existed.
///
/// # Errors
/// The kernel's error.
pub fn delete_table(table: Table) -> netlink::Result<bool> {
    delete_with(&mut Handle::new()?, table)
}

/// Whether the kernel may have rejected a transaction because it lacks one of the expressions.
pub fn lacks_feature(error: &netlink::Error) -> bool {
    error.is_not_found() || error.is_unsupported()
}

fn delete_with(handle: &mut Handle, table: Table) -> netlink::Result<bool> {
    // Held packets are released only for a table that exists.
    if !handle.has_table(table)? {
        return Ok(false);
    }
    without_held_packets(|| handle.delete_table(table))
}

/// The transaction that replaces a table.
fn replacement(table: Table, fill: impl FnOnce(&mut Transaction)) -> Transaction {
    let mut transaction = Transaction::new(table);
    // Deleting a missing table is an error, hence the first `add`.
    transaction.add_table();
    transaction.delete_table();
    transaction.add_table();
    fill(&mut transaction);
    transaction
}
