//! Ranges and names of ports.

use serde::{Deserialize, Serialize};

use crate::object::{NamedPort, Protocol};

/// Ports of a protocol. A whole protocol is 0 to 65535.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PortRange {
    pub protocol: Protocol,
    pub first: u16,
    /// Inclusive.
    pub last: u16,
}

impl PortRange {
    /// Whether the range contains a port. A packet without a port, such as a non-initial fragment,
    /// only matches a range that covers the whole protocol.
    pub fn contains(&self, protocol: Protocol, port: Option<u16>) -> bool {
        let has_port = match port {
            Some(port) => (self.first..=self.last).contains(&port),
            None => self.first == 0 && self.last == u16::MAX,
        };
        self.protocol == protocol && has_port
    }
}

/// A port name, which each pod may resolve to a different number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortName {
    pub protocol: Protocol,
    pub name: String,
}

impl PortName {
    /// Returns the number of the pod's first port with this name and protocol.
    pub fn resolve(&self, ports: &[NamedPort]) -> Option<u16> {
        ports
            .iter()
            .find(|port| port.protocol == self.protocol && port.name == self.name)
            .map(|port| port.number)
    }
}

/// Sorts ranges, and joins those that overlap or touch.
pub fn merge(mut ranges: Vec<PortRange>) -> Vec<PortRange> {
    ranges.sort();
    let mut merged: Vec<PortRange> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(previous)
                if previous.protocol == range.protocol
                    && range.first <= previous.last.saturating_add(1) =>
            {
                previous.last = previous.last.max(range.last);
            }
            _ => merged.push(range),
        }
    }
    merged
}
