//! Control packets of BFD (RFC 5880, section 4.1).

use std::time::Duration;

use super::BfdState;
use crate::wire::Reader;

/// The length of a packet without authentication, in bytes.
pub const LENGTH: usize = 24;
const VERSION: u8 = 1;

const POLL: u8 = 0x20;
const FINAL: u8 = 0x10;
const AUTHENTICATED: u8 = 0x04;
const DEMAND: u8 = 0x02;
const MULTIPOINT: u8 = 0x01;

/// A control packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Packet {
    /// Why the session of the sender is down.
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
    /// `None` if the packet must be discarded according to section 6.8.6, whatever the state of the session.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let (first, second) = (reader.u8()?, reader.u8()?);
        let (multiplier, length) = (reader.u8()?, reader.u8()?);
        let packet = Self {
            diagnostic: first & 0x1f,
            state: BfdState::from_number(second >> 6),
            is_poll: second & POLL != 0,
            is_final: second & FINAL != 0,
            has_demand_mode: second & DEMAND != 0,
            multiplier,
            own_discriminator: reader.u32()?,
            peer_discriminator: reader.u32()?,
            min_send_interval: interval(&mut reader)?,
            min_receive_interval: interval(&mut reader)?,
        };
        // The interval of echo packets, which this speaker does not send.
        reader.u32()?;
        let is_valid = first >> 5 == VERSION
            && (LENGTH..=bytes.len()).contains(&length.into())
            && multiplier != 0
            && second & (MULTIPOINT | AUTHENTICATED) == 0
            && packet.own_discriminator != 0
            && (packet.peer_discriminator != 0 || packet.state <= BfdState::Down);
        is_valid.then_some(packet)
    }

    pub fn encode(&self) -> [u8; LENGTH] {
        let mut bytes = [0; LENGTH];
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        bytes[0] = VERSION << 5 | self.diagnostic;
        bytes[1] = (self.state as u8) << 6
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

fn interval(reader: &mut Reader) -> Option<Duration> {
    reader
        .u32()
        .map(|microseconds| Duration::from_micros(microseconds.into()))
}
