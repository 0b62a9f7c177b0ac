//! This feature's interface to the kernel. Unit tests replace it with a fake.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink::conntrack::{self, Addresses};
use netlink::nft::{Table, Transaction};
use policy::isolation::PairChanges;

use crate::core::State;
use crate::enforcement::Bypass;
use crate::fast_path::{SharedFlowTable, SharedMembers};
use crate::nft::{KernelTable, ManagedTable, Monitor};

/// Access to this host's tables, addresses and connections. Clones share their state.
pub(super) trait Host: Clone {
    type Table: ManagedTable;

    fn has_table(&self, table: Table) -> netlink::Result<bool>;

    /// Deletes a table that another component wrote, such as the plugin's, if it exists.
    fn delete_table(&self, table: Table) -> netlink::Result<()>;

    /// Opens a table. `on_drift` is called, on any thread, when another program has changed the
    /// table.
    fn manage(
        &self,
        table: Table,
        on_drift: impl Fn() + Send + 'static,
    ) -> netlink::Result<Self::Table>;

    /// Commits changes to dynamic sets. An error stops none of the later ones.
    fn commit_each(&self, transactions: impl Iterator<Item = Transaction>) -> netlink::Result<()>;

    /// The addresses of all interfaces.
    fn own_addresses(&self) -> netlink::Result<BTreeSet<IpAddr>>;

    /// Deletes the conntrack entries that `is_refused` selects.
    fn delete_connections(&self, is_refused: impl Fn(&Addresses) -> bool) -> netlink::Result<()>;

    /// Removes the fast path's cached paths for which `is_refused(source, destination)` is true.
    fn remove_paths(&self, is_refused: impl Fn(IpAddr, IpAddr) -> bool);

    /// Updates the fast path's open pairs. `None` closes them all until the next call, because the
    /// kernel's rules are unknown.
    fn set_open_pairs(&self, changes: Option<PairChanges>);
}

#[derive(Clone)]
pub(super) struct LinuxHost {
    monitor: Monitor,
    paths: SharedFlowTable,
    members: SharedMembers,
}

impl LinuxHost {
    pub fn new(state: &State) -> Self {
        Self {
            monitor: state.shared(),
            paths: state.shared(),
            members: state.shared(),
        }
    }
}

impl Host for LinuxHost {
    type Table = KernelTable;

    fn has_table(&self, table: Table) -> netlink::Result<bool> {
        netlink::nft::Handle::new()?.has_table(table)
    }

    fn delete_table(&self, table: Table) -> netlink::Result<()> {
        crate::nft::delete_table(table).map(drop)
    }

    fn manage(
        &self,
        table: Table,
        on_drift: impl Fn() + Send + 'static,
    ) -> netlink::Result<KernelTable> {
        self.monitor.manage(table, on_drift)
    }

    fn commit_each(&self, transactions: impl Iterator<Item = Transaction>) -> netlink::Result<()> {
        let mut handle = netlink::nft::Handle::new()?;
        let mut outcome = Ok(());
        for transaction in transactions {
            outcome = outcome.and(handle.commit(&transaction));
        }
        outcome
    }

    fn own_addresses(&self) -> netlink::Result<BTreeSet<IpAddr>> {
        let addresses = netlink::Handle::new()?.addresses(None)?;
        Ok(addresses
            .iter()
            .map(|address| address.network.ip())
            .collect())
    }

    fn delete_connections(&self, is_refused: impl Fn(&Addresses) -> bool) -> netlink::Result<()> {
        let mut conntrack = conntrack::Handle::new()?;
        let refused = conntrack.entries(is_refused)?;
        conntrack.delete_entries(refused)
    }

    fn remove_paths(&self, is_refused: impl Fn(IpAddr, IpAddr) -> bool) {
        self.paths
            .remove_refused(&mut |_, packet| is_refused(packet.source, packet.destination));
    }

    fn set_open_pairs(&self, changes: Option<PairChanges>) {
        self.members.set_classes(changes);
    }
}
