//! Saves young connections from a new rule that drops the programs' notices, such as a reverse-path
//! check in the `raw` table.
//!
//! Without the notices, a connection's entry stays in SYN_SENT, and the client's packets are
//! invalid. The rule is an obstacle for later connections. For those that are young or have just
//! been handed over, the daemon completes the entries through netlink.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Instant;

use aya::maps::{Array, Map, MapData, MapError};
use netlink::conntrack::{BE_LIBERAL, Connection, TcpChange, TcpState};
use netlink::nft::{Notification, Notifications};
use tracing::debug;

use crate::fast_path::correction::Conntrack;
use crate::fast_path::layout::slot;
use crate::fast_path::maps::{Flow, field};
use crate::system::poll::wait_readable;

/// `OPEN` of `enum state` in `bpf/fast_path/young_maps.h`. Only `LEAVING` follows it.
const OPEN: u64 = 3;

pub struct Rescue {
    slots: Array<MapData, [u8; slot::SIZE]>,
    /// The tables whose changes cannot affect the notices.
    own_tables: Vec<&'static str>,
    /// Exists while tracked connections may be young or recently handed over.
    rule_changes: Option<Notifications>,
}

impl Rescue {
    pub fn new(slots: Map, own_tables: Vec<&'static str>) -> Result<Self, MapError> {
        Ok(Self {
            slots: slots.try_into()?,
            own_tables,
            rule_changes: None,
        })
    }

    pub fn is_armed(&self) -> bool {
        self.rule_changes.is_some()
    }

    /// Makes [`Self::wait`] return as soon as another program changes nftables.
    pub fn arm(&mut self) -> netlink::Result<()> {
        if !self.is_armed() {
            self.rule_changes = Some(Notifications::subscribe()?);
        }
        Ok(())
    }

    pub fn disarm(&mut self) {
        self.rule_changes = None;
    }

    /// Blocks until `reports` is readable, the deadline has passed, or a rule needs attention.
    pub fn wait(&mut self, reports: BorrowedFd, deadline: Option<Instant>) {
        let Some(changes) = &mut self.rule_changes else {
            wait_readable([reports], deadline);
            return;
        };
        while wait_readable([reports, changes.as_fd()], deadline) == [false, true] {
            let mut is_foreign = false;
            let drained = changes.drain(|change| {
                is_foreign |= match change {
                    Notification::Changed { table, .. } => !self.own_tables.contains(&table),
                    Notification::Overrun => true,
                };
            });
            if is_foreign || drained.is_err() || deadline.is_some_and(|end| end <= Instant::now()) {
                return;
            }
        }
    }

    /// The clients' flows of the connections that are young, or were open at their handover.
    pub fn endangered_flows(&self) -> Vec<Flow> {
        let is_endangered = |bytes: &[u8; slot::SIZE]| {
            let number = |offset| u64::from_ne_bytes(field(bytes, offset));
            number(slot::STATE) >= OPEN || number(slot::KEPT_UNTIL) != 0
        };
        let slots = self.slots.iter().flatten().filter(is_endangered);
        slots
            .map(|bytes| Flow::at(&bytes, slot::ARRIVING))
            .collect()
    }
}

/// Completes the entries of these flows that are still in the handshake, and returns their
/// connections. Like offloaded ones, they need corrections from then on.
pub fn complete_entries(conntrack: &mut impl Conntrack, flows: &[Flow]) -> Vec<Connection> {
    let change = TcpChange {
        state: Some(TcpState::Established),
        set_flags: BE_LIBERAL,
        timeout: conntrack.tcp_timeout("established"),
        completes_handshake: true,
        ..TcpChange::default()
    };
    let mut complete = |flow: &Flow| -> netlink::Result<Option<Connection>> {
        let packets = flow.packets();
        let entry = conntrack.entry(flow.protocol(), &packets)?;
        let Some(entry) = entry.filter(|entry| entry.tcp_state == Some(TcpState::Opening)) else {
            return Ok(None);
        };
        conntrack.change_tcp(&packets, &change)?;
        Ok(Some(entry.connection))
    };
    let mut connections = Vec::new();
    for flow in flows {
        match complete(flow) {
            Ok(connection) => connections.extend(connection),
            Err(error) => {
                debug!(%error, packets = ?flow.packets(), "cannot complete a conntrack entry");
            }
        }
    }
    connections
}
