//! Keeps a reused address from inheriting a network.
//!
//! On its own node, a file tells the plugin which addresses have rules, so that their next owners wait for the daemon. Between nodes, a
//! wrong connection needs outdated records on both, as after a partition. So a new interface outside the default network is closed
//! to the containers of each node until that node has acknowledged its networks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use cni::admission::{self, RuledAddresses};
use cni::files::{self, Durability};
use node_api::Problem;
use node_api::config::{Config, SOCKET};

use crate::names::members;
use crate::names::outputs::{Acknowledged, LocalMember};

#[derive(Debug)]
pub(super) struct Ledger {
    path: PathBuf,
    /// The content of the file; `None` if it is damaged.
    stored: Option<RuledAddresses>,
    current: RuledAddresses,
    members: BTreeMap<IpAddr, Arc<LocalMember>>,
}

impl Ledger {
    pub fn new(config: &Config) -> Self {
        let stored = admission::ruled_addresses(&config.run_dir.join(SOCKET)).ok();
        Self {
            path: config.run_dir.join(admission::FILE),
            current: stored.clone().unwrap_or_default(),
            stored,
            members: BTreeMap::new(),
        }
    }

    pub fn members(&self) -> &BTreeMap<IpAddr, Arc<LocalMember>> {
        &self.members
    }

    /// Returns the new interfaces' addresses, of which all `peers` are unaware.
    pub fn set_members<'a>(
        &mut self,
        members: BTreeMap<IpAddr, Arc<LocalMember>>,
        peers: impl Iterator<Item = &'a str> + Clone,
    ) -> Vec<IpAddr> {
        let mut new = Vec::new();
        let mut former = std::mem::take(&mut self.current);
        for (address, local) in &members {
            let is_same = self.members.get(address).is_none_or(|old| {
                Arc::ptr_eq(old, local)
                    || old.port == local.port && old.member.attached == local.member.attached
            });
            let unaware = match former.remove(address).filter(|_| is_same) {
                Some(unaware) if unaware.is_empty() => unaware,
                Some(unaware) => peers
                    .clone()
                    .filter(|peer| unaware.contains(*peer))
                    .map(str::to_owned)
                    .collect(),
                // A running container of the default network has been connected to another one.
                None if local.member.attached.are_default() => BTreeSet::new(),
                None => {
                    new.push(*address);
                    peers.clone().map(str::to_owned).collect()
                }
            };
            self.current.insert(*address, unaware);
        }
        self.members = members;
        new
    }

    pub fn acknowledge(&mut self, tables: &Acknowledged) {
        for (address, unaware) in &mut self.current {
            let attached = self
                .members
                .get(address)
                .map(|local| &local.member.attached);
            unaware.retain(|node| {
                let records = tables
                    .0
                    .get(node)
                    .into_iter()
                    .flat_map(|table| table.essential_records());
                let held = members::decode(records.filter(|record| record.address == *address));
                held.get(address).map(|member| &member.attached) != attached
            });
        }
    }

    pub fn unaware_nodes(&self, address: IpAddr) -> impl Iterator<Item = &String> {
        self.current.get(&address).into_iter().flatten()
    }

    pub fn awaits_acknowledgements(&self) -> bool {
        self.current.values().any(|unaware| !unaware.is_empty())
    }

    /// Runs `write`, which gives the kernel the rules for the current members. Meanwhile the file lists the former ones too.
    pub fn commit(&mut self, write: impl FnOnce() -> Result<(), Problem>) -> Result<(), Problem> {
        let mut both = self.stored.clone().unwrap_or_default();
        both.extend(self.current.clone());
        // A full disk fails new containers, but must not keep the rules for old ones from being withdrawn.
        let stored = self.store(both);
        write().and(stored)?;
        self.store(self.current.clone())
    }

    fn store(&mut self, content: RuledAddresses) -> Result<(), Problem> {
        let write = || -> io::Result<()> {
            if content.is_empty() {
                return files::remove(&self.path);
            }
            files::replace(
                &self.path,
                &serde_json::to_vec(&content)?,
                0o644,
                Durability::None,
            )
        };
        if self.stored.as_ref() != Some(&content) {
            write().map_err(|error| {
                Problem::new(self.path.display(), format!("cannot write it: {error}"))
            })?;
            self.stored = Some(content);
        }
        Ok(())
    }
}
