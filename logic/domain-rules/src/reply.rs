//! An IP packet from a resolver to a pod.

use std::net::IpAddr;

use etherparse::{NetSlice, SlicedPacket, TcpSlice, TransportSlice};

use crate::answer::Answer;
use crate::stream::Stream;

/// For one pod. Beyond these, the connections that have been idle for the longest time are forgotten.
const MAX_STREAMS: usize = 256;
const MAX_BYTES: usize = 256 << 10;

/// A packet whose headers are valid.
#[derive(Debug)]
pub struct Reply<'a> {
    /// The source, as the pod sees it.
    pub resolver: IpAddr,
    /// The destination.
    pub pod: IpAddr,
    transport: TransportSlice<'a>,
}

/// The TCP connections of one pod, by resolver and the pod's port. Each is followed from its SYN or not at all: from any other byte on, the
/// pod could make the text of a record look like a message.
#[derive(Debug, Default)]
pub struct Streams(Vec<((IpAddr, u16), Stream)>);

impl<'a> Reply<'a> {
    /// `None` for a fragment or a malformed packet.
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

    /// The answers that the pod can read when it has this packet.
    pub fn answers(&self, streams: &mut Streams) -> Vec<Answer> {
        match &self.transport {
            TransportSlice::Udp(datagram) => Vec::from_iter(Answer::parse(datagram.payload())),
            TransportSlice::Tcp(segment) => streams
                .add(self.resolver, segment)
                .iter()
                .flatten()
                .filter_map(|message| Answer::parse(message))
                .collect(),
            _ => Vec::new(),
        }
    }
}

impl Streams {
    fn add(&mut self, resolver: IpAddr, segment: &TcpSlice) -> Option<Vec<Vec<u8>>> {
        let (key, sequence) = (
            (resolver, segment.destination_port()),
            segment.sequence_number(),
        );
        let known = self
            .0
            .iter()
            .position(|(other, _)| *other == key)
            .map(|position| self.0.remove(position).1);
        let mut stream = if segment.syn() {
            Stream::new(sequence)
        } else {
            known.filter(|_| !segment.rst())?
        };
        let messages = stream.add(
            sequence.wrapping_add(segment.syn().into()),
            segment.payload(),
        )?;
        if !segment.fin() || stream.size() > 0 {
            self.0.push((key, stream));
        }
        while self.0.len() > MAX_STREAMS
            || self
                .0
                .iter()
                .map(|(_, stream)| stream.size())
                .sum::<usize>()
                > MAX_BYTES
        {
            self.0.remove(0);
        }
        Some(messages)
    }
}
