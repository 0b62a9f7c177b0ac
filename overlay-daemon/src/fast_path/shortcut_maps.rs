//! The maps for the shortcut past the VXLAN devices: the configuration written by the daemon, and
//! the headers cached by the programs.

use std::time::Duration;

use aya::maps::{Array, HashMap, MapData, MapError};
use node_api::names::DEVICES;

use super::layout::{PEER_SIZE, PERMIT_SIZE};
use super::maps::{NO_FLAGS, pack};
use crate::system::clocks::monotonic_time;

/// How long a configuration is valid. On a busy node, the programs ask for a new one every second.
const VALIDITY: Duration = Duration::from_millis(1500);

/// The devices that packets may bypass. The default disables the shortcut.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShortcutConfig {
    /// The interface index of each VXLAN device; 0 if it does not exist.
    pub devices: [u32; DEVICES.len()],
    /// The source port range for VXLAN packets.
    pub first_port: u16,
    pub last_port: u16,
}

/// The programs' `permit` variable, stored as the only element of an array map.
pub struct ShortcutMap(pub Array<MapData, [u8; PERMIT_SIZE]>);

impl ShortcutMap {
    /// Replaces the programs' `struct permit` with one that is valid for [`VALIDITY`].
    pub fn write(&mut self, config: &ShortcutConfig) -> Result<(), MapError> {
        // A time of zero disables the shortcut, and saves the programs from parsing VXLAN packets.
        let until = if *config == ShortcutConfig::default() {
            0
        } else {
            // The programs compare this time with the same monotonic clock.
            (monotonic_time() + VALIDITY).as_nanos() as u64
        };
        let bytes = pack(&[
            &until.to_ne_bytes(),
            config.devices.map(u32::to_ne_bytes).as_flattened(),
            &config.first_port.to_ne_bytes(),
            &config
                .last_port
                .saturating_sub(config.first_port)
                .to_ne_bytes(),
        ]);
        self.0.set(0, &bytes, NO_FLAGS)
    }
}

/// The `peers` map: the cached VXLAN headers, keyed by the MAC address of the peer's device.
pub struct PeerCache(pub HashMap<MapData, u64, [u8; PEER_SIZE]>);

impl PeerCache {
    /// Makes the next packets to and from each peer go through the device and its guards. Even if
    /// this fails, an entry expires within a second.
    pub fn clear(&mut self) {
        let macs: Vec<u64> = self.0.keys().flatten().collect();
        for mac in macs {
            // The removal fails only if there is no entry.
            let _ = self.0.remove(&mac);
        }
    }
}
