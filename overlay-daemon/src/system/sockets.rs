//! Binds sockets to the wildcard address.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, UdpSocket};

/// A UDP socket for all IPv6 addresses of this host.
///
/// # Errors
/// If another process holds the port, or if the host has no IPv6.
pub(crate) fn bind_udp_v6(port: u16) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV6, Type::DGRAM.nonblocking(), None)?;
    // A dual-stack socket would conflict with the IPv4 socket on the same port.
    socket.set_only_v6(true)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
    UdpSocket::from_std(socket.into())
}

/// A TCP socket for both address families, or for IPv4 only on a host without IPv6.
///
/// # Errors
/// If another process holds the port.
pub(crate) async fn listen_tcp(port: u16) -> io::Result<TcpListener> {
    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
        Err(error) if error.raw_os_error() == Some(nix::libc::EAFNOSUPPORT) => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
        }
        bound => bound,
    }
}
