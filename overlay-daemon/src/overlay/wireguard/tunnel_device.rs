//! Identifies the two WireGuard devices.

use node_api::config::{Config, RELAYED_PORT_OFFSET};
use node_api::names::TUNNELS;

/// One of the two WireGuard devices. They differ in the packets that they carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TunnelDevice {
    /// Sends its encrypted packets to a peer's underlay address. This device holds the transit
    /// addresses.
    Direct,
    /// Sends its encrypted packets to a peer's transit address, so they travel inside the direct
    /// tunnel to a relay.
    Relayed,
}

impl TunnelDevice {
    /// Both devices, in the same order as their names in [`TUNNELS`].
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
