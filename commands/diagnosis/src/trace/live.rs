//! `heddle trace --live`: sends marked packets and captures them on every interface of the path.
//!
//! The captures use packet sockets, which the kernel removes with the process, so an interrupted
//! trace leaves nothing behind.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use etherparse::{EtherType, Ethernet2Slice, Ipv4HeaderSlice, Ipv6HeaderSlice};
use netlink::netns::Netns;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, LinkAddr, SockFlag, SockProtocol, SockType, recvfrom, setsockopt, socket,
    sockopt,
};
use rand::TryRng;
use rand::rngs::SysRng;

use super::lookup::{self, TraceEnd, run_in};
use super::result::{HopKind, HopProblem, LinkId, LinkNetns, Live, Packet, Trace};

/// The first packets can be lost during address resolution.
const MAX_PACKETS: u32 = 5;
const SEND_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for a response after the last packet.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// No service listens on this port, so the destination's kernel responds with an ICMP error
/// (traceroute(8)).
const CLOSED_PORT: u16 = 33_434;
/// Enough for the headers that can precede a mark: Ethernet, IPv6, UDP and VXLAN twice, ICMPv6.
const CAPTURE_LENGTH: usize = 512;
/// A capture's receive buffer size in bytes, chosen for busy nodes. Packets that don't fit are not
/// captured.
const CAPTURE_BUFFER: usize = 16 << 20;
/// The payload of a marked packet is this text, followed by a random number.
const MARK_TEXT: &[u8] = b"heddle trace mark ";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Lookup(#[from] lookup::Error),
    #[error("cannot capture packets: {0}: run as root")]
    Capture(io::Error),
    #[error("cannot send from {0}: {1}")]
    Send(IpAddr, io::Error),
}

/// Sends marked packets from `from` to the trace's destination or, for a Service, to the traced
/// backend. Records for each interface whether the packets were captured there. The loss occurs
/// before the first interface that didn't see them.
pub fn live(network: &str, trace: &mut Trace, from: &str, packet: Packet) -> Result<(), Error> {
    let to = destination(trace, packet);
    let source_pod = lookup::source_netns(network, from)?;
    let destination_pod = TraceEnd::at(to.ip()).netns;
    let mut captures = vec![PacketCapture::open(LinkNetns::Node, None)?];
    if let Some(netns) = &source_pod {
        captures.push(PacketCapture::open(LinkNetns::SourcePod, Some(netns))?);
    }
    if let Some(netns) = &destination_pod {
        captures.push(PacketCapture::open(LinkNetns::DestinationPod, Some(netns))?);
    }
    let socket = run_in(source_pod.as_ref(), || {
        let socket = UdpSocket::bind((trace.src, 0))?;
        socket.connect(to)?;
        Ok(socket)
    });
    let sender = MarkSender {
        socket: socket.map_err(|error| Error::Send(trace.src, error))?,
        netns: if source_pod.is_some() {
            LinkNetns::SourcePod
        } else {
            LinkNetns::Node
        },
        destination: to.ip(),
    };
    let mut links = trace.hops.iter().filter_map(|hop| hop.link);
    let expected: BTreeSet<_> = if trace.is_open_pair() {
        links.next_back().into_iter().collect()
    } else {
        links.collect()
    };
    let observed = sender.send_and_capture(&captures, &expected);
    trace.live = Some(Live {
        sent: observed.sent,
        is_answered: observed.is_answered,
    });
    record(trace, &observed.links);
    Ok(())
}

/// The source of the marked packets.
struct MarkSender {
    /// Connected to the destination.
    socket: UdpSocket,
    /// The socket's namespace, where the response must arrive.
    netns: LinkNetns,
    destination: IpAddr,
}

/// What has happened to the marked packets so far.
#[derive(Default)]
struct Observations {
    sent: u32,
    /// The interfaces on which the mark was captured.
    links: BTreeSet<LinkId>,
    /// Whether a packet from the destination has returned the mark, as an echo or inside an ICMP
    /// error.
    is_answered: bool,
}

impl MarkSender {
    /// Sends up to [`MAX_PACKETS`] packets, stopping once the destination has responded and the
    /// mark has been seen on all `expected` links.
    fn send_and_capture(
        &self,
        captures: &[PacketCapture],
        expected: &BTreeSet<LinkId>,
    ) -> Observations {
        let mark = random_mark();
        let mut observed = Observations::default();
        while observed.sent < MAX_PACKETS {
            // An error here is the ICMP response to the previous packet.
            let _ = self.socket.send(&mark);
            observed.sent += 1;
            let is_last = observed.sent == MAX_PACKETS;
            let timeout = if is_last {
                RESPONSE_TIMEOUT
            } else {
                SEND_INTERVAL
            };
            let end = Instant::now() + timeout;
            while let Some(left) = end.checked_duration_since(Instant::now()) {
                for marked in capture(captures, left, &mark) {
                    observed.links.insert(marked.link);
                    if marked.link.netns == self.netns && is_from(&marked.frame, self.destination) {
                        observed.is_answered = true;
                    }
                }
                if observed.is_answered && observed.links.is_superset(expected) {
                    return observed;
                }
            }
        }
        observed
    }
}

/// Where to send the marked packets. For a Service, this is the backend that the trace's hops lead
/// to.
fn destination(trace: &Trace, packet: Packet) -> SocketAddr {
    let backends = match &trace.service {
        Some(service) => service.backends.as_slice(),
        None => &[],
    };
    let lost = backends
        .iter()
        .find(|backend| backend.arrives == Some(false));
    match lost.or(backends.first()) {
        Some(backend) => backend.address,
        None => SocketAddr::new(trace.dst, packet.port.unwrap_or(CLOSED_PORT)),
    }
}

/// A payload that no other packet has.
fn random_mark() -> Vec<u8> {
    // If no random number is available, use 0. The mark can then only collide with a concurrent
    // trace's mark.
    let number = SysRng.try_next_u64().unwrap_or_default();
    [MARK_TEXT, &number.to_be_bytes()].concat()
}

/// Records in each hop whether the mark was captured there. If the trace itself found no cause, the
/// first interface without a capture is blamed.
fn record(trace: &mut Trace, seen: &BTreeSet<LinkId>) {
    let mut last_seen = "the sender".to_owned();
    let furthest = trace
        .hops
        .iter()
        .rposition(|hop| hop.link.is_some_and(|link| seen.contains(&link)));
    let is_open_pair = trace.is_open_pair();
    for (position, hop) in trace.hops.iter_mut().enumerate() {
        let Some(link) = hop.link else { continue };
        let is_seen_later = furthest.is_some_and(|furthest| position < furthest);
        if is_open_pair && is_seen_later && !seen.contains(&link) {
            continue;
        }
        // On a busy node, the fast path takes packets from the VXLAN device before they are
        // captured. So a capture at a later hop also counts for that device.
        let is_seen = seen.contains(&link) || (hop.kind == HopKind::OwnVxlan && is_seen_later);
        hop.seen = Some(is_seen);
        if is_seen {
            last_seen.clone_from(&hop.object);
        } else if trace.arrives {
            trace.arrives = false;
            hop.problem = Some(HopProblem {
                reason: format!(
                    "marked packets were captured at {last_seen}, but not here: something between them drops them"
                ),
                remedy: "look for other programs' rules with nft list ruleset, iptables-save and tc filter show"
                    .into(),
            });
        }
    }
}

/// A packet socket that captures on all interfaces in a network namespace.
struct PacketCapture {
    netns: LinkNetns,
    socket: OwnedFd,
}

/// A captured frame that contains the mark.
struct MarkedFrame {
    link: LinkId,
    frame: Vec<u8>,
}

impl PacketCapture {
    /// Starts a capture in `netns`, or in the node's namespace if that is `None`. `place` says
    /// which namespace that is.
    fn open(place: LinkNetns, netns: Option<&Netns>) -> Result<Self, Error> {
        let socket = run_in(netns, || {
            let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
            let all = SockProtocol::EthAll;
            let raw = socket(AddressFamily::Packet, SockType::Raw, flags, all)?;
            // If this fails, the socket keeps the default size.
            let _ = setsockopt(&raw, sockopt::RcvBufForce, &CAPTURE_BUFFER);
            Ok(raw)
        });
        Ok(Self {
            netns: place,
            socket: socket.map_err(Error::Capture)?,
        })
    }
}

/// Waits up to `timeout` for packets, and returns the ones that contain the mark.
fn capture(captures: &[PacketCapture], timeout: Duration, mark: &[u8]) -> Vec<MarkedFrame> {
    let mut polled: Vec<PollFd> = captures
        .iter()
        .map(|capture| PollFd::new(capture.socket.as_fd(), PollFlags::POLLIN))
        .collect();
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
    // After an error, for example EINTR, the sockets have no packets, and the caller waits again.
    let _ = poll(&mut polled, timeout);
    let mut marked = Vec::new();
    let mut buffer = [0; CAPTURE_LENGTH];
    for capture in captures {
        // The socket is non-blocking, so the loop ends with EAGAIN. After any other error, the next
        // call resumes reading.
        while let Ok((length, from)) = recvfrom::<LinkAddr>(capture.socket.as_raw_fd(), &mut buffer)
        {
            let frame = &buffer[..length];
            let has_mark = frame.windows(mark.len()).any(|window| window == mark);
            if has_mark
                && let Some(from) = from
                && let Ok(index) = u32::try_from(from.ifindex())
            {
                let link = LinkId {
                    netns: capture.netns,
                    index,
                };
                marked.push(MarkedFrame {
                    link,
                    frame: frame.to_vec(),
                });
            }
        }
    }
    marked
}

/// Whether the source address of the packet in an Ethernet frame is `address`.
fn is_from(frame: &[u8], address: IpAddr) -> bool {
    let Ok(frame) = Ethernet2Slice::from_slice_without_fcs(frame) else {
        return false;
    };
    let packet = frame.payload_slice();
    match frame.ether_type() {
        EtherType::IPV4 => {
            Ipv4HeaderSlice::from_slice(packet).is_ok_and(|ip| ip.source_addr() == address)
        }
        EtherType::IPV6 => {
            Ipv6HeaderSlice::from_slice(packet).is_ok_and(|ip| ip.source_addr() == address)
        }
        _ => false,
    }
}
