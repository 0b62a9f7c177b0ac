//! Identifies the two WireGuard devices.

use node_api::config::{Config, RELAYED_PORT_OFFSET};
use node_api::names::TUNNELS;

/// Which packets a device carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TunnelDevice {
    /// Packets sent to a peer's underlay address. This device holds the transit addresses.
    Direct,
    /// Packets sent to a peer's transit address, inside the direct tunnel to a relay.
    Relayed,
}

impl TunnelDevice {
    /// In the order of [`TUNNELS`].
    pub const ALL: [Self; TUNNELS.len()] = [Self::Direct, Self::Relayed];

    /// The device's index in [`Self::ALL`] and in all per-device arrays.
    pub fn position(self) -> usize {
        self as usize
    }

    pub fn name(self) -> &'static str {
        TUNNELS[self.position()]
    }

    /// The device's UDP port, which is the same on all nodes.
    pub fn port(self, config: &Config) -> u16 {
        match self {
            Self::Direct => config.wireguard_port,
            Self::Relayed => config.wireguard_port.wrapping_add(RELAYED_PORT_OFFSET),
        }
    }
}
