//! A UDP socket for each address family.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use nix::libc::{self, in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrStorage, sendmsg};
use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, set_ip_mtu_discover, set_ipv6_mtu_discover,
};
use tokio::io::{Interest, ReadBuf};
use tokio::net::UdpSocket;
use tracing::{debug, warn};

use crate::system::sockets::bind_udp_v6;

/// Sockets for all addresses of this host.
#[derive(Debug)]
pub struct Sockets {
    v4: UdpSocket,
    /// `None` if the kernel has no IPv6, or if the port could not be bound for it.
    v6: Option<UdpSocket>,
    /// Alternates, so that a flood in one family does not starve the other.
    is_v6_first: AtomicBool,
}

impl Sockets {
    /// Sockets for a feature that sends to all peers at once. The kernel holds datagrams to
    /// unreachable neighbours for seconds, so they would fill the send buffer of the channel's own
    /// sockets, and delay the probes.
    pub fn for_bursts() -> io::Result<Self> {
        // With port 0, the kernel selects a free one.
        Self::bind(0)
    }

    pub(super) fn bind(port: u16) -> io::Result<Self> {
        let v4 = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?;
        v4.set_nonblocking(true)?;
        Ok(Self {
            v4: UdpSocket::from_std(v4)?,
            v6: bind_optional_v6(port),
            is_v6_first: AtomicBool::default(),
        })
    }

    /// Sends a datagram from the address `source`, or from the one that the kernel selects. Waits
    /// for space in the send buffer. An error has the same result as a lost packet.
    pub async fn send(&self, source: Option<IpAddr>, to: SocketAddr, bytes: &[u8]) {
        if let Some(socket) = self.socket(to) {
            let send = || send_from(socket, source, to, bytes);
            if let Err(error) = socket.async_io(Interest::WRITABLE, send).await {
                debug!(%error, %to, "cannot send a datagram");
            }
        }
    }

    /// Like [`Self::send`], but never fragments, even if the packet exceeds the route's MTU (ip(7),
    /// `IP_PMTUDISC_PROBE`).
    pub async fn send_unfragmented(&self, source: Option<IpAddr>, to: SocketAddr, bytes: &[u8]) {
        if let Some(socket) = self.socket(to) {
            let send = || {
                // The mode applies to the whole socket, so the default is restored after this
                // datagram.
                set_mtu_discovery(socket, to, libc::IP_PMTUDISC_PROBE)?;
                let sent = send_from(socket, source, to, bytes);
                set_mtu_discovery(socket, to, libc::IP_PMTUDISC_WANT)?;
                sent
            };
            if let Err(error) = socket.async_io(Interest::WRITABLE, send).await {
                debug!(%error, %to, "cannot send an unfragmented datagram");
            }
        }
    }

    /// Like [`Self::send`], but does not wait. Returns whether the kernel accepted the datagram.
    pub fn try_send(&self, source: Option<IpAddr>, to: SocketAddr, bytes: &[u8]) -> bool {
        let Some(socket) = self.socket(to) else {
            return false;
        };
        let sent = send_from(socket, source, to, bytes);
        if let Err(error) = &sent {
            debug!(%error, %to, "cannot send a datagram without waiting");
        }
        sent.is_ok()
    }

    /// Receives the next datagram from either family, and returns its length and source.
    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let mut sockets = [Some(&self.v4), self.v6.as_ref()];
        let is_v6_first = self.is_v6_first.fetch_not(Ordering::Relaxed);
        if is_v6_first {
            sockets.reverse();
        }
        let mut buffer = ReadBuf::new(buffer);
        let from = poll_fn(|context| {
            for socket in sockets.into_iter().flatten() {
                let polled = socket.poll_recv_from(context, &mut buffer);
                if polled.is_ready() {
                    return polled;
                }
            }
            Poll::Pending
        })
        .await?;
        Ok((buffer.filled().len(), from))
    }

    fn socket(&self, to: SocketAddr) -> Option<&UdpSocket> {
        match to {
            SocketAddr::V4(_) => Some(&self.v4),
            SocketAddr::V6(_) => self.v6.as_ref(),
        }
    }
}

/// Binds the IPv6 socket if possible. Without it, the channel still works over IPv4.
fn bind_optional_v6(port: u16) -> Option<UdpSocket> {
    match bind_udp_v6(port) {
        Ok(socket) => Some(socket),
        // The kernel has no IPv6.
        Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => None,
        Err(error) => {
            warn!(port, %error, "cannot open the UDP port for IPv6: peers are reached by IPv4 only");
            None
        }
    }
}

/// Sets `IP_MTU_DISCOVER` for the address family of `to`. The modes have the same numbers in both
/// families.
fn set_mtu_discovery(socket: &impl AsFd, to: SocketAddr, mode: i32) -> rustix::io::Result<()> {
    match to {
        SocketAddr::V4(_) => set_ip_mtu_discover(socket, Ipv4PathMtuDiscovery::from_raw(mode)),
        SocketAddr::V6(_) => set_ipv6_mtu_discover(socket, Ipv6PathMtuDiscovery::from_raw(mode)),
    }
}

/// Sends a datagram from the address `source`, or from the one that the kernel selects (ip(7),
/// `IP_PKTINFO`).
///
/// # Errors
/// If `sendmsg` fails, including when this host does not have the address `source`.
pub fn send_from(
    socket: &UdpSocket,
    source: Option<IpAddr>,
    to: SocketAddr,
    bytes: &[u8],
) -> io::Result<usize> {
    // The control message borrows one of these two.
    let v4;
    let v6;
    let control = match source {
        Some(IpAddr::V4(source)) => {
            v4 = in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr {
                    s_addr: u32::from_ne_bytes(source.octets()),
                },
                ipi_addr: in_addr { s_addr: 0 },
            };
            Some(ControlMessage::Ipv4PacketInfo(&v4))
        }
        Some(IpAddr::V6(source)) => {
            v6 = in6_pktinfo {
                ipi6_addr: in6_addr {
                    s6_addr: source.octets(),
                },
                ipi6_ifindex: 0,
            };
            Some(ControlMessage::Ipv6PacketInfo(&v6))
        }
        None => None,
    };
    let content = [IoSlice::new(bytes)];
    let to = SockaddrStorage::from(to);
    Ok(sendmsg(
        socket.as_raw_fd(),
        &content,
        control.as_slice(),
        MsgFlags::empty(),
        Some(&to),
    )?)
}
