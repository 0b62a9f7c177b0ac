//! Sends datagrams from a given source address.

use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrStorage, sendmsg};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// Sends a datagram from the address `source`, or from the one that the kernel selects (ip(7), `IP_PKTINFO`).
///
/// # Errors
/// The kernel's error, for example if this host does not have the address.
pub(super) async fn send_from(
    socket: &UdpSocket,
    source: Option<IpAddr>,
    to: SocketAddr,
    bytes: &[u8],
) -> io::Result<usize> {
    let Some(source) = source else {
        return socket.send_to(bytes, to).await;
    };
    let (v4, v6);
    let control = match source {
        IpAddr::V4(source) => {
            v4 = in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr {
                    s_addr: u32::from_ne_bytes(source.octets()),
                },
                ipi_addr: in_addr { s_addr: 0 },
            };
            ControlMessage::Ipv4PacketInfo(&v4)
        }
        IpAddr::V6(source) => {
            v6 = in6_pktinfo {
                ipi6_addr: in6_addr {
                    s6_addr: source.octets(),
                },
                ipi6_ifindex: 0,
            };
            ControlMessage::Ipv6PacketInfo(&v6)
        }
    };
    let to = SockaddrStorage::from(to);
    let send = || {
        let content = [IoSlice::new(bytes)];
        let flags = MsgFlags::empty();
        Ok(sendmsg(
            socket.as_raw_fd(),
            &content,
            &[control],
            flags,
            Some(&to),
        )?)
    };
    socket.async_io(Interest::WRITABLE, send).await
}
