//! Probes a TCP port by sending a SYN from a raw socket.
//!
//! No TCP socket at the source expects the SYN-ACK, so the source's kernel responds with a reset.
//! The handshake never completes, and the server's application has nothing to accept.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use etherparse::{Ipv4HeaderSlice, TcpHeader, TcpHeaderSlice, TcpOptionElement};
use netlink::nft::IpFamily;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use node_api::names::PORT_PROBE_SEQUENCE;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

/// Like a real client, the probe survives lost packets and a briefly full accept queue.
const ATTEMPTS: u32 = 5;
/// TCP's initial retransmission timeout (RFC 6298, section 2.1).
const INTERVAL: Duration = Duration::from_secs(1);
/// The SYN imitates a real one, because some firewalls drop SYNs without a plausible MSS.
const WINDOW: u16 = 64_240;
const OPTIONS: [TcpOptionElement; 2] = [
    TcpOptionElement::MaximumSegmentSize(1220),
    TcpOptionElement::SelectiveAcknowledgementPermitted,
];
/// An ICMP error quotes at least this much of a segment: its ports and sequence number (RFC 792).
const QUOTED_LENGTH: usize = 8;
/// Enough for an ICMP error up to that quote, with the longest IP headers.
const BUFFER_LENGTH: usize = 256;

/// What became of the probe.
#[derive(Debug)]
pub enum Response {
    Accepted(Origin),
    Reset(Origin),
    /// An ICMP error from this address.
    Unreachable(IpAddr),
    /// The source's kernel did not send the SYN, because of a route or a firewall.
    NotSent(io::Error),
    Silence,
}

impl Response {
    /// Whether the source's own firewall refused the probe. If the probe was addressed outside the
    /// pod (`leaves_pod`), a reset that arrives over loopback must come from that firewall.
    /// Otherwise such a reset may just mean that the port is closed.
    pub fn is_refused_in_source(&self, leaves_pod: bool) -> bool {
        match self {
            Self::Reset(Origin::Loopback) => leaves_pod,
            Self::NotSent(error) => error.raw_os_error() == Some(libc::EPERM),
            _ => false,
        }
    }
}

/// Where a TCP segment came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The source's own network namespace.
    Loopback,
    Network,
}

/// Probes `to` from the network namespace of the calling thread. Without `from`, the kernel selects
/// the source address. Also returns the SYN's source, unless it had no route.
///
/// # Errors
/// If the probe cannot be set up, for example without `CAP_NET_RAW`.
pub fn probe(from: Option<IpAddr>, to: SocketAddr) -> io::Result<(Response, Option<SocketAddr>)> {
    let sender = raw_socket(to, Protocol::TCP)?;
    if let Some(from) = from {
        sender.bind(&SocketAddr::new(from, 0).into())?;
    }
    let sender = UdpSocket::from(sender);
    if let Err(error) = sender.connect((to.ip(), 0)) {
        return Ok((Response::NotSent(error), None));
    }
    // This socket only keeps other programs from using the source port.
    let reservation = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
    reservation.bind(&SocketAddr::new(sender.local_addr()?.ip(), 0).into())?;
    let local = reservation.local_addr()?.as_socket();
    let local = local.ok_or(ErrorKind::AddrNotAvailable)?;
    let response = Probe::new(local, to)?.run(&sender)?;
    Ok((response, Some(local)))
}

struct Probe {
    to: SocketAddr,
    syn: Vec<u8>,
    from_network: UdpSocket,
    from_loopback: UdpSocket,
    icmp: UdpSocket,
}

impl Probe {
    fn new(from: SocketAddr, to: SocketAddr) -> io::Result<Self> {
        let receiver = |origin| -> io::Result<UdpSocket> {
            let socket = raw_socket(to, Protocol::TCP)?;
            socket.attach_filter(&filter(from, origin))?;
            Ok(socket.into())
        };
        let icmp = IpFamily::of(to.ip()).choose(Protocol::ICMPV4, Protocol::ICMPV6);
        Ok(Self {
            to,
            syn: syn(from, to)?,
            from_network: receiver(Origin::Network)?,
            from_loopback: receiver(Origin::Loopback)?,
            icmp: raw_socket(to, icmp)?.into(),
        })
    }

    fn run(&self, sender: &UdpSocket) -> io::Result<Response> {
        let mut without_response = Response::Silence;
        for _ in 0..ATTEMPTS {
            // A connected raw socket also collects the ICMP errors of other connections.
            sender.take_error()?;
            if let Err(error) = sender.send(&self.syn)
                && error.raw_os_error() == Some(libc::EPERM)
            {
                without_response = Response::NotSent(error);
            }
            if let Some(response) = self.wait(Instant::now() + INTERVAL) {
                return Ok(response);
            }
        }
        Ok(without_response)
    }

    fn wait(&self, deadline: Instant) -> Option<Response> {
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            let sockets = [&self.from_network, &self.from_loopback, &self.icmp];
            let mut polled = sockets.map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN));
            // After an error such as EINTR, the sockets are empty and the loop waits again.
            let _ = poll(
                &mut polled,
                PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX),
            );
            let response = self
                .read_segment(&self.from_network, Origin::Network)
                .or_else(|| self.read_segment(&self.from_loopback, Origin::Loopback))
                .or_else(|| self.read_icmp());
            if response.is_some() {
                return response;
            }
        }
        None
    }

    /// Reads one segment; `None` unless it acknowledges the SYN.
    fn read_segment(&self, socket: &UdpSocket, origin: Origin) -> Option<Response> {
        let (sender, payload) = receive(socket)?;
        let segment = TcpHeaderSlice::from_slice(&payload).ok()?;
        let is_response = sender == self.to.ip()
            && segment.source_port() == self.to.port()
            && segment.ack()
            && segment.acknowledgment_number() == PORT_PROBE_SEQUENCE + 1;
        if !is_response {
            None
        } else if segment.rst() {
            Some(Response::Reset(origin))
        } else {
            segment.syn().then_some(Response::Accepted(origin))
        }
    }

    /// Reads one ICMP message; `None` unless it reports the loss of the SYN.
    fn read_icmp(&self) -> Option<Response> {
        let (sender, message) = receive(&self.icmp)?;
        // "Destination unreachable" and "time exceeded". A redirect quotes the SYN too.
        let fatal_types = IpFamily::of(sender).choose([3, 11], [1, 3]);
        let quote = &self.syn[..QUOTED_LENGTH];
        let is_response = fatal_types.contains(message.first()?)
            && message.windows(QUOTED_LENGTH).any(|part| part == quote);
        is_response.then_some(Response::Unreachable(sender))
    }
}

/// A non-blocking raw socket with the family of `to`.
fn raw_socket(to: SocketAddr, protocol: Protocol) -> io::Result<Socket> {
    let kind = Type::RAW.nonblocking();
    Socket::new(Domain::for_address(to), kind, Some(protocol))
}

/// Returns the next packet's sender and IP payload, if a packet is waiting. The raw socket is
/// wrapped in a `UdpSocket` to get a safe `recv_from`.
fn receive(socket: &UdpSocket) -> Option<(IpAddr, Vec<u8>)> {
    let mut buffer = [0; BUFFER_LENGTH];
    let (length, sender) = socket.recv_from(&mut buffer).ok()?;
    let mut packet = &buffer[..length];
    // Only IPv4 sockets deliver the IP header.
    if sender.is_ipv4() {
        let header = Ipv4HeaderSlice::from_slice(packet).ok()?;
        packet = &packet[header.slice().len()..];
    }
    Some((sender.ip(), packet.to_vec()))
}

fn syn(from: SocketAddr, to: SocketAddr) -> io::Result<Vec<u8>> {
    let mut header = TcpHeader::new(from.port(), to.port(), PORT_PROBE_SEQUENCE, WINDOW);
    header.syn = true;
    header.set_options(&OPTIONS).map_err(io::Error::other)?;
    let checksum = match (from.ip(), to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            header.calc_checksum_ipv4_raw(from.octets(), to.octets(), &[])
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            header.calc_checksum_ipv6_raw(from.octets(), to.octets(), &[])
        }
        _ => return Err(ErrorKind::InvalidInput.into()),
    };
    header.checksum = checksum.map_err(io::Error::other)?;
    Ok(header.to_bytes().to_vec())
}

/// A classic BPF filter that accepts only segments from `origin` to `local`'s port. Without it, a
/// busy source's traffic would overflow the socket and crowd out the response.
fn filter(local: SocketAddr, origin: Origin) -> [SockFilter; 7] {
    // The opcodes and the ancillary field of Documentation/networking/filter.rst.
    const LOAD_WORD: u16 = 0x20;
    const LOAD_HALF_AT_X: u16 = 0x48;
    const SET_X: u16 = 0x01;
    const SET_X_TO_IPV4_HEADER_LENGTH: u16 = 0xb1;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    const INTERFACE_INDEX: u32 = 0xffff_f008;
    const LOOPBACK_INDEX: u32 = 1;
    const DESTINATION_PORT_OFFSET: u32 = 2;
    let statement = |code, value| SockFilter::new(code, 0, 0, value);
    let (if_loopback, otherwise) = match origin {
        Origin::Loopback => (0, 4),
        Origin::Network => (4, 0),
    };
    let find_tcp_header = IpFamily::of(local.ip()).choose(SET_X_TO_IPV4_HEADER_LENGTH, SET_X);
    [
        statement(LOAD_WORD, INTERFACE_INDEX),
        SockFilter::new(JUMP_IF_EQUAL, if_loopback, otherwise, LOOPBACK_INDEX),
        statement(find_tcp_header, 0),
        statement(LOAD_HALF_AT_X, DESTINATION_PORT_OFFSET),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, local.port().into()),
        statement(RETURN, u32::MAX),
        statement(RETURN, 0),
    ]
}
