//! Writes the `inet heddle` table, and decides which addresses stay in its sets.
//!
//! The *peers* are the underlay addresses from which the table accepts VXLAN packets.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use node_host::tables::TABLE;
use tracing::{info, warn};

use super::default_route::UNANSWERED;
use super::{Extras, Firewall, PEERS, detoured, to_nodes, vpn_only};
use crate::nft::{ManagedTable, SetWriter, lacks_feature};
use crate::overlay::stale::StaleObjects;

#[derive(Debug)]
pub struct TableWriter<T> {
    /// Identifies the rules by [`Firewall::rules_id`].
    writer: SetWriter<T, String, 4>,
    /// The optional rules to write. Lowered when the kernel turns out to lack a module.
    extras: Extras,
    /// The detoured CIDRs in the table, while it is intact.
    detoured: BTreeSet<IpNetwork>,
}

impl<T: ManagedTable> TableWriter<T> {
    pub fn new(table: T) -> Self {
        Self {
            writer: SetWriter::new(
                table,
                [
                    PEERS,
                    to_nodes::ENCRYPTED,
                    vpn_only::PINNED,
                    to_nodes::HIDDEN,
                ],
            ),
            extras: Extras::Log,
            detoured: BTreeSet::new(),
        }
    }

    /// Writes the differences and returns the number of transactions. If the kernel lacks a module,
    /// retries with fewer optional rules.
    pub fn write(&mut self, desired: &Firewall, stale: StaleObjects) -> netlink::Result<usize> {
        let mut wanted = [
            desired.peers.clone(),
            desired.encrypted_nodes.clone(),
            desired.pinned.clone(),
            desired.hidden_nodes.clone(),
        ];
        if stale == StaleObjects::Keep {
            let [peers, encrypted_nodes, _, hidden_nodes] = self.writer.last_written()?;
            wanted[0].extend(peers.difference(&desired.refused));
            // Otherwise, after a restart, pods would send unencrypted packets to the nodes that the
            // daemon doesn't know yet.
            wanted[1].extend(encrypted_nodes);
            if desired.may_have_hidden_nodes() {
                wanted[3].extend(hidden_nodes);
            }
        }
        if desired.tunnel_port.is_none() {
            wanted[1].clear();
        }
        let has_new_detours = self.patch_detours(desired);
        // A new table takes over the evidence that `heddle doctor` reports, except for the clients
        // that have got a route.
        let mut unanswered = BTreeSet::new();
        if !desired.exits.0.is_empty() && self.writer.current(&desired.rules_id).is_none() {
            unanswered = UNANSWERED.read_from(&mut self.writer.table)?;
            let routed = desired.exits.0.values().flat_map(|exit| &exit.exceptions);
            unanswered.retain(|client| !routed.clone().any(|site| site.contains(*client)));
        }
        let mut write_with = |extras| {
            let define = |transaction: &mut _| {
                desired.define(transaction, extras);
                UNANSWERED.update(transaction, &BTreeSet::new(), &unanswered);
            };
            self.writer.write(&desired.rules_id, wanted.clone(), define)
        };
        let mut extras = self.extras;
        let mut result = write_with(extras);
        for fewer in [Extras::RateLimits, Extras::Nothing] {
            if fewer < extras && result.as_ref().is_err_and(lacks_feature) {
                extras = fewer;
                result = write_with(extras);
            }
        }
        let has_changed = result?;
        if extras == Extras::Nothing && self.extras != Extras::Nothing {
            warn!("the kernel lacks nft_limit: the rate of new connections is not limited");
        }
        self.extras = extras;
        Ok(report(has_new_detours) + report(has_changed))
    }

    /// Writes the table if it lacks a detour. Call this before changing the routes: once a peer's
    /// route has left the uplink, the table drops the peer's packets there. Adds no encrypted nodes,
    /// because these need their routes first.
    pub fn write_new_detours(&mut self, desired: &Firewall) -> netlink::Result<usize> {
        if desired.detoured.is_subset(&self.detoured) {
            return Ok(0);
        }
        let early = Firewall {
            encrypted_nodes: BTreeSet::new(),
            hidden_nodes: BTreeSet::new(),
            ..desired.clone()
        };
        self.write(&early, StaleObjects::Keep)
    }

    /// Like [`Self::write`], but assumes that only the peers at `addresses` changed since the last
    /// write.
    pub fn write_peers(
        &mut self,
        desired: &Firewall,
        addresses: &BTreeSet<IpAddr>,
        stale: StaleObjects,
    ) -> netlink::Result<usize> {
        let current = self.writer.current(&desired.rules_id);
        let Some([peers, encrypted_nodes, pinned, hidden_nodes]) =
            current.filter(|_| self.detoured == desired.detoured)
        else {
            return self.write(desired, stale);
        };
        let has_changed = |ip: &IpAddr| {
            let is_kept = stale == StaleObjects::Keep && !desired.refused.contains(ip);
            let is_wanted = desired.accepts(ip) || (is_kept && peers.contains(ip));
            is_wanted != peers.contains(ip)
        };
        let changed_peers = addresses.iter().copied().filter(has_changed).collect();
        let changed = |wanted: &BTreeSet<IpAddr>, written| match stale {
            StaleObjects::Keep => wanted - written,
            StaleObjects::Delete => wanted ^ written,
        };
        let changed_nodes = changed(&desired.encrypted_nodes, encrypted_nodes);
        let changed_hidden = changed(&desired.hidden_nodes, hidden_nodes);
        match self.writer.try_toggle(&[
            changed_peers,
            changed_nodes,
            &desired.pinned ^ pinned,
            changed_hidden,
        ]) {
            Some(has_changed) => Ok(report(has_changed)),
            None => self.write(desired, stale),
        }
    }

    /// Deletes the table, if it exists. The next write creates all of it.
    pub fn delete(&mut self) -> netlink::Result<()> {
        self.writer.delete().map(drop)
    }

    /// Returns whether it has changed the table. After a failure the table is not intact, so the
    /// detours are written with the rest of it.
    fn patch_detours(&mut self, desired: &Firewall) -> bool {
        if self.detoured == desired.detoured {
            return false;
        }
        self.detoured.clone_from(&desired.detoured);
        let table = &mut self.writer.table;
        table.try_patch(|transaction| detoured::replace(transaction, &desired.detoured))
    }
}

/// Logs a change, and returns the number of transactions.
fn report(has_changed: bool) -> usize {
    let table = TABLE.name;
    if has_changed {
        info!(table, "updated the nftables table {table}");
    }
    usize::from(has_changed)
}
