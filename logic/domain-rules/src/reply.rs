//! An IP packet from a resolver to a pod.
//!
//! A UDP datagram has one message. TCP segments go to the [`Stream`] of their connection, which
//! returns each message when it is complete.

use std::net::IpAddr;

use etherparse::{NetSlice, SlicedPacket, TcpSlice, TransportSlice};

use crate::answer::Answer;
use crate::stream::Stream;

/// Per-pod limits on the number of TCP connections and on the bytes in their incomplete messages.
/// When either is exceeded, the least recently used connections are forgotten.
const MAX_STREAMS: usize = 256;
const MAX_BYTES: usize = 256 << 10;

/// A packet whose headers are valid.
#[derive(Debug)]
pub struct Reply<'a> {
    /// The source, as the pod sees it.
    pub resolver: IpAddr,
    pub pod: IpAddr,
    transport: TransportSlice<'a>,
}

/// One pod's TCP connections, keyed by resolver and pod port, with the most recently used last. A
/// connection is tracked only from its SYN: if we started mid-stream, the pod could make a record's
/// text look like a message.
#[derive(Debug, Default)]
pub struct Streams(Vec<((IpAddr, u16), Stream)>);

impl<'a> Reply<'a> {
    /// Reads the headers of an IP packet; `None` for a fragment or a malformed packet, which grants
    /// nothing.
    pub fn parse(packet: &'a [u8]) -> Option<Self> {
        let packet = SlicedPacket::from_ip(packet).ok()?;
        let (resolver, pod) = match packet.net? {
            NetSlice::Ipv4(ip) => (
                ip.header().source_addr().into(),
                ip.header().destination_addr().into(),
            ),
            NetSlice::Ipv6(ip) => (
                ip.header().source_addr().into(),
                ip.header().destination_addr().into(),
            ),
            NetSlice::Arp(_) => return None,
        };
        Some(Self {
            resolver,
            pod,
            transport: packet.transport?,
        })
    }

    /// The answers that become readable to the pod once it receives this packet.
    pub fn answers(&self, streams: &mut Streams) -> Vec<Answer> {
        match &self.transport {
            TransportSlice::Udp(datagram) => Vec::from_iter(Answer::parse(datagram.payload())),
            TransportSlice::Tcp(segment) => {
                let messages = streams.add(self.resolver, segment).unwrap_or_default();
                messages
                    .iter()
                    .filter_map(|message| Answer::parse(message))
                    .collect()
            }
            _ => Vec::new(),
        }
    }
}

impl Streams {
    /// Adds a segment to its connection. Returns the messages that it completes, or `None` if the
    /// connection is not, or no longer, tracked.
    fn add(&mut self, resolver: IpAddr, segment: &TcpSlice) -> Option<Vec<Vec<u8>>> {
        let key = (resolver, segment.destination_port());
        // The stream is put back below only if the connection is still open.
        let known = self.take(key);
        let mut sequence = segment.sequence_number();
        let mut stream = if segment.syn() {
            let stream = Stream::new(sequence);
            // The SYN occupies one sequence number, before any data.
            sequence = sequence.wrapping_add(1);
            stream
        } else if segment.rst() {
            return None;
        } else {
            known?
        };
        let messages = stream.add(sequence, segment.payload())?;
        // A FIN can overtake the segments that complete a message.
        let has_ended = segment.fin() && stream.size() == 0;
        if !has_ended {
            self.0.push((key, stream));
        }
        while self.0.len() > MAX_STREAMS || self.size() > MAX_BYTES {
            self.0.remove(0);
        }
        Some(messages)
    }

    fn take(&mut self, key: (IpAddr, u16)) -> Option<Stream> {
        let position = self.0.iter().position(|(other, _)| *other == key)?;
        let (_, stream) = self.0.remove(position);
        Some(stream)
    }

    /// The total size of all incomplete messages, in bytes.
    fn size(&self) -> usize {
        self.0.iter().map(|(_, stream)| stream.size()).sum()
    }
}
