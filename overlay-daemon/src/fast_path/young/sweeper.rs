//! Tells the programs to hand young connections over to conntrack.
//!
//! A *sweep* scans all young connections, and hands over those that are due. On a node with
//! traffic, the programs start sweeps themselves. The daemon starts one if traffic has stopped, or
//! if the handover must happen at once.

use aya::EbpfError;
use tracing::debug;

use crate::system::frames::{FrameKind, FrameSender};

/// `COMMAND_MARK` in `bpf/fast_path/hand_over.h`.
const COMMAND_MARK: u32 = 0xed00_0000;
const FRAME_LENGTH: usize = 60;
/// Local Experimental EtherType 1 (RFC 9542, section 3).
const ETHER_TYPE: u16 = 0x88b5;
const ETHER_TYPE_OFFSET: usize = 12;

/// The values of `enum task` in `bpf/fast_path/hand_over.h`. They must not change, because after an
/// upgrade the new daemon sends them to the old daemon's stubs.
#[derive(Clone, Copy, Debug)]
pub enum Sweep {
    /// Hand over only the connections that are too old to stay young.
    Old = 3,
    All = 4,
}

#[derive(Debug)]
pub struct Sweeper(FrameSender);

impl Sweeper {
    pub fn load() -> Result<Self, EbpfError> {
        FrameSender::load(FrameKind::Command).map(Self)
    }

    /// Sends the command to the programs on a pod's link, and returns whether the link accepted it.
    /// A sweep covers the connections of all links. If the link has no programs, the bridge drops
    /// the frame because its source MAC address is zero.
    pub fn start(&self, sweep: Sweep, pod_link: u32) -> bool {
        let mut frame = [0; FRAME_LENGTH];
        frame[ETHER_TYPE_OFFSET..][..size_of::<u16>()].copy_from_slice(&ETHER_TYPE.to_be_bytes());
        let command = COMMAND_MARK | (sweep as u32) << u16::BITS;
        let sent = self.0.send(pod_link, command, &frame);
        sent.unwrap_or_else(|error| {
            debug!(%error, "cannot hand young connections over to conntrack");
            false
        })
    }
}
