//! Receives the packets that rules copy to a group with [`Expr::log`](crate::nft::Expr::log).
//! Equivalent to `tcpdump -i nflog:GROUP`.
//!
//! Kernel side: `net/netfilter/nfnetlink_log.c`, `include/uapi/linux/netfilter/nfnetlink_log.h`.

mod headers;

use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use netlink_packet_netfilter::nflog::{ConfigCmd, ConfigFlags, ConfigMode, ConfigNla, Timeout};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterProtoFamily};

pub use self::headers::Headers;
use crate::attributes::{as_array, each_attribute};
use crate::error::Result;
use crate::nft::message::body;
use crate::request::{Bytes, Request, emit};
use crate::socket::{Received, Socket};

/// `NFULNL_MSG_PACKET` and `NFULNL_MSG_CONFIG` of `NFNL_SUBSYS_ULOG`.
const PACKET: u16 = 0x0400;
const CONFIGURE: u16 = 0x0401;
/// How many bytes to copy from each packet: enough to reach the ports after the usual options and
/// extension headers.
const COPIED_BYTES: u32 = 128;
/// How long the kernel may batch packets before sending them, in hundredths of a second.
const FLUSH_TIMEOUT: u32 = 1;
/// The size of the receive queue in bytes. It holds about 40,000 packets, and is allocated only
/// while in use.
const QUEUE_SIZE: usize = 4 << 20;

/// The only listener on an nflog group. Poll it for reading, then call [`Listener::drain`].
#[derive(Debug)]
pub struct Listener {
    socket: Socket,
    losses: Losses,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet<'a> {
    /// The rule's log prefix.
    pub prefix: &'a [u8],
    /// The time since the Unix epoch. The kernel reports none at the `output` and `postrouting`
    /// hooks, and older kernels rarely report one at all.
    pub time: Option<Duration>,
    /// The addresses and ports as seen at the rule's hook.
    pub headers: Headers,
    /// The copied part of the packet, starting at the IP header.
    pub bytes: &'a [u8],
}

impl Listener {
    /// Binds to a group in the network namespace of the calling thread.
    ///
    /// # Errors
    /// `EPERM` if the group already has a listener, `EINVAL` without the `nfnetlink_log` module.
    pub fn bind(group: u16) -> Result<Self> {
        let batch_limit = ConfigNla::Timeout(Timeout::new(FLUSH_TIMEOUT));
        Self::bind_with(group, COPIED_BYTES, batch_limit)
    }

    /// Like [`Self::bind`], but copies whole packets. Each copy is in our receive queue before the
    /// packet itself continues.
    ///
    /// # Errors
    /// Same as [`Self::bind`].
    pub fn bind_for_content(group: u16) -> Result<Self> {
        let batch_limit = ConfigNla::QThresh(1);
        let mut listener = Self::bind_with(group, u16::MAX.into(), batch_limit)?;
        listener.socket.size_buffer_for_packets();
        Ok(listener)
    }

    /// Binds to a group and configures it. `batch_limit` limits the kernel's batching, either by
    /// time or by packet count.
    fn bind_with(group: u16, copied_bytes: u32, batch_limit: ConfigNla) -> Result<Self> {
        let mut message = emit(&NetfilterHeader::new(
            NetfilterProtoFamily::Unspec,
            0,
            group,
        ));
        for attribute in [
            ConfigNla::Cmd(ConfigCmd::Bind),
            ConfigNla::Mode(ConfigMode::new_packet(copied_bytes)),
            batch_limit,
            // The kernel numbers the packets, so that `Losses` can count the missing ones.
            ConfigNla::Flags(ConfigFlags::SEQ),
        ] {
            message.extend(emit(&attribute));
        }
        let mut socket = Socket::open(netlink_sys::protocols::NETLINK_NETFILTER)?;
        socket.set_queue_size(QUEUE_SIZE);
        let object = format!("nflog group {group}");
        socket.execute(&[Request::new(
            CONFIGURE,
            0,
            &Bytes(message),
            "bind to",
            object,
        )])?;
        socket.set_non_blocking()?;
        let losses = Losses::default();
        Ok(Self { socket, losses })
    }

    /// Calls `each` for the pending packets, without blocking, and returns how many the kernel
    /// failed to deliver. One call handles a limited number; if more are pending, the socket stays
    /// readable.
    pub fn drain(&mut self, mut each: impl FnMut(Packet)) -> Result<u64> {
        let mut lost = 0;
        self.socket.drain(&mut |received| match received {
            Received::Message(message) if message.kind == PACKET => {
                let logged = parse(message.payload);
                if let Some(sequence) = logged.sequence {
                    lost += self.losses.record_packet(sequence);
                }
                if let Some(packet) = logged.packet {
                    each(packet);
                }
            }
            Received::Message(_) => {}
            Received::Overrun => lost += self.losses.record_overrun(),
        })?;
        Ok(lost)
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Counts lost packets from gaps in the sequence numbers. A gap only shows when the next packet
/// arrives, so an overrun is counted as one loss up front.
#[derive(Debug, Default)]
struct Losses {
    /// The next expected sequence number.
    next: u32,
    /// Losses already counted for overruns that haven't shown up as a gap yet.
    in_advance: u64,
}

impl Losses {
    /// Records an overrun, and returns the number of losses to count for it.
    fn record_overrun(&mut self) -> u64 {
        self.in_advance += 1;
        1
    }

    /// Records a received packet, and returns the number of lost packets before it that were not
    /// counted yet.
    fn record_packet(&mut self, sequence: u32) -> u64 {
        let gap = u64::from(sequence.wrapping_sub(self.next));
        self.next = sequence.wrapping_add(1);
        let already_counted = gap.min(self.in_advance);
        self.in_advance -= already_counted;
        gap - already_counted
    }
}

pub(crate) struct LogMessage<'a> {
    sequence: Option<u32>,
    /// `None` if the packet is not an IP packet.
    packet: Option<Packet<'a>>,
}

/// Parses a message about a logged packet. The packet crate's parser would copy every packet.
pub(crate) fn parse(payload: &[u8]) -> LogMessage<'_> {
    const NFULA_TIMESTAMP: u16 = 3;
    const NFULA_PAYLOAD: u16 = 9;
    const NFULA_PREFIX: u16 = 10;
    const NFULA_SEQ: u16 = 12;
    let mut sequence = None;
    let mut time = None;
    let mut bytes: &[u8] = &[];
    let mut prefix: &[u8] = &[];
    for (kind, value) in each_attribute(body(payload)) {
        match kind {
            NFULA_TIMESTAMP => time = timestamp(value),
            NFULA_PAYLOAD => bytes = value,
            NFULA_PREFIX => prefix = value.strip_suffix(&[0]).unwrap_or(value),
            NFULA_SEQ => sequence = as_array(value).map(u32::from_be_bytes),
            _ => {}
        }
    }
    let packet = Headers::parse(bytes).map(|headers| Packet {
        bytes,
        prefix,
        time,
        headers,
    });
    LogMessage { sequence, packet }
}

/// Parses `struct nfulnl_msg_packet_timestamp`; `None` if it has another length or is out of range.
fn timestamp(value: &[u8]) -> Option<Duration> {
    let (seconds, microseconds) = value.split_first_chunk()?;
    let seconds = Duration::from_secs(u64::from_be_bytes(*seconds));
    let microseconds = Duration::from_micros(u64::from_be_bytes(as_array(microseconds)?));
    seconds.checked_add(microseconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_lost_packet_counts_once() {
        let mut losses = Losses::default();
        assert_eq!(losses.record_packet(0), 0);
        assert_eq!(losses.record_packet(3), 2);
        // The kernel reports an overrun before the packets that are still queued.
        assert_eq!(losses.record_overrun(), 1);
        assert_eq!(losses.record_packet(4), 0);
        assert_eq!(losses.record_packet(15), 9);
        losses.next = u32::MAX;
        assert_eq!(losses.record_packet(1), 2);
    }
}
