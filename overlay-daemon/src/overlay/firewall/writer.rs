//! Writes the `inet heddle` table. If only the peers differ, the table is patched rather than
//! replaced, so that its counters and blocked addresses survive.
//!
//! The *peers* are the underlay addresses from which the table accepts VXLAN packets.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use node_host::tables::TABLE;
use tracing::{info, warn};

use super::{Extras, Firewall, PEER_SETS, detoured, peer_elements, to_nodes};
use crate::nft::{ManagedTable, lacks_feature};
use crate::overlay::stale::StaleObjects;

#[derive(Debug)]
pub struct TableWriter<T> {
    table: T,
    /// The optional rules to write. Lowered when the kernel turns out to lack a module.
    extras: Extras,
    /// The content after the last successful write.
    written: Option<Written>,
}

#[derive(Debug)]
struct Written {
    rules_id: String,
    peers: BTreeSet<IpAddr>,
    detoured: BTreeSet<IpNetwork>,
    encrypted_nodes: BTreeSet<IpAddr>,
}

impl<T: ManagedTable> TableWriter<T> {
    pub fn new(table: T) -> Self {
        Self {
            table,
            extras: Extras::Log,
            written: None,
        }
    }

    /// Writes the differences and returns the number of transactions. The table is only read on the
    /// first call and after drift. If the kernel lacks a module, retries with fewer optional rules.
    pub fn write(&mut self, desired: &Firewall, stale: StaleObjects) -> netlink::Result<usize> {
        let desired = &*self.with_kept_nodes(desired, stale)?;
        let mut result = self.synchronize(desired, stale);
        let before = self.extras;
        for fewer in [Extras::RateLimits, Extras::Nothing] {
            if fewer < before && result.as_ref().is_err_and(lacks_feature) {
                self.extras = fewer;
                result = self.synchronize(desired, stale);
            }
        }
        if result.is_err() {
            // Omitting rules didn't help, so restore them for the next write.
            self.extras = before;
        } else if self.extras == Extras::Nothing && before != Extras::Nothing {
            warn!("the kernel lacks nft_limit: the rate of new connections is not limited");
        }
        result
    }

    /// Like [`Self::write`], but assumes that only the peers at `addresses` changed since the last
    /// write.
    pub fn write_peers(
        &mut self,
        desired: &Firewall,
        addresses: &BTreeSet<IpAddr>,
        stale: StaleObjects,
    ) -> netlink::Result<usize> {
        let desired = &*self.with_kept_nodes(desired, stale)?;
        let Some(written) = self.current_peers(desired) else {
            return self.write(desired, stale);
        };
        let added = addresses
            .iter()
            .filter(|ip| desired.accepts(ip) && !written.contains(ip));
        let removed = addresses.iter().filter(|ip| {
            let may_go = stale == StaleObjects::Delete || desired.refused.contains(ip);
            may_go && !desired.accepts(ip) && written.contains(ip)
        });
        let added = added.copied().collect();
        let removed = removed.copied().collect();
        match self.try_patch(desired, added, removed) {
            Some(count) => Ok(count),
            None => self.write(desired, stale),
        }
    }

    /// Deletes the table, if it exists. The next write creates all of it.
    pub fn delete(&mut self) -> netlink::Result<()> {
        self.written = None;
        self.table.delete()?;
        Ok(())
    }

    /// While stale objects are kept, extends `desired` with the `encrypted_nodes` that are already
    /// in the table. Otherwise, after a restart, pods would send unencrypted packets to the nodes
    /// that the daemon doesn't know yet.
    fn with_kept_nodes<'a>(
        &mut self,
        desired: &'a Firewall,
        stale: StaleObjects,
    ) -> netlink::Result<Cow<'a, Firewall>> {
        if stale == StaleObjects::Delete || desired.tunnel_port.is_none() {
            return Ok(Cow::Borrowed(desired));
        }
        let kept = match &self.written {
            Some(written) => written.encrypted_nodes.clone(),
            None => self.read_addresses(to_nodes::SETS)?,
        };
        let mut desired = desired.clone();
        desired.encrypted_nodes.extend(kept);
        Ok(Cow::Owned(desired))
    }

    /// Brings the kernel's table up to date. Patches it if it already has the desired rules, and
    /// replaces it otherwise. Returns the number of transactions.
    fn synchronize(&mut self, desired: &Firewall, stale: StaleObjects) -> netlink::Result<usize> {
        let found = match self.current_peers(desired) {
            Some(peers) => peers.clone(),
            None => self.read_addresses(PEER_SETS)?,
        };
        let mut wanted = desired.peers.clone();
        if stale == StaleObjects::Keep {
            // Before our first write, keep the peers that the previous daemon left in the kernel.
            // After that, keep only the peers that we wrote, since anything else is drift.
            let kept = self
                .written
                .as_ref()
                .map_or(&found, |written| &written.peers);
            wanted.extend(kept.difference(&desired.refused));
        }
        let added = wanted.difference(&found).copied().collect();
        let removed = found.difference(&wanted).copied().collect();
        let mut has_desired_rules = self.current_peers(desired).is_some();
        if !has_desired_rules {
            has_desired_rules = self.adopt(desired, found)?;
        }
        if has_desired_rules {
            let patched = self.try_patch(desired, added, removed);
            if let Some(count) = patched {
                return Ok(count);
            }
        }
        self.table
            .replace(|transaction| desired.fill(transaction, &wanted, self.extras))?;
        info!(
            table = TABLE.name,
            "updated the nftables table {}", TABLE.name
        );
        self.record(desired, wanted);
        Ok(1)
    }

    /// Returns the table's peers, if the table is known to have the desired rules.
    fn current_peers(&self, desired: &Firewall) -> Option<&BTreeSet<IpAddr>> {
        let written = self.written.as_ref()?;
        (written.rules_id == desired.rules_id && self.table.is_intact()).then_some(&written.peers)
    }

    fn read_addresses(&mut self, sets: [&str; 2]) -> netlink::Result<BTreeSet<IpAddr>> {
        let mut addresses = BTreeSet::new();
        for set in sets {
            addresses.extend(self.table.keys(set)?.iter().filter_map(|key| key.address()));
        }
        Ok(addresses)
    }

    /// Checks whether the kernel already has the desired table with these peers, and if so records
    /// it as written.
    fn adopt(&mut self, desired: &Firewall, peers: BTreeSet<IpAddr>) -> netlink::Result<bool> {
        let is_equal = self
            .table
            .verify(|transaction| desired.fill(transaction, &peers, self.extras))?;
        if is_equal {
            self.record(desired, peers);
        }
        Ok(is_equal)
    }

    /// Adds and removes peers, and updates the detoured CIDRs and the encrypted nodes. Returns the
    /// number of transactions, or `None` if the patch failed and the whole table must be rewritten.
    fn try_patch(
        &mut self,
        desired: &Firewall,
        added: Vec<IpAddr>,
        removed: Vec<IpAddr>,
    ) -> Option<usize> {
        let has_new_detours = self
            .written
            .as_ref()
            .is_some_and(|written| written.detoured != desired.detoured);
        let old_nodes = self
            .written
            .as_ref()
            .map(|written| &written.encrypted_nodes)
            .filter(|nodes| **nodes != desired.encrypted_nodes);
        if added.is_empty() && removed.is_empty() && !has_new_detours && old_nodes.is_none() {
            return Some(0);
        }
        let is_patched = self.table.try_patch(|transaction| {
            if has_new_detours {
                detoured::replace(transaction, &desired.detoured);
            }
            if let Some(old_nodes) = old_nodes {
                to_nodes::update_sets(transaction, old_nodes, &desired.encrypted_nodes);
            }
            for (set, elements) in peer_elements(removed.iter()) {
                transaction.delete_elements(set, &elements);
            }
            for (set, elements) in peer_elements(added.iter()) {
                transaction.add_elements(set, &elements);
            }
        });
        if !is_patched {
            return None;
        }
        info!(
            table = TABLE.name,
            "updated the nftables table {}", TABLE.name
        );
        if let Some(written) = &mut self.written {
            for peer in &removed {
                written.peers.remove(peer);
            }
            written.peers.extend(added);
            written.detoured.clone_from(&desired.detoured);
            written.encrypted_nodes.clone_from(&desired.encrypted_nodes);
        }
        Some(1)
    }

    /// Remembers that the kernel has the desired table with these peers.
    fn record(&mut self, desired: &Firewall, peers: BTreeSet<IpAddr>) {
        let rules_id = desired.rules_id.clone();
        self.written = Some(Written {
            rules_id,
            peers,
            detoured: desired.detoured.clone(),
            encrypted_nodes: desired.encrypted_nodes.clone(),
        });
    }
}
