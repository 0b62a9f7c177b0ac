//! Writes both tables, and ends the connections that they no longer allow.

use ipnetwork::IpNetwork;
use netlink::conntrack::Connection;
use netlink::nft::Transaction;
use node_api::Problem;
use node_api::config::Config;
use node_host::tables::NETWORKS_TABLE;
use policy::isolation::Isolation;
use policy::{Changes, RuleSet};
use tokio::sync::mpsc;

use super::segment::{self, Ports, Segment};
use super::table::{self, Surroundings};
use crate::core::State;
use crate::enforcement::Connections;
use crate::enforcement::compiled;
use crate::fast_path::RecordedPaths;
use crate::nft::{KernelTable, ManagedTable, Monitor, lacks_feature};

/// What other threads report.
#[derive(Debug)]
pub(super) enum KernelEvent {
    Drift,
    UdpConnections(Vec<Connection>),
}

pub(super) struct Kernel {
    rules: KernelTable,
    surroundings: Surroundings,
    log_group: u16,
    segment: KernelTable,
    /// The content of `segment`.
    written: Option<Segment>,
    connections: Connections,
}

impl Kernel {
    pub fn new(
        config: &Config,
        state: &State,
        events: mpsc::UnboundedSender<KernelEvent>,
    ) -> Result<Self, Problem> {
        let manage = |table| {
            let events = events.clone();
            state
                .shared::<Monitor>()
                .manage(table, move || _ = events.send(KernelEvent::Drift))
        };
        Ok(Self {
            rules: manage(NETWORKS_TABLE)?,
            surroundings: Surroundings {
                cluster_cidrs: config.cluster_cidrs.clone(),
                pod_cidrs: Vec::new(),
                names_port: config.names_port,
            },
            log_group: config.flow_log_group,
            segment: manage(segment::TABLE)?,
            written: None,

            connections: Connections::start(state.shared::<RecordedPaths>(), move |listed| {
                _ = events.send(KernelEvent::UdpConnections(listed))
            })
            .map_err(|error| Problem::new("networks", format!("cannot start: {error}")))?,
        })
    }

    /// `changes` is the difference between `rules` and those of the previous call. After an error, the next call replaces the table.
    pub fn write_rules(
        &mut self,
        pod_cidrs: Vec<IpNetwork>,
        rules: &RuleSet,
        changes: &Changes,
    ) -> netlink::Result<()> {
        let is_current = self.rules.is_intact() && self.surroundings.pod_cidrs == pod_cidrs;
        if rules.known.is_empty() {
            self.rules.delete()?;
            // The next member needs a whole table.
            self.surroundings.pod_cidrs.clear();
        } else if is_current
            && (changes.is_empty()
                || self
                    .rules
                    .patch(|transaction| compiled::update(transaction, changes, rules))
                    .is_ok())
        {
            self.connections.end_refused(Some(changes), rules);
        } else {
            self.surroundings.pod_cidrs = pod_cidrs;
            replace(&mut self.rules, self.log_group, |transaction, group| {
                table::fill(transaction, &self.surroundings, rules, group)
            })?;
            self.connections.end_refused(None, rules);
        }
        Ok(())
    }

    pub fn write_ports(&mut self, ports: Ports, isolation: &Isolation) -> netlink::Result<()> {
        if self.segment.is_intact() && self.written.as_ref().is_some_and(|old| old.ports == ports) {
            return Ok(());
        }
        let written = self.written.take().filter(|_| self.segment.is_intact());
        if !ports.values().any(|port| port.is_closed) {
            return self.segment.delete().map(drop);
        }
        let new = Segment::new(ports, isolation);
        if written.is_none_or(|old| {
            self.segment
                .patch(|transaction| new.update(transaction, &old))
                .is_err()
        }) {
            replace(&mut self.segment, self.log_group, |transaction, group| {
                new.fill(transaction, group)
            })?;
        }
        self.written = Some(new);
        Ok(())
    }

    pub fn end_refused_udp(&mut self, mut listed: Vec<Connection>, rules: &RuleSet) {
        // The rules see the destination before NAT, and always admit queries to the name server.
        listed.retain(
            |Connection {
                 original, reply, ..
             }| {
                original.destination == reply.source
                    && reply.source_port != self.surroundings.names_port
            },
        );
        self.connections.end_refused_udp(&listed, rules);
    }
}

/// Leaves out the rules that log if the kernel lacks their modules.
fn replace(
    table: &mut KernelTable,
    log_group: u16,
    fill: impl Fn(&mut Transaction, Option<u16>),
) -> netlink::Result<()> {
    match table.replace(|transaction| fill(transaction, Some(log_group))) {
        Err(error) if lacks_feature(&error) => table.replace(|transaction| fill(transaction, None)),
        replaced => replaced,
    }
}
