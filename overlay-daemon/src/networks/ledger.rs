//! Keeps a reused address from inheriting its previous owner's networks.
//!
//! Locally, a file tells the plugin which addresses have rules, so that their next owners wait for
//! the daemon. Across nodes, a wrong connection is only possible if both have outdated records,
//! e.g. after a partition. A new interface outside the default network is therefore closed to each
//! node's containers until that node has acknowledged the interface's networks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::mem;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cni::admission::{self, RuledAddresses};
use cni::files::{self, Durability};
use cni::networks::Networks;
use names::Table;
use node_api::Problem;
use node_api::config::{Config, SOCKET};
use tracing::debug;

use crate::names::outputs::{Acknowledged, LocalResident};
use crate::names::residents;

/// The local residents, the nodes that are unaware of each, and the file that lists both.
#[derive(Debug)]
pub(super) struct Ledger {
    path: PathBuf,
    /// The content of the file; `None` if the file is damaged.
    stored: Option<RuledAddresses>,
    /// For the address of each resident, the nodes that have not acknowledged its networks.
    current: RuledAddresses,
    residents: Arc<BTreeMap<IpAddr, Arc<LocalResident>>>,
}

impl Ledger {
    /// Reads the previous daemon's file. If there is no readable file, all residents count as new.
    pub fn new(config: &Config) -> Self {
        // `ruled_addresses` takes the path of the daemon's socket, as the plugin knows it, and
        // reads `admission::FILE` beside it. That is the file at `path` below.
        let stored = match admission::ruled_addresses(&config.run_dir.join(SOCKET)) {
            Ok(addresses) => Some(addresses),
            Err(error) => {
                debug!(%error, "the file with the addresses of networks is written again");
                None
            }
        };
        Self {
            path: config.run_dir.join(admission::FILE),
            current: stored.clone().unwrap_or_default(),
            stored,
            residents: Arc::default(),
        }
    }

    pub fn residents(&self) -> &BTreeMap<IpAddr, Arc<LocalResident>> {
        &self.residents
    }

    /// Replaces the residents, and forgets unaware nodes that are no longer in `peers`. Returns the
    /// addresses of new interfaces; all `peers` start out unaware of these.
    pub fn set_residents(
        &mut self,
        residents: Arc<BTreeMap<IpAddr, Arc<LocalResident>>>,
        peers: &BTreeSet<&str>,
    ) -> Vec<IpAddr> {
        // With the same residents, only the unaware nodes can change.
        if Arc::ptr_eq(&self.residents, &residents) && !self.awaits_acknowledgements() {
            return Vec::new();
        }
        let mut new_addresses = Vec::new();
        let mut former = mem::take(&mut self.current);
        for (&address, local) in residents.iter() {
            let formerly_unaware = former.remove(&address);
            let unaware = match formerly_unaware {
                Some(mut unaware) if !self.has_other_interface(address, local) => {
                    unaware.retain(|node| peers.contains(node.as_str()));
                    unaware
                }
                // The interface is in the default network. It only became a resident because its
                // running container was connected to another network, so the peers' assumptions
                // about it still hold.
                _ if local.resident.attached.are_default() => BTreeSet::new(),
                _ => {
                    new_addresses.push(address);
                    peers.iter().copied().map(str::to_owned).collect()
                }
            };
            self.current.insert(address, unaware);
        }
        self.residents = residents;
        new_addresses
    }

    /// Whether the known resident at this address differs from `new` in its port or networks.
    /// A changed port list does not count, because each node enforces its own.
    /// Always false right after startup, when we only know the addresses from the file.
    fn has_other_interface(&self, address: IpAddr, new: &LocalResident) -> bool {
        self.residents.get(&address).is_some_and(|old| {
            old.port != new.port
                || old.resident.attached.without_ports() != new.resident.attached.without_ports()
        })
    }

    /// Marks a node as aware of a resident once its copy of our table has that resident's networks.
    pub fn acknowledge(&mut self, Acknowledged(tables): &Acknowledged) {
        for (address, unaware) in &mut self.current {
            if unaware.is_empty() {
                continue;
            }
            let resident = self.residents.get(address);
            let attached = resident.map(|local| local.resident.attached.without_ports());
            unaware.retain(|node| {
                let table = tables.get(node);
                let acknowledged = table.and_then(|table| attached_networks(table, *address));
                acknowledged != attached
            });
        }
    }

    pub fn unaware_nodes(&self, address: IpAddr) -> impl Iterator<Item = &String> {
        self.current.get(&address).into_iter().flatten()
    }

    /// Whether any node is unaware of any resident.
    pub fn awaits_acknowledgements(&self) -> bool {
        self.current.values().any(|unaware| !unaware.is_empty())
    }

    /// Updates the file and calls `write_rules`, which writes the current residents' rules to the
    /// kernel. The file keeps listing former residents until the rules are written.
    pub fn commit(
        &mut self,
        write_rules: impl FnOnce() -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        if self.stored.as_ref() == Some(&self.current) {
            return write_rules();
        }
        // A damaged file lists no former residents.
        let mut former_and_current = self.stored.clone().unwrap_or_default();
        former_and_current.extend(self.current.clone());
        // A full disk makes new containers fail, but must not stop us from withdrawing the rules
        // for old ones.
        let stored = self.store(former_and_current);
        write_rules()?;
        stored?;
        self.store(self.current.clone())
    }

    /// Writes the file, unless it has this content already.
    fn store(&mut self, content: RuledAddresses) -> Result<(), Problem> {
        if self.stored.as_ref() == Some(&content) {
            return Ok(());
        }
        write_file(&self.path, &content).map_err(|error| {
            Problem::new(self.path.display(), format!("cannot write it: {error}"))
        })?;
        self.stored = Some(content);
        Ok(())
    }
}

/// The networks that `table` lists for the interface at `address`, or `None` if it is not a
/// resident there.
fn attached_networks(table: &Table, address: IpAddr) -> Option<Networks> {
    let records = table.essential_records();
    let mut residents = residents::decode(records.filter(|record| record.address == address));
    Some(residents.remove(&address)?.attached.without_ports())
}

/// Replaces the file, or removes it if there are no addresses.
fn write_file(path: &Path, content: &RuledAddresses) -> io::Result<()> {
    if content.is_empty() {
        return files::remove(path);
    }
    let json = serde_json::to_vec(content)?;
    files::replace(path, &json, 0o644, Durability::None)
}
