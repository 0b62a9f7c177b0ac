//! Restores the rules of all running pods after another program has removed or changed them, for
//! example during a firewall reload. Also removes the rules of pods that no longer exist; loading a
//! saved ruleset can bring such rules back. Used by the daemon and by `heddle-cni repair`.
//!
//! Each plugin reconstructs its rules from the ADD records. We compare the result with the kernel's
//! state, and apply the differences in one transaction per table.

use std::collections::HashSet;

use cni::{Call, Error, Result};
use netlink::nft::{Handle, Table, Transaction};

pub use crate::portmap::exempt_ipvs_services;
use crate::shared::contents::Contents;
use crate::shared::error::{Failures, kernel};
use crate::shared::host_links::HostLinks;
use crate::shared::records::{self, AddRecord, RulePlugin};
use crate::shared::shared_table::{BRIDGE_TABLE, TABLE};
use crate::shared::{rules, source_check};
use crate::{bridge, firewall, portmap, ptp};

/// The plugins' tables. The one with the source check comes first, because pod isolation depends on
/// it.
pub const TABLES: [Table; 2] = [BRIDGE_TABLE, TABLE];

/// The result of a repair.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The objects that were written.
    pub restored: Vec<String>,
    /// Errors for individual pods whose rules could not be restored.
    pub failures: Vec<Error>,
}

impl Outcome {
    pub fn merge(&mut self, other: Self) {
        self.restored.extend(other.restored);
        self.failures.extend(other.failures);
    }

    /// Returns the objects that were written.
    ///
    /// # Errors
    /// All failures, if there are any.
    pub fn into_result(self) -> Result<Vec<String>> {
        Failures(self.failures).into_result()?;
        Ok(self.restored)
    }

    /// Records an attachment's failure, unless it was already recorded for another table or by an
    /// earlier attempt.
    fn record_failure(&mut self, owner: &str, error: &Error) {
        let failure = Error::new(error.code, format!("{owner}: {error}"));
        if !self.failures.contains(&failure) {
            self.failures.push(failure);
        }
    }
}

/// Repairs the [`TABLES`]. Nothing is written if they are correct.
///
/// # Errors
/// If a table or the records directory cannot be read, or a table cannot be written.
pub fn tables() -> Result<Outcome> {
    let mut nft = rules::open()?;
    let mut outcome = Outcome::default();
    for (table, family) in TABLES.into_iter().zip(["bridge", "inet"]) {
        let filled = repair_table(&mut nft, table, &mut outcome);
        // This is expected to fail on a kernel without nftables bridge support, where ADD skipped
        // the optional source check too.
        if table == BRIDGE_TABLE && filled.is_err() && source_check::is_unavailable() {
            continue;
        }
        let is_written = filled.map_err(kernel)??;
        if is_written {
            outcome
                .restored
                .push(format!("nftables table {family} {}", table.name));
        }
    }
    exempt_ipvs_services()?;
    Ok(outcome)
}

/// Repairs one table, adding per-pod failures to `outcome`. Returns whether the table was written.
///
/// The outer error comes from nftables; the inner one means that the attachments could not be read.
fn repair_table(
    nft: &mut Handle,
    table: Table,
    outcome: &mut Outcome,
) -> netlink::Result<Result<bool>> {
    nft.commit_with_retry(table, |nft, transaction| {
        // A concurrent ADD or DEL makes the commit fail, and the records are read again.
        let generation = nft.generation()?;
        let attachments = match Attachments::read() {
            Ok(attachments) => attachments,
            Err(error) => return Ok(Err(error)),
        };
        attachments.restore(nft, table, transaction, outcome)?;
        transaction.require_generation(generation);
        Ok(Ok(!transaction.is_empty()))
    })
}

/// Repairs what the `firewall` plugin added to the iptables FORWARD chain and to firewalld's zones.
pub fn host_firewalls() -> Outcome {
    let mut outcome = Outcome::default();
    if let Err(error) = repair_host_firewalls(&mut outcome) {
        outcome.failures.push(error);
    }
    outcome
}

fn repair_host_firewalls(outcome: &mut Outcome) -> Result<()> {
    let mut records = records::list()?;
    records.retain(|record| record.kind == RulePlugin::Firewall);
    if records.is_empty() {
        return Ok(());
    }
    let links = HostLinks::read()?;
    let mut nft = rules::open()?;
    for record in records {
        // Skip a record if ADD is still writing it, DEL has removed it, or the pod's host links are
        // gone.
        let restored = record.read().and_then(|call| match call {
            Some(call) if links.has_all_of(&call) => firewall::restore(&mut nft, &call),
            _ => Ok(false),
        });
        match restored {
            Ok(true) => outcome
                .restored
                .push(format!("the firewall's rules for {}", record.owner)),
            Ok(false) => {}
            Err(error) => outcome.record_failure(&record.owner, &error),
        }
    }
    Ok(())
}

/// What is known about the attachments of this host.
struct Attachments {
    links: HostLinks,
    records: Vec<AddRecord>,
    /// The labels of the attachments that have a record.
    labels: HashSet<String>,
}

impl Attachments {
    /// Reads the host's links and the records.
    fn read() -> Result<Self> {
        // ADD creates the link before the record. Reading them in the opposite order ensures that a
        // new pod is never mistaken for a vanished one.
        let mut records = records::list()?;
        let links = HostLinks::read()?;
        records.retain(|record| !record.has_lost_its_link(&links));
        let labels = records.iter().map(|record| record.owner.clone()).collect();
        Ok(Self {
            links,
            records,
            labels,
        })
    }

    fn exists(&self, label: &str) -> bool {
        self.labels.contains(label) || self.links.has_attachment(label)
    }

    /// Builds the transaction that brings the table to its desired state.
    fn restore(
        &self,
        nft: &mut Handle,
        table: Table,
        transaction: &mut Transaction,
        outcome: &mut Outcome,
    ) -> netlink::Result<()> {
        let mut contents = Contents::read(nft, table, |label| self.exists(label))?;
        for record in &self.records {
            // Skip a record if ADD is still writing it, DEL has removed it, or the pod's host links
            // are gone.
            let described = record.read().and_then(|call| match call {
                Some(call) if self.links.has_all_of(&call) => {
                    self.describe(record.kind, &call, &mut contents)
                }
                _ => Ok(()),
            });
            if let Err(error) = described {
                outcome.record_failure(&record.owner, &error);
            }
        }
        contents.restore(transaction);
        Ok(())
    }

    /// Has the call's plugin add its rules to `contents`. Only `bridge` has rules in the
    /// bridge-family table.
    fn describe(&self, kind: RulePlugin, call: &Call, contents: &mut Contents) -> Result<()> {
        match kind {
            RulePlugin::Bridge => bridge::describe(call, &self.links, contents),
            _ if contents.table() != TABLE => Ok(()),
            RulePlugin::Ptp => ptp::describe(call, contents),
            RulePlugin::Portmap => portmap::describe(call, contents),
            RulePlugin::Firewall => firewall::describe(call, contents),
        }
    }
}
