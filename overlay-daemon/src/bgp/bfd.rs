//! Socket I/O for BFD (RFC 5881), which detects a failed path to a BGP peer within a second. Runs
//! one task per address family.
//!
//! A [`Detector`] receives all peers' packets on one socket and passes each to that peer's
//! [`BfdPath`]. Each path sends from its own socket and publishes its state to the BGP session
//! task.
//!
//! A *retained* session is left over from a previous daemon, with a peer that is no longer
//! configured for BFD. It detects nothing. We keep it up as long as the peer does, so that the peer
//! does not declare the path down.

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket as BlockingSocket};
use std::num::NonZeroU32;
use std::os::fd::AsRawFd;
use std::time::Duration;

use base::IpFamily;
use bgp::{BfdSession, BfdState, bfd};
use nix::libc::{c_int, in6_pktinfo};
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt,
};
use node_api::config::BgpPeer;
use node_api::names::bfd_discriminator;
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::connection::now;
use super::shutdown::Shutdown;
use super::socket::{self, MAX_TTL, RETRY_INTERVAL, family, scope, set_max_ttl, with_scope};
use crate::core::ports::{Binding, UnavailablePorts};
use crate::system::sockets;

const PORT: u16 = node_api::ports::BFD.fixed_number();
/// Lowest valid source port. Each session uses a different one.
const MIN_SOURCE_PORT: u16 = 49_152;
const MAX_BIND_ATTEMPTS: u32 = 16;
/// How many times to send the final packet at exit, since no later packet can make up for its loss.
const LAST_PACKET_COPIES: usize = 3;

/// The BFD session with one peer, and the socket that sends its packets.
pub(super) struct BfdPath {
    peer: BgpPeer,
    session: BfdSession,
    /// This node's end of the BGP connection, whose address the peer expects.
    local: watch::Receiver<Option<SocketAddr>>,
    socket: Option<BlockingSocket>,
    state: watch::Sender<Option<BfdState>>,
}

/// The paths to the peers of one address family.
pub(super) struct Detector {
    pub paths: Vec<BfdPath>,
    pub family: IpFamily,
    pub shutdown: Shutdown,
}

/// The addresses of a packet that no router has forwarded (RFC 5881, section 5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PacketEnds {
    source: IpAddr,
    /// The interface of a link-local source.
    scope: u32,
    destination: IpAddr,
}

impl Detector {
    /// Exchanges packets with all peers. Returns, releasing the port, once no session is left.
    pub async fn run(mut self, ports: UnavailablePorts) {
        if self.paths.is_empty() {
            return;
        }
        let Some(socket) = self.open_port(&ports).await else {
            return;
        };
        while !self.paths.is_empty() {
            let next_timer = self
                .paths
                .iter()
                .filter_map(|path| path.session.next_timer())
                .min();
            let timer = next_timer.map_or_else(|| Instant::now() + RETRY_INTERVAL, Instant::from);
            tokio::select! {
                received = receive(&socket) => match received {
                    Ok((packet, Some(ends))) => self.receive(&packet, ends),
                    Ok((_, None)) => {}
                    Err(error) => {
                        debug!(%error, "cannot receive BFD packets");
                        sleep(RETRY_INTERVAL).await;
                    }
                },
                () = sleep_until(timer) => {}
            }
            self.paths.iter_mut().for_each(BfdPath::advance);
            self.paths.retain(|path| !path.session.has_ended());
        }
    }

    /// Binds the BFD port, waiting for it if any peer is configured for BFD. If there are only
    /// retained sessions, returns `None` on failure: another process has taken them over.
    async fn open_port(&self, ports: &UnavailablePorts) -> Option<UdpSocket> {
        let family = self.family;
        let is_configured = |path: &BfdPath| path.peer.bfd_milliseconds.is_some();
        if !self.paths.iter().any(is_configured) {
            return listen(family, PORT)
                .await
                .inspect_err(|error| debug!(%error, "cannot retain the BFD sessions"))
                .ok();
        }
        let port = Binding {
            family: Some(family),
            ..Binding::new(
                node_api::ports::BFD,
                PORT,
                "a lost connection to a BGP peer is detected after the hold time only",
            )
        };
        Some(ports.bind(port, async || listen(family, PORT).await).await)
    }

    /// Passes a packet to the sessions that match its addresses, and sends their replies.
    fn receive(&mut self, packet: &[u8], ends: PacketEnds) {
        for path in &mut self.paths {
            if path.peer.address.ip != ends.source {
                continue;
            }
            path.refresh_socket();
            if path.expected_ends() == Some(ends) {
                let reply = path.session.receive(packet, now());
                path.send(reply);
                path.publish();
            }
        }
    }
}

/// The kernel keeps forwarding after the daemon exits, so the peer must not declare the path down
/// while it still holds our routes.
impl Drop for Detector {
    fn drop(&mut self) {
        for path in &mut self.paths {
            // Close the session if the node is shutting down. Otherwise ask the peer to keep it up
            // for `restart_seconds` without hearing from us.
            let packet = if self.shutdown.is_under_way() {
                Some(path.session.shut_down())
            } else {
                path.session
                    .suspend(Duration::from_secs(path.peer.restart_seconds.into()))
            };
            for _ in 0..LAST_PACKET_COPIES {
                path.send(packet);
            }
        }
    }
}

impl BfdPath {
    /// Creates a session and publishes its initial state. If the peer has no `bfd_milliseconds`,
    /// this retains the previous daemon's session instead.
    pub fn new(
        peer: &BgpPeer,
        node_name: &str,
        local: watch::Receiver<Option<SocketAddr>>,
        state: watch::Sender<Option<BfdState>>,
    ) -> Self {
        // Without `/proc`, the discriminator is the same after each boot. The protocol allows that.
        let boot_id = crate::system::clocks::boot_id().unwrap_or_default();
        let discriminator = bfd_discriminator(&boot_id, node_name, &peer.address.to_string());
        // `bfd_discriminator` never returns 0.
        let discriminator = NonZeroU32::new(discriminator).unwrap_or(NonZeroU32::MIN);
        let session = match peer.bfd_milliseconds {
            Some(interval) => {
                BfdSession::new(Duration::from_millis(interval.into()), discriminator, now())
            }
            None => BfdSession::retained(discriminator, now()),
        };
        let path = Self {
            peer: peer.clone(),
            session,
            local,
            socket: None,
            state,
        };
        path.publish();
        path
    }

    pub fn family(&self) -> IpFamily {
        family(&self.peer)
    }

    /// Runs the session's timers, sends the packet that is due, and publishes the state.
    fn advance(&mut self) {
        let packet = self.session.advance(now());
        self.send(packet);
        self.publish();
    }

    /// Sends `packet`, if any. A send error is treated as packet loss.
    fn send(&mut self, packet: Option<[u8; bfd::LENGTH]>) {
        let Some(packet) = packet else {
            return;
        };
        self.refresh_socket();
        let Some(socket) = &self.socket else {
            return;
        };
        if let Err(error) = socket.send(&packet) {
            debug!(%error, peer = %self.peer.address, "cannot send a BFD packet");
            // The route to the peer, and with it the source address, may have changed.
            self.socket = None;
        }
    }

    /// The addresses expected on this session's incoming packets, or `None` without a connected
    /// socket. The peer may have other sessions with this node's other addresses.
    fn expected_ends(&self) -> Option<PacketEnds> {
        let socket = self.socket.as_ref()?;
        // Reading the addresses of a connected socket does not fail.
        let local = socket.local_addr().ok()?;
        let peer = socket.peer_addr().ok()?;
        Some(PacketEnds {
            source: peer.ip(),
            scope: scope(peer),
            destination: local.ip(),
        })
    }

    /// Opens the socket if there is none, or reopens it if the BGP connection's local address
    /// changed. On failure the socket stays closed until the next packet retries.
    fn refresh_socket(&mut self) {
        if self.socket.is_some() && !self.local.borrow().has_changed() {
            return;
        }
        let local = *self.local.borrow_and_update();
        // Before BGP has a connection, the configured source address is used.
        let source = match local {
            Some(local) => Ok(local),
            None => socket::source(&self.peer, None),
        };
        self.socket = source
            .and_then(|source| connect(&self.peer, source))
            .inspect_err(
                |error| debug!(%error, peer = %self.peer.address, "cannot open a BFD socket"),
            )
            .ok();
    }

    /// Publishes the state of the session, or `None` if it has ended.
    fn publish(&self) {
        let state = (!self.session.has_ended()).then(|| self.session.state());
        crate::core::publish(&self.state, state);
    }
}

/// Opens a socket for packets to the peer, with a random source port.
fn connect(peer: &BgpPeer, mut source: SocketAddr) -> io::Result<BlockingSocket> {
    let mut result = Err(ErrorKind::AddrInUse.into());
    for _ in 0..MAX_BIND_ATTEMPTS {
        // If the RNG fails, fall back to the lowest port, which is as valid as any other.
        let random = SysRng.try_next_u32().unwrap_or_default() as u16;
        // `MIN_SOURCE_PORT` is 0xC000, so ORing in random bits gives a port up to 65535.
        source.set_port(MIN_SOURCE_PORT | random);
        result = BlockingSocket::bind(source);
        if result.is_ok() {
            break;
        }
    }
    let socket = result?;
    socket.set_nonblocking(true)?;
    set_max_ttl(&socket, family(peer))?;
    socket.connect(with_scope(peer.address.ip, PORT, scope(source)))?;
    Ok(socket)
}

/// Binds a socket that reports the TTL and the destination of each packet.
async fn listen(family: IpFamily, port: u16) -> io::Result<UdpSocket> {
    if family == IpFamily::Ipv6 {
        let socket = sockets::bind_udp_v6(port)?;
        setsockopt(&socket, sockopt::Ipv6RecvHopLimit, &true)?;
        setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        return Ok(socket);
    }
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    setsockopt(&socket, sockopt::Ipv4RecvTtl, &true)?;
    setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
    Ok(socket)
}

/// Receives the next packet. Its addresses are `None` if a router forwarded it.
async fn receive(socket: &UdpSocket) -> io::Result<([u8; bfd::LENGTH], Option<PacketEnds>)> {
    let receive = || {
        let mut packet = [0; bfd::LENGTH];
        let mut control = nix::cmsg_space!(c_int, in6_pktinfo);
        let mut parts = [IoSliceMut::new(&mut packet)];
        let flags = MsgFlags::empty();
        let message =
            recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut control), flags)?;
        let mut is_direct = false;
        let mut destination = None;
        for control in message.cmsgs()? {
            match control {
                ControlMessageOwned::Ipv4Ttl(ttl) | ControlMessageOwned::Ipv6HopLimit(ttl) => {
                    is_direct = ttl == MAX_TTL
                }
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    destination = Some(info.ipi_addr.s_addr.to_ne_bytes().into())
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => {
                    destination = Some(info.ipi6_addr.s6_addr.into())
                }
                _ => {}
            }
        }
        let source = message.address.and_then(ip_socket_address);
        let ends = match (source, destination) {
            (Some(source), Some(destination)) if is_direct => Some(PacketEnds {
                source: source.ip(),
                scope: scope(source),
                destination,
            }),
            _ => None,
        };
        Ok((packet, ends))
    };
    socket.async_io(Interest::READABLE, receive).await
}

/// Converts an IPv4 or IPv6 socket address; `None` for other families.
fn ip_socket_address(address: SockaddrStorage) -> Option<SocketAddr> {
    if let Some(address) = address.as_sockaddr_in() {
        return Some(SocketAddr::V4((*address).into()));
    }
    let address = address.as_sockaddr_in6()?;
    Some(SocketAddr::V6((*address).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_packets_have_no_valid_source() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        runtime.block_on(receive_direct_and_forwarded_packets());
    }

    async fn receive_direct_and_forwarded_packets() {
        for (loopback, family) in [("127.0.0.1", IpFamily::Ipv4), ("::1", IpFamily::Ipv6)] {
            let loopback: IpAddr = loopback.parse().unwrap();
            let receiver = listen(family, 0).await.unwrap();
            let to = (loopback, receiver.local_addr().unwrap().port());
            let sender = BlockingSocket::bind((loopback, 0)).unwrap();
            sender.send_to(&[1; bfd::LENGTH], to).unwrap();
            let forwarded = receive(&receiver).await.unwrap();
            assert_eq!(forwarded, ([1; bfd::LENGTH], None));
            set_max_ttl(&sender, family).unwrap();
            sender.send_to(&[2; bfd::LENGTH], to).unwrap();
            let direct = receive(&receiver).await.unwrap();
            let ends = PacketEnds {
                source: loopback,
                scope: 0,
                destination: loopback,
            };
            assert_eq!(direct, ([2; bfd::LENGTH], Some(ends)));
        }
    }
}
