//! Saves young connections from a new rule that drops their notices on both the bridge and the
//! loopback interface, such as a temporary ban of the client in the `raw` table.
//!
//! Without the notices, a connection's conntrack entry stays in SYN_SENT, and conntrack treats the
//! client's packets as invalid even after the rule has been deleted. Later connections are safe,
//! because the rule counts as an obstacle for them. For connections that are already young or have
//! just been handed over, the daemon sets the entries to ESTABLISHED through netlink.

use aya::maps::{Array, Map, MapData, MapError};
use netlink::conntrack::{BE_LIBERAL, Connection, TcpChange, TcpState};
use tracing::debug;

use crate::fast_path::correction::Conntrack;
use crate::fast_path::layout::slot;
use crate::fast_path::maps::{Flow, field};

/// The value of `OPEN` in `enum state` (`bpf/fast_path/young_maps.h`). The only higher state is
/// `LEAVING`.
const OPEN: u64 = 3;

/// The map `slots`, in which the programs keep the young connections.
pub struct Slots(Array<MapData, [u8; slot::SIZE]>);

impl Slots {
    pub fn new(map: Map) -> Result<Self, MapError> {
        map.try_into().map(Self)
    }

    /// Returns the client's flow of each connection that may need a rescue: one that is young, or
    /// was still open when it was handed over.
    pub fn endangered_flows(&self) -> Result<Vec<Flow>, MapError> {
        let mut flows = Vec::new();
        for bytes in self.0.iter() {
            let bytes = bytes?;
            let number = |offset| u64::from_ne_bytes(field(&bytes, offset));
            if number(slot::STATE) >= OPEN || number(slot::KEPT_UNTIL) != 0 {
                flows.push(Flow::at(&bytes, slot::ARRIVING));
            }
        }
        Ok(flows)
    }
}

/// Sets each flow's conntrack entry to ESTABLISHED if the entry is still in the handshake, and
/// returns the affected connections. From then on, their entries need the same corrections as those
/// of offloaded connections.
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
