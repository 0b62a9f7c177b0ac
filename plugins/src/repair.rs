//! Restores the rules of all running pods after another program has removed or changed them, as a reload of the firewall does. It also removes
//! those of pods that no longer exist, which a saved ruleset brings back. The daemon calls it, and so does `heddle-cni repair`.
//!
//! ```text
//!  records of ADD ──────────────────────┬─► each plugin describes its rules ─► comparison ─► one transaction for each table
//!  the runtime's cache, for older pods ─┘
//! ```

use std::collections::HashSet;
use std::path::Path;

use cni::runtime::{CACHE_DIR, cached_calls};
use cni::{Call, Error, Result};
use netlink::Link;
use netlink::nft::{Handle, Table, Transaction};

use crate::contents::Contents;
use crate::error::{Failures, kernel};
use crate::records::{self, Kind, Record, has_link};
use crate::shared_table::{BRIDGE_TABLE, TABLE, owner_comment};
use crate::{bridge, firewall, portmap, ptp, rules, source_check};

/// The tables of the plugins. The source check comes first, because the isolation of pods rests on it.
pub const TABLES: [Table; 2] = [BRIDGE_TABLE, TABLE];

/// What a repair has done.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The objects that were written.
    pub restored: Vec<String>,
    /// Why the rules of single pods could not be restored.
    pub failures: Vec<Error>,
}

impl Outcome {
    /// Adds the outcome of another repair.
    pub fn merge(&mut self, other: Self) {
        self.restored.extend(other.restored);
        self.failures.extend(other.failures);
    }

    /// The objects that were written.
    ///
    /// # Errors
    /// All failures, if there are any.
    pub fn into_result(self) -> Result<Vec<String>> {
        let mut failures = Failures::default();
        for failure in self.failures {
            failures.record(Err(failure));
        }
        failures.into_result().map(|()| self.restored)
    }

    fn fail(&mut self, owner: &str, error: &Error) {
        let failure = Error::new(error.code, format!("{owner}: {error}"));
        if !self.failures.contains(&failure) {
            self.failures.push(failure);
        }
    }
}

/// Repairs the [`TABLES`]. It writes nothing if they are correct.
///
/// # Errors
/// If a table or the directory of the records cannot be read, or a table cannot be written.
pub fn tables() -> Result<Outcome> {
    let mut nft = rules::open()?;
    let mut outcome = Outcome::default();
    source_check::upgrade(&mut nft).map_err(kernel)?;
    for (table, family) in TABLES.into_iter().zip(["bridge", "inet"]) {
        let filled = nft.commit_with_retry(table, |nft, transaction| {
            // A concurrent ADD or DEL makes the commit fail, and the records are read again.
            let generation = nft.generation()?;
            let attachments = match Attachments::read() {
                Ok(attachments) => attachments,
                Err(error) => return Ok(Err(error)),
            };
            attachments.restore(nft, table, transaction, &mut outcome)?;
            transaction.require_generation(generation);
            Ok(Ok(!transaction.is_empty()))
        });
        // ADD has not written the optional source check either.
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
    Ok(outcome)
}

/// Repairs what the plugin `firewall` has added to the chain FORWARD of iptables and to the zones of firewalld.
pub fn host_firewalls() -> Outcome {
    let mut outcome = Outcome::default();
    if let Err(error) = repair_host_firewalls(&mut outcome) {
        outcome.failures.push(error);
    }
    outcome
}

fn repair_host_firewalls(outcome: &mut Outcome) -> Result<()> {
    let mut records = records::list()?;
    records.retain(|record| record.kind == Kind::Firewall);
    if records.is_empty() {
        return Ok(());
    }
    let links = records::host_links()?;
    let mut nft = rules::open()?;
    for record in records {
        let restored = record.read().and_then(|call| match call {
            Some(call) if records::has_host_links(&call, &links) => {
                firewall::restore(&mut nft, &call)
            }
            _ => Ok(false),
        });
        match restored {
            Ok(true) => outcome
                .restored
                .push(format!("the firewall's rules for {}", record.owner)),
            Ok(false) => {}
            Err(error) => outcome.fail(&record.owner, &error),
        }
    }
    Ok(())
}

/// What is known about the attachments of this host.
struct Attachments {
    links: Vec<Link>,
    records: Vec<Record>,
    /// The calls for the running attachments without records.
    cached: Vec<(Kind, Call)>,
    /// The labels of the attachments that have a record or are running.
    labels: HashSet<String>,
}

impl Attachments {
    fn read() -> Result<Self> {
        let links = records::host_links()?;
        let records = records::list()?;
        let mut labels: HashSet<String> =
            records.iter().map(|record| record.owner.clone()).collect();
        let mut cached = Vec::new();
        for call in cached_calls(Path::new(CACHE_DIR)) {
            if !records::has_host_links(&call, &links) {
                continue;
            }
            let owner = owner_comment(&call);
            // With a record of the plugin that has created the link, all other plugins have saved theirs.
            let is_recorded = |kind: &Kind| {
                let mut own = records.iter().filter(|record| record.owner == owner);
                own.any(|record| [*kind, Kind::Bridge, Kind::Ptp].contains(&record.kind))
            };
            if let Some(kind) = own_plugin(&call, &links).filter(|kind| !is_recorded(kind)) {
                cached.push((kind, call));
            }
            labels.insert(owner);
        }
        Ok(Self {
            links,
            records,
            cached,
            labels,
        })
    }

    fn exists(&self, label: &str) -> bool {
        self.labels.contains(label) || has_link(label, &self.links)
    }

    /// Fills the transaction that makes the table correct.
    fn restore(
        &self,
        nft: &mut Handle,
        table: Table,
        transaction: &mut Transaction,
        outcome: &mut Outcome,
    ) -> netlink::Result<()> {
        let mut contents = Contents::read(nft, table, |label| self.exists(label))?;
        for record in &self.records {
            let described = record.read().and_then(|call| match call {
                Some(call) if records::has_host_links(&call, &self.links) => {
                    self.describe(record.kind, &call, &mut contents)
                }
                _ => Ok(()),
            });
            if let Err(error) = described {
                outcome.fail(&record.owner, &error);
            }
        }
        for (kind, call) in &self.cached {
            if let Err(error) = self.describe(*kind, call, &mut contents) {
                outcome.fail(&owner_comment(call), &error);
            }
        }
        contents.restore(transaction);
        Ok(())
    }

    fn describe(&self, kind: Kind, call: &Call, contents: &mut Contents) -> Result<()> {
        match kind {
            Kind::Bridge => bridge::describe(call, &self.links, contents),
            _ if contents.table() != TABLE => Ok(()),
            Kind::Ptp => ptp::describe(call, contents),
            Kind::Portmap => portmap::describe(call, contents),
            Kind::Firewall => firewall::describe(call, contents),
        }
    }
}

/// The plugin of a cached call, if it is one of ours. A standard name counts if the attachment has a link of ours.
fn own_plugin(call: &Call, links: &[Link]) -> Option<Kind> {
    let name = match call.conf.plugin_type.strip_prefix("heddle-") {
        Some(name) => name,
        None if has_link(&owner_comment(call), links) => &call.conf.plugin_type,
        None => return None,
    };
    Kind::ALL.into_iter().find(|kind| kind.name() == name)
}
