//! Writes both tables, and ends the connections that they no longer allow.
//!
//! A table is patched if it is intact and its content is known. Otherwise, or if the patch fails,
//! it is replaced.

use std::sync::Arc;

use itertools::Itertools;
use netlink::nft::{Element, Key, Transaction};
use node_host::tables::NETWORKS_TABLE;
use policy::Changes;
use policy::isolation::Isolation;
use tokio::sync::mpsc;
use tracing::warn;

use super::connections::ConnectionSweeper;
use super::host::Host;
use super::port_sets::Lists;
use super::segment::{self, BridgePort, BridgePorts, Segment};
use super::table::{self, FixedRuleInputs};
use crate::nft::ManagedTable;

/// The number of flows that one transaction copies into a new bridge table. More could make it too
/// large.
const FLOWS_PER_TRANSACTION: usize = 4096;

/// This feature's kernel objects.
pub(super) struct Kernel<H: Host> {
    /// The table `inet heddle_networks`.
    rules_table: H::Table,
    /// The inputs from which the fixed part of `rules_table` was written.
    fixed_inputs: Option<FixedRuleInputs>,
    /// The port lists with which `rules_table` was written.
    lists: Lists,
    /// The table `bridge heddle_networks`.
    segment_table: H::Table,
    /// The content of `segment_table`, or `None` if the table is missing or the last write failed.
    segment: Option<Segment>,
    /// The nflog group for refused packets.
    log_group: u16,
    host: H,
    pub connections: ConnectionSweeper<H>,
}

impl<H: Host> Kernel<H> {
    /// Opens the tables without writing them. `drift` receives a message when another program
    /// changes one.
    pub fn open(
        host: &H,
        log_group: u16,
        drift: &mpsc::UnboundedSender<()>,
    ) -> netlink::Result<Self> {
        let manage = |table| {
            let drift = drift.clone();
            host.manage(table, move || {
                // The receiver lives as long as the daemon.
                let _ = drift.send(());
            })
        };
        Ok(Self {
            rules_table: manage(NETWORKS_TABLE)?,
            fixed_inputs: None,
            lists: Lists::new(),
            host: host.clone(),
            segment_table: manage(segment::TABLE)?,
            segment: None,
            log_group,
            connections: ConnectionSweeper::new(host.clone()),
        })
    }

    /// Updates `inet heddle_networks`, or deletes it if the cluster has no residents. `changes` is
    /// how the rules differ from the previous call. After an error, the next call replaces the
    /// table.
    pub fn write_rules(
        &mut self,
        fixed_inputs: FixedRuleInputs,
        isolation: &Isolation,
        changes: &Changes,
    ) -> netlink::Result<()> {
        let rules = isolation.rules();
        // `known` holds the addresses of all residents, on any node.
        let has_residents = !rules.known.is_empty();
        if !has_residents {
            self.fixed_inputs = None;
            self.rules_table.delete()?;
            return Ok(());
        }
        let can_patch =
            self.rules_table.is_intact() && self.fixed_inputs.as_ref() == Some(&fixed_inputs);
        if can_patch && changes.is_empty() {
            return Ok(());
        }
        let lists = isolation.port_lists();
        let is_patched = if can_patch {
            self.rules_table.try_patch(|transaction| {
                table::update(transaction, changes, rules, [&self.lists, &lists])
            })
        } else {
            false
        };
        if !is_patched {
            self.rules_table
                .replace_with_log(self.log_group, |transaction, log_group| {
                    table::fill(transaction, &fixed_inputs, rules, &lists, log_group);
                })?;
        }
        self.fixed_inputs = Some(fixed_inputs);
        self.lists = lists;
        self.connections.follow_rules(rules);
        Ok(())
    }

    /// Updates `bridge heddle_networks`, or deletes it if all local containers are in the default
    /// network.
    pub fn write_ports(
        &mut self,
        ports: Arc<BridgePorts>,
        isolation: &Isolation,
    ) -> netlink::Result<()> {
        let has_same_ports = self.segment.as_ref().is_some_and(|old| old.ports == ports);
        if has_same_ports && self.segment_table.is_intact() {
            return Ok(());
        }
        // The content stays unknown until the write has succeeded, so that the table is replaced
        // after an error.
        let old = self.segment.take();
        let has_closed_port = ports.values().any(BridgePort::is_closed);
        if !has_closed_port {
            self.segment_table.delete()?;
            return Ok(());
        }
        let new = Segment::new(ports, isolation.port_lists());
        let is_patched = match &old {
            Some(old) => self
                .segment_table
                .try_patch(|transaction| new.update(transaction, old)),
            None => false,
        };
        if !is_patched {
            self.replace_segment(&new)?;
        }
        // Remove refused connections from the fast path a second time. Bridged packets are only
        // filtered by this table, so until it was written, the fast path could cache those
        // connections again.
        self.connections.remove_paths(isolation.rules());
        self.segment = Some(new);
        Ok(())
    }

    /// Replaces the bridge table, and copies its flows. Otherwise a server's packets would be refused
    /// until its client sends again.
    fn replace_segment(&mut self, segment: &Segment) -> netlink::Result<()> {
        let sets: Vec<String> = segment.flow_sets().collect();
        let mut flows = Vec::new();
        for set in &sets {
            let keys = self.segment_table.keys(set)?;
            flows.extend(keys.into_iter().map(|key| (set.as_str(), key)));
        }
        let mut batches = flows.chunks(FLOWS_PER_TRANSACTION);
        let first = batches.next().unwrap_or_default();
        self.segment_table
            .replace_with_log(self.log_group, |transaction, log_group| {
                segment.fill(transaction, log_group);
                add_flows(transaction, first);
            })?;
        // New flows may fill a set meanwhile, which is no reason to replace the table again.
        let batches = batches.map(|batch| {
            let mut transaction = Transaction::new(segment::TABLE);
            add_flows(&mut transaction, batch);
            transaction
        });
        if let Err(error) = self.host.commit_each(batches) {
            warn!(%error, "some UDP flows between containers get no replies until their clients send again");
        }
        Ok(())
    }
}

/// A dump can return a flow twice if the set changes meanwhile.
fn add_flows(transaction: &mut Transaction, flows: &[(&str, Key)]) {
    for (set, flows) in &flows.iter().chunk_by(|(set, _)| *set) {
        let elements = flows.map(|(_, key)| Element::from(key.clone()));
        transaction.add_missing_elements(set, &Vec::from_iter(elements));
    }
}
