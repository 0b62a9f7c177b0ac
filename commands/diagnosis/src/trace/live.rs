//! `heddle trace --live`: sends marked packets and captures them on every interface of the path.
//!
//! The captures use packet sockets, which the kernel removes with the process, so an interrupted trace leaves nothing behind.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use netlink::netns::Netns;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, LinkAddr, SockFlag, SockProtocol, SockType, recvfrom, setsockopt, socket,
    sockopt,
};
use node_api::names::DEVICE;
use rand::TryRng;
use rand::rngs::SysRng;

use super::lookup;
use super::result::{LinkNetns, Live, Packet, Problem, Trace};

/// The first packets can be lost during address resolution.
const MAX_PACKETS: u32 = 5;
const SEND_INTERVAL: Duration = Duration::from_millis(100);
/// After the last packet.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// No service listens on this port, so the destination's kernel responds with an ICMP error (traceroute(8)).
const CLOSED_PORT: u16 = 33_434;
/// More than the headers before a mark: Ethernet, IPv6, UDP and VXLAN twice, ICMPv6.
const CAPTURE_LENGTH: usize = 512;
/// In bytes, for nodes with much traffic. Packets that do not fit are not captured.
const CAPTURE_BUFFER: usize = 16 << 20;

/// Why marked packets cannot be sent or captured.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The source or destination was not found.
    #[error(transparent)]
    Lookup(#[from] lookup::Error),
    /// No packet socket can be opened.
    #[error("cannot capture packets: {0}: run as root")]
    Capture(io::Error),
    /// No UDP socket can be opened.
    #[error("cannot send from {0}: {1}")]
    Send(IpAddr, io::Error),
}

/// Sends marked packets from `from` to the destination of the trace, or to the traced backend of its Service. Records for each
/// interface whether they were captured there. They are lost before the first interface where they were not.
///
/// # Errors
/// If packets cannot be sent or captured.
pub fn live(network: &str, trace: &mut Trace, from: &str, packet: Packet) -> Result<(), Error> {
    let to = destination(trace, packet);
    let source = match from {
        lookup::NODE => None,
        pod => lookup::pod(network, pod)?.netns,
    };
    let destination = lookup::pod(network, &to.ip().to_string())?.netns;
    let mut captures = vec![PacketCapture::open(LinkNetns::Node, None)?];
    for (place, netns) in [
        (LinkNetns::SourcePod, &source),
        (LinkNetns::DestinationPod, &destination),
    ] {
        if let Some(netns) = netns {
            captures.push(PacketCapture::open(place, Some(netns))?);
        }
    }
    let sender = run_in(source.as_ref(), || {
        let socket = UdpSocket::bind((trace.src, 0))?;
        socket.connect(to)?;
        Ok(socket)
    });
    let sender = sender.map_err(|error| Error::Send(trace.src, error))?;
    let source_netns = match source.is_some() {
        true => LinkNetns::SourcePod,
        false => LinkNetns::Node,
    };
    let mark = random_mark();
    let expected: BTreeSet<_> = trace.hops.iter().filter_map(|hop| hop.link).collect();
    let (mut seen, mut is_answered, mut sent) = (BTreeSet::new(), false, 0);
    while sent < MAX_PACKETS && !(is_answered && seen.is_superset(&expected)) {
        // An error here is the ICMP response to the previous packet.
        let _ = sender.send(&mark);
        sent += 1;
        let timeout = match sent {
            MAX_PACKETS => RESPONSE_TIMEOUT,
            _ => SEND_INTERVAL,
        };
        let end = Instant::now() + timeout;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            for found in capture(&captures, left, &mark) {
                seen.insert((found.netns, found.link));
                is_answered |= found.netns == source_netns && is_from(&found.frame, to.ip());
            }
            if is_answered && seen.is_superset(&expected) {
                break;
            }
        }
    }
    trace.live = Some(Live { sent, is_answered });
    record(trace, &seen);
    Ok(())
}

fn destination(trace: &Trace, packet: Packet) -> SocketAddr {
    let backends = trace.service.as_ref().map(|service| &service.backends[..]);
    let backends = backends.unwrap_or_default();
    let lost = backends
        .iter()
        .find(|backend| backend.arrives == Some(false));
    match lost.or(backends.first()) {
        Some(backend) => backend.address,
        None => SocketAddr::new(trace.dst, packet.port.unwrap_or(CLOSED_PORT)),
    }
}

/// A payload that no other packet has.
fn random_mark() -> [u8; 26] {
    let mut mark = *b"heddle trace mark 00000000";
    let number = SysRng.try_next_u64().unwrap_or_default();
    mark[18..].copy_from_slice(&number.to_be_bytes());
    mark
}

/// Records the captures in the hops. If the trace itself found no cause, the first interface without a capture gets a problem.
fn record(trace: &mut Trace, seen: &BTreeSet<(LinkNetns, u32)>) {
    let mut last = "the sender".to_owned();
    let furthest = trace
        .hops
        .iter()
        .rposition(|hop| hop.link.is_some_and(|link| seen.contains(&link)));
    for (position, hop) in trace.hops.iter_mut().enumerate() {
        let Some(link) = hop.link else { continue };
        // On a busy node, the fast path takes packets from the VXLAN device before they are captured.
        let is_seen =
            seen.contains(&link) || (hop.object.contains(DEVICE) && Some(position) < furthest);
        hop.seen = Some(is_seen);
        if is_seen {
            last.clone_from(&hop.object);
        } else if trace.arrives {
            trace.arrives = false;
            hop.problem = Some(Problem {
                reason: format!(
                    "marked packets were captured at {last}, but not here: something between them drops them"
                ),
                remedy: "nft list ruleset, iptables-save, tc filter show: rules of other programs"
                    .into(),
            });
        }
    }
}

/// A packet socket that receives the packets of all interfaces of a network namespace.
struct PacketCapture {
    netns: LinkNetns,
    socket: OwnedFd,
}

/// A captured frame that contains the mark.
struct Match {
    netns: LinkNetns,
    /// The interface index.
    link: u32,
    frame: Vec<u8>,
}

impl PacketCapture {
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

fn run_in<T: Send>(
    netns: Option<&Netns>,
    function: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    match netns {
        Some(netns) => netns.run(function).map_err(io::Error::other)?,
        None => function(),
    }
}

/// Waits for packets, at most for `timeout`, and returns those that contain the mark.
fn capture(captures: &[PacketCapture], timeout: Duration, mark: &[u8]) -> Vec<Match> {
    let mut polled: Vec<PollFd> = captures
        .iter()
        .map(|capture| PollFd::new(capture.socket.as_fd(), PollFlags::POLLIN))
        .collect();
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::ZERO);
    // After an error, for example EINTR, the sockets have no packets.
    let _ = poll(&mut polled, timeout);
    let (mut matches, mut buffer) = (Vec::new(), [0; CAPTURE_LENGTH]);
    for capture in captures {
        while let Ok((length, from)) = recvfrom::<LinkAddr>(capture.socket.as_raw_fd(), &mut buffer)
        {
            let frame = &buffer[..length];
            if let Some(from) = from
                && frame.windows(mark.len()).any(|window| window == mark)
            {
                matches.push(Match {
                    netns: capture.netns,
                    link: u32::try_from(from.ifindex()).unwrap_or_default(),
                    frame: frame.to_vec(),
                });
            }
        }
    }
    matches
}

/// Whether the source address of the packet in an Ethernet frame is `address`.
fn is_from(frame: &[u8], address: IpAddr) -> bool {
    const ETHERTYPE: std::ops::Range<usize> = 12..14;
    let (ethertype, offset, octets) = match address {
        IpAddr::V4(v4) => ([0x08, 0x00], 26, v4.octets().to_vec()),
        IpAddr::V6(v6) => ([0x86, 0xdd], 22, v6.octets().to_vec()),
    };
    frame.get(ETHERTYPE) == Some(&ethertype[..])
        && frame.get(offset..offset + octets.len()) == Some(&octets[..])
}
