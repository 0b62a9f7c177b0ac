//! The maps of the shortcut past the VXLAN devices: the permit that the daemon writes, and the headers that the programs record.

use std::time::Duration;

use aya::maps::{Array, HashMap, Map, MapData, MapError};
use nix::time::ClockId;
use node_api::names::DEVICES;

use super::layout::{PEER_SIZE, permit};

/// The programs of a busy node ask for a permit once a second.
const VALIDITY: Duration = Duration::from_millis(1500);

/// The devices that packets may bypass. The default permits nothing.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Permit {
    /// Their indexes, or 0.
    pub devices: [u32; DEVICES.len()],
    /// The range of the source ports of VXLAN packets.
    pub first_port: u16,
    pub last_port: u16,
}

/// The variable `permit`.
pub struct PermitMap(Array<MapData, [u8; permit::SIZE]>);

impl PermitMap {
    pub fn new(map: Map) -> Result<Self, MapError> {
        map.try_into().map(Self)
    }

    pub fn write(&mut self, permit: &Permit) -> Result<(), MapError> {
        let mut bytes = [0; permit::SIZE];
        // The time zero permits nothing, and spares the programs from reading VXLAN packets. This clock does not fail.
        if *permit != Permit::default()
            && let Ok(now) = ClockId::CLOCK_MONOTONIC.now()
        {
            let until = (Duration::from(now) + VALIDITY).as_nanos() as u64;
            bytes[..permit::DEVICES].copy_from_slice(&until.to_ne_bytes());
        }
        let devices = permit.devices.map(u32::to_ne_bytes);
        bytes[permit::DEVICES..permit::PORTS].copy_from_slice(devices.as_flattened());
        let distance = permit.last_port.saturating_sub(permit.first_port);
        let ports = [permit.first_port, distance].map(u16::to_ne_bytes);
        bytes[permit::PORTS..][..size_of_val(&ports)].copy_from_slice(ports.as_flattened());
        self.0.set(0, bytes, 0)
    }
}

/// The map `peers`.
pub struct RecordedPeers(HashMap<MapData, u64, [u8; PEER_SIZE]>);

impl RecordedPeers {
    pub fn new(map: Map) -> Result<Self, MapError> {
        map.try_into().map(Self)
    }

    /// The next packets from and to each peer pass the device and its guards.
    pub fn clear(&mut self) {
        for mac in self.0.keys().map_while(Result::ok).collect::<Vec<_>>() {
            // It fails only if there is no entry.
            let _ = self.0.remove(&mac);
        }
    }
}
