//! Writes both tables, and ends the connections that they no longer allow.

use node_api::Problem;
use node_api::config::Config;
use node_host::tables::NETWORKS_TABLE;
use policy::isolation::Isolation;
use policy::{Changes, RuleSet};
use tokio::sync::mpsc;

use super::connections::Connections;
use super::segment::{self, Ports, Segment};
use super::table::{self, Surroundings};
use crate::core::State;
use crate::nft::{KernelTable, ManagedTable, Monitor};

pub(super) struct Kernel {
    rules: KernelTable,
    /// What the fixed part of `rules` was written for.
    surroundings: Option<Surroundings>,
    log_group: u16,
    segment: KernelTable,
    /// The content of `segment`.
    written: Option<Segment>,
    pub connections: Connections,
}

impl Kernel {
    /// `drift` gets a message when another program has changed a table.
    pub fn new(
        config: &Config,
        state: &State,
        drift: &mpsc::UnboundedSender<()>,
    ) -> Result<Self, Problem> {
        let manage = |table| {
            let drift = drift.clone();
            // The receiver ends only with the daemon.
            let report = move || _ = drift.send(());
            state.shared::<Monitor>().manage(table, report)
        };
        Ok(Self {
            rules: manage(NETWORKS_TABLE)?,
            surroundings: None,
            log_group: config.flow_log_group,
            segment: manage(segment::TABLE)?,
            written: None,
            connections: Connections::new(state.shared()),
        })
    }

    /// `changes` is the difference between `rules` and those of the previous call. After an error, the next call replaces the table.
    pub fn write_rules(
        &mut self,
        surroundings: Surroundings,
        rules: &RuleSet,
        changes: &Changes,
    ) -> netlink::Result<()> {
        if rules.known.is_empty() {
            self.surroundings = None;
            return self.rules.delete().map(drop);
        }
        let is_current =
            self.rules.is_intact() && self.surroundings.as_ref() == Some(&surroundings);
        if is_current && changes.is_empty() {
            return Ok(());
        }
        let is_patched = if is_current {
            self.rules
                .try_patch(|transaction| table::update(transaction, changes, rules))
        } else {
            false
        };
        if !is_patched {
            self.rules
                .replace_with_log(self.log_group, |transaction, log_group| {
                    table::fill(transaction, &surroundings, rules, log_group);
                })?;
        }
        self.surroundings = Some(surroundings);
        self.connections.follow(rules);
        Ok(())
    }

    pub fn write_ports(&mut self, ports: Ports, isolation: &Isolation) -> netlink::Result<()> {
        if self.segment.is_intact() && self.written.as_ref().is_some_and(|old| old.ports == ports) {
            return Ok(());
        }
        let old = self.written.take();
        if !ports.values().any(|port| port.is_closed) {
            return self.segment.delete().map(drop);
        }
        let new = Segment::new(ports, isolation);
        let is_patched = match &old {
            Some(old) => self
                .segment
                .try_patch(|transaction| new.update(transaction, old)),
            None => false,
        };
        if !is_patched {
            self.segment
                .replace_with_log(self.log_group, |transaction, log_group| {
                    new.fill(transaction, log_group)
                })?;
        }
        self.written = Some(new);
        Ok(())
    }
}
