//! Writes both tables, and ends the connections that they no longer allow.
//!
//! A table is patched if it is intact and its content is known. Otherwise, or if the patch fails,
//! it is replaced.

use std::sync::Arc;

use itertools::Itertools;
use netlink::nft::Element;
use node_host::tables::NETWORKS_TABLE;
use policy::isolation::Isolation;
use policy::{Changes, RuleSet};
use tokio::sync::mpsc;

use super::connections::ConnectionSweeper;
use super::host::Host;
use super::segment::{self, BridgePort, BridgePorts, Segment};
use super::table::{self, FixedRuleInputs};
use crate::nft::ManagedTable;

/// The maximum number of flows per set that are copied when the bridge table is replaced. Copying
/// more could make the transaction too large.
const MAX_KEPT_FLOWS: usize = 8192;

/// This feature's kernel objects.
pub(super) struct Kernel<H: Host> {
    /// The table `inet heddle_networks`.
    rules_table: H::Table,
    /// The inputs from which the fixed part of `rules_table` was written.
    fixed_inputs: Option<FixedRuleInputs>,
    /// The table `bridge heddle_networks`.
    segment_table: H::Table,
    /// The content of `segment_table`, or `None` if the table is missing or the last write failed.
    segment: Option<Segment>,
    /// The nflog group for refused packets.
    log_group: u16,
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
            segment_table: manage(segment::TABLE)?,
            segment: None,
            log_group,
            connections: ConnectionSweeper::new(host.clone()),
        })
    }

    /// Updates `inet heddle_networks`, or deletes it if the cluster has no residents. `changes` is
    /// how `rules` differs from the previous call. After an error, the next call replaces the
    /// table.
    pub fn write_rules(
        &mut self,
        fixed_inputs: FixedRuleInputs,
        rules: &RuleSet,
        changes: &Changes,
    ) -> netlink::Result<()> {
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
        let is_patched = if can_patch {
            self.rules_table
                .try_patch(|transaction| table::update(transaction, changes, rules))
        } else {
            false
        };
        if !is_patched {
            self.rules_table
                .replace_with_log(self.log_group, |transaction, log_group| {
                    table::fill(transaction, &fixed_inputs, rules, log_group);
                })?;
        }
        self.fixed_inputs = Some(fixed_inputs);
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
        let new = Segment::new(ports, isolation);
        let is_patched = match &old {
            Some(old) => self
                .segment_table
                .try_patch(|transaction| new.update(transaction, old)),
            None => false,
        };
        if !is_patched {
            // Copy the recorded flows to the new table. Otherwise a server's packets would be
            // refused until its client sends again.
            let mut flows = Vec::new();
            for set in segment::FLOW_SETS {
                // A dump can return an element twice if the set changes meanwhile.
                let keys = self.segment_table.keys(set)?.into_iter().unique();
                flows.push((
                    set,
                    Vec::from_iter(keys.take(MAX_KEPT_FLOWS).map(Element::from)),
                ));
            }
            self.segment_table
                .replace_with_log(self.log_group, |transaction, log_group| {
                    new.fill(transaction, log_group);
                    for (set, elements) in &flows {
                        transaction.add_elements(set, elements);
                    }
                })?;
        }
        // Remove refused connections from the fast path a second time. Bridged packets are only
        // filtered by this table, so until it was written, the fast path could cache those
        // connections again.
        self.connections.remove_paths(isolation.rules());
        self.segment = Some(new);
        Ok(())
    }
}
