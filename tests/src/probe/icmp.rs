//! ICMP and ICMPv6 echo by raw sockets.
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, recvfrom, sendto,
    socket,
};

use crate::{Result, Space};

/// A reply to an echo request.
#[derive(Clone, Copy, Debug)]
pub struct Echo {
    /// The time from request to reply.
    pub time: Duration,
    /// The TTL of the reply (IPv4 only).
    pub ttl: Option<u8>,
}

/// Sends echo requests from a namespace until one is answered, for up to 3 s: neighbour discovery
/// on a new link can take more than 1 s (RFC 4861 retransmits after 1 s).
pub fn ping(space: &Space, to: IpAddr) -> Result<Echo> {
    ping_within(space, to, Duration::from_secs(3))
}

/// The same for up to `timeout`, with a request every 200 ms, and at least one.
pub fn ping_within(space: &Space, to: IpAddr, timeout: Duration) -> Result<Echo> {
    let attempt = || -> Result<Echo> {
        let pinger = Pinger::new(to)?;
        let end = Instant::now() + timeout;
        loop {
            if let Some(echo) = pinger.once(end.min(Instant::now() + Duration::from_millis(200)))? {
                return Ok(echo);
            }
            if Instant::now() >= end {
                let message = format!("no reply within {timeout:?}");
                return Err(io::Error::new(ErrorKind::TimedOut, message).into());
            }
        }
    };
    space
        .run(attempt)
        .with_context(|| format!("ICMP from {} to {to}", space.name()))
}

/// A raw socket and its destination.
struct Pinger {
    icmp: OwnedFd,
    to: IpAddr,
}

impl Pinger {
    fn new(to: IpAddr) -> Result<Pinger> {
        let (family, protocol) = match to {
            IpAddr::V4(_) => (AddressFamily::Inet, SockProtocol::Icmp),
            IpAddr::V6(_) => (AddressFamily::Inet6, SockProtocol::IcmpV6),
        };
        let icmp = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol);
        Ok(Pinger {
            icmp: icmp.context("cannot open a raw socket")?,
            to,
        })
    }

    /// Sends one request; returns the reply if it arrives before `until`.
    fn once(&self, until: Instant) -> Result<Option<Echo>> {
        static NEXT: AtomicU16 = AtomicU16::new(1);
        let mark = NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
        let (request, reply) = if self.to.is_ipv4() {
            (8, 0)
        } else {
            (128, 129)
        };
        let mut message = [request, 0, 0, 0, mark[0], mark[1], 0, 1];
        let sum = checksum(&message); // for IPv6 the kernel replaces it
        message[2..4].copy_from_slice(&sum.to_be_bytes());
        let start = Instant::now();
        let (raw, to) = (
            self.icmp.as_raw_fd(),
            SockaddrStorage::from(SocketAddr::new(self.to, 0)),
        );
        sendto(raw, &message, &to, MsgFlags::empty()).context("cannot send")?;
        while readable(&self.icmp, until)? {
            let mut buffer = [0; 2048];
            let (length, _) =
                recvfrom::<SockaddrStorage>(raw, &mut buffer).context("cannot receive")?;
            // An IPv4 raw socket receives the IP header, too.
            let header = if self.to.is_ipv4() {
                usize::from(buffer[0] & 0x0f) * 4
            } else {
                0
            };
            let answer = buffer[..length].get(header..).unwrap_or_default();
            if answer.first() == Some(&reply) && answer.get(4..6) == Some(&mark[..]) {
                let ttl = self.to.is_ipv4().then(|| buffer[8]);
                return Ok(Some(Echo {
                    time: start.elapsed(),
                    ttl,
                }));
            }
        }
        Ok(None)
    }
}

fn readable(socket: &OwnedFd, until: Instant) -> Result<bool> {
    let left = until.saturating_duration_since(Instant::now());
    let mut fds = [PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
    Ok(poll(&mut fds, PollTimeout::try_from(left)?)? > 0)
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let (pairs, _) = bytes.as_chunks();
    let words = pairs
        .iter()
        .map(|pair| u32::from(u16::from_be_bytes(*pair)));
    let sum: u32 = words.sum();
    !((sum & 0xffff) + (sum >> 16)) as u16
}
