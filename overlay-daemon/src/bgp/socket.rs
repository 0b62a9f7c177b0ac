//! BGP socket options: MD5 signatures (RFC 2385), TTL security (RFC 5082) and the source address.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::os::fd::AsFd;
use std::time::Duration;

use base::{IpFamily, all_addresses};
use nix::libc;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::sockopt::{self, SetStruct};
use nix::sys::socket::{SockaddrStorage, setsockopt};
use node_api::config::BgpPeer;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

pub(super) const PORT: u16 = node_api::ports::BGP.fixed_number();
/// How long to wait before retrying a failed socket operation.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A small backlog is enough, because there are few peers.
const BACKLOG: u32 = 16;
/// A packet that arrives with this TTL cannot have passed a router.
pub(super) const MAX_TTL: i32 = 255;

/// `struct tcp_md5sig` (include/uapi/linux/tcp.h).
#[repr(C)]
#[derive(Clone, Debug)]
struct Md5Signature {
    /// `struct sockaddr_storage`. The port is unused.
    address: SockaddrStorage,
    flags: u8,
    prefix_length: u8,
    key_length: u16,
    interface_index: i32,
    key: [u8; libc::TCP_MD5SIG_MAXKEYLEN],
}
const _: () = assert!(size_of::<Md5Signature>() == 216);

#[derive(Clone, Copy, Debug)]
struct Md5;
nix::setsockopt_impl!(
    Md5,
    libc::IPPROTO_TCP,
    libc::TCP_MD5SIG,
    Md5Signature,
    SetStruct<Md5Signature>
);

#[derive(Clone, Copy, Debug)]
struct MinTtl;
nix::setsockopt_impl!(
    MinTtl,
    libc::IPPROTO_IP,
    libc::IP_MINTTL,
    i32,
    SetStruct<i32>
);

#[derive(Clone, Copy, Debug)]
struct MinHopCount;
nix::setsockopt_impl!(
    MinHopCount,
    libc::IPPROTO_IPV6,
    libc::IPV6_MINHOPCOUNT,
    i32,
    SetStruct<i32>
);

pub(super) async fn connect(peer: &BgpPeer, uplink: Option<&str>) -> io::Result<TcpStream> {
    connect_from(peer, source(peer, uplink)?).await
}

/// The address to bind, with port 0: the configured source address, or else the wildcard, which
/// lets the kernel choose. For a link-local peer, it is scoped to the peer's interface, or to
/// `uplink` if the peer names none.
pub(super) fn source(peer: &BgpPeer, uplink: Option<&str>) -> io::Result<SocketAddr> {
    let scope = if peer.address.is_link_local() {
        let interface = peer
            .address
            .interface
            .as_deref()
            .or(uplink)
            .unwrap_or_default();
        let missing = |_| {
            io::Error::new(
                ErrorKind::NotFound,
                format!("there is no interface {interface}"),
            )
        };
        if_nametoindex(interface).map_err(missing)?
    } else {
        0
    };
    let unspecified = all_addresses(family(peer)).ip();
    let ip = peer.source_address.unwrap_or(unspecified);
    Ok(with_scope(ip, 0, scope))
}

/// Opens a connection from this address, on the interface of its scope.
pub(super) async fn connect_from(peer: &BgpPeer, source: SocketAddr) -> io::Result<TcpStream> {
    let socket = new_socket(family(peer))?;
    sign(&socket, peer)?;
    apply_ttl_security(&socket, peer)?;
    if !source.ip().is_unspecified() {
        socket.bind(source)?;
    }
    let connecting = socket.connect(with_scope(peer.address.ip, PORT, scope(source)));
    let no_reply = |_| io::Error::new(ErrorKind::TimedOut, "no reply");
    timeout(CONNECT_TIMEOUT, connecting)
        .await
        .map_err(no_reply)?
}

/// Listens for connections of these peers.
pub(super) fn listen<'a>(
    family: IpFamily,
    peers: impl Iterator<Item = &'a BgpPeer>,
) -> io::Result<TcpListener> {
    let socket = new_socket(family)?;
    socket.set_reuseaddr(true)?;
    for peer in peers {
        sign(&socket, peer)?;
        // Set this on the listener, because the SYN-ACK goes out before we accept the connection.
        if peer.ttl_security {
            set_max_ttl(&socket, family)?;
        }
    }
    socket.bind(SocketAddr::new(all_addresses(family).ip(), PORT))?;
    socket.listen(BACKLOG)
}

/// Whether a connection from this address belongs to `peer`.
pub(super) fn is_peer(peer: &BgpPeer, from: SocketAddr) -> bool {
    let has_scope = |interface: &str| if_nametoindex(interface) == Ok(scope(from));
    peer.address.ip == from.ip() && peer.address.interface.as_deref().is_none_or(has_scope)
}

/// The interface index of a link-local address; 0 for others.
pub(super) fn scope(address: SocketAddr) -> u32 {
    match address {
        SocketAddr::V4(_) => 0,
        SocketAddr::V6(address) => address.scope_id(),
    }
}

pub(super) fn with_scope(ip: IpAddr, port: u16, scope: u32) -> SocketAddr {
    match ip {
        IpAddr::V4(_) => SocketAddr::new(ip, port),
        IpAddr::V6(ip) => SocketAddrV6::new(ip, port, 0, scope).into(),
    }
}

/// Lets a connection keep sending after its local address is removed. Only IPv4 needs this, since
/// it checks each packet's source.
pub(super) fn allow_foreign_source(stream: &TcpStream) -> nix::Result<()> {
    setsockopt(stream, sockopt::IpTransparent, &true)
}

pub(super) fn family(peer: &BgpPeer) -> IpFamily {
    IpFamily::of(peer.address.ip)
}

fn new_socket(family: IpFamily) -> io::Result<TcpSocket> {
    if family == IpFamily::Ipv4 {
        return TcpSocket::new_v4();
    }
    let socket = TcpSocket::new_v6()?;
    // A socket for both families would conflict with the IPv4 socket.
    setsockopt(&socket, sockopt::Ipv6V6Only, &true)?;
    Ok(socket)
}

/// Enables TCP MD5 signatures in both directions, if the peer has a password.
fn sign(socket: &TcpSocket, peer: &BgpPeer) -> io::Result<()> {
    let Some(password) = &peer.password else {
        return Ok(());
    };
    let password = password.reveal().as_bytes();
    let mut signature = Md5Signature {
        address: SocketAddr::new(peer.address.ip, 0).into(),
        flags: 0,
        prefix_length: 0,
        key_length: password.len() as u16,
        interface_index: 0,
        key: [0; libc::TCP_MD5SIG_MAXKEYLEN],
    };
    // The configuration accepts up to 80 bytes.
    signature.key[..password.len()].copy_from_slice(password);
    Ok(setsockopt(socket, Md5, &signature)?)
}

/// Makes the socket send with [`MAX_TTL`], which shows the peer that no router forwarded the
/// packet.
pub(super) fn set_max_ttl(socket: &impl AsFd, family: IpFamily) -> nix::Result<()> {
    match family {
        IpFamily::Ipv4 => setsockopt(socket, sockopt::Ipv4Ttl, &MAX_TTL),
        IpFamily::Ipv6 => setsockopt(socket, sockopt::Ipv6Ttl, &MAX_TTL),
    }
}

/// If the peer has `ttl_security`, makes the socket send with [`MAX_TTL`] and accept only packets
/// that arrive with it.
pub(super) fn apply_ttl_security(socket: &impl AsFd, peer: &BgpPeer) -> io::Result<()> {
    if !peer.ttl_security {
        return Ok(());
    }
    set_max_ttl(socket, family(peer))?;
    match family(peer) {
        IpFamily::Ipv4 => setsockopt(socket, MinTtl, &MAX_TTL)?,
        IpFamily::Ipv6 => setsockopt(socket, MinHopCount, &MAX_TTL)?,
    }
    Ok(())
}
