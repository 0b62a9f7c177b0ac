//! Installs the held addresses in the kernel, which then answers ARP and NDP for them, even while
//! the daemon restarts.
//!
//! A lease has a lifetime, so a node whose daemon has died stops answering by itself. Since a lease
//! is a local address, an nftables table keeps clients from reaching the node's own ports through
//! it.

use std::collections::BTreeSet;
use std::time::Duration;

use netlink::nft::{Expr, Family, Hook, IpFamily, Table, Transaction};
use netlink::{Handle, LeasedAddress};
use node_api::names::PROTOCOL;
use tracing::warn;

use crate::core::State;
use crate::nft::{AddressSet, KernelTable, Monitor, SetWriter, delete_table};

/// How long the addresses outlive a daemon that crashes or hangs.
pub(super) const LIFETIME: Duration = Duration::from_secs(20);
/// The lifetime in a single-node cluster, where there can be no successor.
pub(super) const SOLE_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// How long the addresses outlive a daemon that exits cleanly, e.g. for an upgrade.
const EXIT_LIFETIME: Duration = Duration::from_secs(60);
/// The value that identifies the leases among the kernel's addresses.
const MARK: u32 = PROTOCOL as u32;

pub(super) const TABLE: Table = Table::new(Family::Inet, "heddle_load_balancer");
const INPUT: &str = "input";
const UNSERVED: &str = "unserved";
const HELD: AddressSet = AddressSet("held4", "held6");

/// Writes the addresses and the table. Dropping it extends the addresses' lifetime.
#[derive(Debug)]
pub(super) struct AddressLeases {
    writer: SetWriter<KernelTable, (), 1>,
    held: BTreeSet<LeasedAddress>,
    pub lifetime: Duration,
}

impl AddressLeases {
    pub fn new(state: &State) -> netlink::Result<Self> {
        Ok(Self {
            // Drift needs no notification, because each tick calls `is_current`.
            writer: SetWriter::new(state.shared::<Monitor>().manage(TABLE, || {})?, [HELD]),
            held: BTreeSet::new(),
            lifetime: LIFETIME,
        })
    }

    /// Whether `held` matches the last write, and the table is intact.
    pub fn is_current(&self, held: &BTreeSet<LeasedAddress>) -> bool {
        self.held == *held && self.writer.current(&()).is_some()
    }

    /// Makes these the only leased addresses.
    pub fn write(
        &mut self,
        handle: &mut Handle,
        held: BTreeSet<LeasedAddress>,
    ) -> netlink::Result<()> {
        let existing = existing(handle)?;
        self.held = held;
        let surplus = existing.difference(&self.held);
        // A failed deletion must not keep other addresses from being added, so its error is
        // returned last. Any error makes the caller repeat the write.
        let deleted = handle.execute(surplus.map(LeasedAddress::delete).collect());
        // Write the table first, so that no address is ever unprotected.
        let addresses = self.held.iter().map(|lease| lease.ip).collect();
        self.writer.write(&(), [addresses], define)?;
        let added = self
            .held
            .difference(&existing)
            .map(|lease| lease.replace(MARK, self.lifetime));
        handle.execute(added.collect())?;
        deleted
    }

    /// Restarts the lifetime of each held address that still exists in the kernel.
    pub fn renew(&self, handle: &mut Handle) -> netlink::Result<()> {
        let existing = existing(handle)?;
        handle.execute(
            self.held
                .intersection(&existing)
                .map(|lease| lease.replace(MARK, self.lifetime))
                .collect(),
        )
    }
}

impl Drop for AddressLeases {
    fn drop(&mut self) {
        self.lifetime = self.lifetime.max(EXIT_LIFETIME);
        if let Err(error) = Handle::new().and_then(|mut handle| self.renew(&mut handle)) {
            warn!(%error, "cannot extend the lifetime of the addresses of load balancers");
        }
    }
}

/// The leased addresses in the kernel.
pub(super) fn existing(handle: &mut Handle) -> netlink::Result<BTreeSet<LeasedAddress>> {
    Ok(handle.leased_addresses(MARK)?.into_iter().collect())
}

/// Deletes the addresses and the table. Returns whether there were any.
pub(super) fn remove() -> netlink::Result<bool> {
    let mut handle = Handle::new()?;
    let existing = existing(&mut handle)?;
    handle.execute(existing.iter().map(LeasedAddress::delete).collect())?;
    let had_table = delete_table(TABLE)?;
    Ok(had_table || !existing.is_empty())
}

/// Adds the rules that refuse new connections to the node itself via a held address. Service
/// traffic does not match, because it has already been translated or taken by IPVS.
fn define(transaction: &mut Transaction) {
    HELD.define(transaction);
    transaction.add_regular_chain(UNSERVED);
    for allowed in Expr::neighbour_discovery()
        .into_iter()
        .chain([Expr::ct_state_established_related()])
    {
        transaction.add_rule(UNSERVED, allowed.then(Expr::accept()), None);
    }
    // Reset only new connections: a reset for an invalid packet would break a connection to a
    // Service.
    transaction.add_rule(
        UNSERVED,
        Expr::ct_status_unconfirmed().then(Expr::reject_tcp()),
        None,
    );
    transaction.add_rule(UNSERVED, Expr::drop_packet(), None);
    transaction.add_base_chain(INPUT, Hook::LATE_INPUT);
    for family in IpFamily::ALL {
        let to_held_address = Expr::destination_in_set(family, HELD.name(family));
        transaction.add_rule(INPUT, to_held_address.then(Expr::goto(UNSERVED)), None);
    }
}
