//! BFD control packets (RFC 5880, section 4.1).
//!
//! ```text
//! | version (3 bits), diagnostic (5) | state (2), flags (6) | multiplier (8) | length (8) |
//! | own discriminator (32) | peer's discriminator (32) |
//! | send interval (32) | receive interval (32) | echo interval (32) |
//! ```
//! The intervals are in µs.

use std::time::Duration;

use super::BfdState;
use crate::wire::Reader;

/// The length of a packet without authentication, in bytes.
pub const LENGTH: usize = 24;
const VERSION: u8 = 1;

/// The positions of the fields that share the first two bytes.
const VERSION_SHIFT: u8 = 5;
const DIAGNOSTIC_MASK: u8 = 0x1f;
const STATE_SHIFT: u8 = 6;

const POLL: u8 = 0x20;
const FINAL: u8 = 0x10;
const AUTHENTICATED: u8 = 0x04;
const DEMAND: u8 = 0x02;
const MULTIPOINT: u8 = 0x01;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Packet {
    /// Why the sender's session is down.
    pub diagnostic: u8,
    pub state: BfdState,
    /// The sender asks for a reply with `is_final`.
    pub is_poll: bool,
    pub is_final: bool,
    /// The sender needs no further packets while both sides are up.
    pub has_demand_mode: bool,
    pub multiplier: u8,
    pub own_discriminator: u32,
    /// 0 if the sender does not know it.
    pub peer_discriminator: u32,
    pub min_send_interval: Duration,
    /// Zero if the sender does not want periodic packets.
    pub min_receive_interval: Duration,
}

impl Packet {
    /// Returns `None` if section 6.8.6 says to discard the packet regardless of the session state.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let version_and_diagnostic = reader.u8()?;
        let state_and_flags = reader.u8()?;
        let multiplier = reader.u8()?;
        let length = reader.u8()?;
        let packet = Self {
            diagnostic: version_and_diagnostic & DIAGNOSTIC_MASK,
            state: BfdState::from_number(state_and_flags >> STATE_SHIFT),
            is_poll: state_and_flags & POLL != 0,
            is_final: state_and_flags & FINAL != 0,
            has_demand_mode: state_and_flags & DEMAND != 0,
            multiplier,
            own_discriminator: reader.u32()?,
            peer_discriminator: reader.u32()?,
            min_send_interval: read_interval(&mut reader)?,
            min_receive_interval: read_interval(&mut reader)?,
        };
        // Skip the echo interval; this speaker doesn't send echo packets.
        reader.u32()?;
        // Only a sender in `Down` or `AdminDown` may omit its peer's discriminator.
        let is_valid = version_and_diagnostic >> VERSION_SHIFT == VERSION
            && (LENGTH..=bytes.len()).contains(&length.into())
            && multiplier != 0
            && state_and_flags & (MULTIPOINT | AUTHENTICATED) == 0
            && packet.own_discriminator != 0
            && (packet.peer_discriminator != 0 || packet.state <= BfdState::Down);
        is_valid.then_some(packet)
    }

    /// Encodes the packet. The echo interval is left at 0, which declines echo packets.
    pub fn encode(&self) -> [u8; LENGTH] {
        let mut bytes = [0; LENGTH];
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        bytes[0] = (VERSION << VERSION_SHIFT) | self.diagnostic;
        bytes[1] = ((self.state as u8) << STATE_SHIFT)
            | flag(self.is_poll, POLL)
            | flag(self.is_final, FINAL)
            | flag(self.has_demand_mode, DEMAND);
        bytes[2] = self.multiplier;
        bytes[3] = LENGTH as u8;
        bytes[4..8].copy_from_slice(&self.own_discriminator.to_be_bytes());
        bytes[8..12].copy_from_slice(&self.peer_discriminator.to_be_bytes());
        let microseconds = |interval: Duration| (interval.as_micros() as u32).to_be_bytes();
        bytes[12..16].copy_from_slice(&microseconds(self.min_send_interval));
        bytes[16..20].copy_from_slice(&microseconds(self.min_receive_interval));
        bytes
    }
}

fn read_interval(reader: &mut Reader) -> Option<Duration> {
    reader
        .u32()
        .map(|microseconds| Duration::from_micros(microseconds.into()))
}
