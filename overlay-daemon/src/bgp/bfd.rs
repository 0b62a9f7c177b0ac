//! The sockets of BFD (RFC 5881), which detects a lost path to a BGP peer within a second: one task for each address family.

use std::convert::Infallible;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, UdpSocket as BlockingSocket};
use std::num::NonZeroU32;
use std::os::fd::AsRawFd;
use std::time::Duration;

use bgp::{BfdSession, BfdState, Family, bfd};
use nix::libc::c_int;
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt,
};
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::socket::{MAX_TTL, RETRY_INTERVAL, family, set_max_ttl, unspecified};
use crate::config::BgpPeer;
use crate::core::ports::{Alternatives, Port, UnavailablePorts};
use crate::model::names::bfd_discriminator;
use crate::system::port_holder::Protocol;
use crate::system::sockets;

/// A random number that the kernel chooses when it starts.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const PORT: u16 = 3784;
/// The source port has to be at least this one, and differs for each session.
const MIN_SOURCE_PORT: u16 = 49_152;
const MAX_BIND_ATTEMPTS: u32 = 16;

/// The path to a peer.
pub(super) struct Path {
    peer: BgpPeer,
    session: BfdSession,
    socket: Option<BlockingSocket>,
    state: watch::Sender<Option<BfdState>>,
}

/// The paths to the peers of one address family.
pub(super) struct Detector {
    pub paths: Vec<Path>,
    pub family: Family,
}

impl Detector {
    /// Exchanges packets with all peers. Does not return.
    pub async fn run(mut self, ports: &UnavailablePorts) -> Infallible {
        let port = Port {
            key: match self.family {
                Family::Ipv4 => "bfd_milliseconds (IPv4)",
                Family::Ipv6 => "bfd_milliseconds (IPv6)",
            },
            protocol: Protocol::Udp,
            number: PORT,
            effect: "a lost connection to a BGP peer is detected after the hold time only",
            alternatives: Alternatives::None,
        };
        let family = self.family;
        let socket = ports.bind(port, async || listen(family, PORT).await).await;
        loop {
            let timers = self.paths.iter();
            let timer = timers.filter_map(|path| path.session.next_timer()).min();
            let timer = timer.map_or_else(|| Instant::now() + RETRY_INTERVAL, Instant::from);
            tokio::select! {
                received = receive(&socket) => match received {
                    Ok((packet, from)) => self.receive(&packet, from),
                    Err(error) => {
                        debug!(%error, "cannot receive BFD packets");
                        sleep(RETRY_INTERVAL).await;
                    }
                },
                () = sleep_until(timer) => {}
            }
            self.paths.iter_mut().for_each(Path::advance);
        }
    }

    fn receive(&mut self, packet: &[u8], from: Option<IpAddr>) {
        let mut paths = self.paths.iter_mut();
        if let Some(path) = paths.find(|path| Some(path.peer.address) == from) {
            let reply = path.session.receive(packet, Instant::now().into_std());
            path.send(reply);
            path.publish();
        }
    }
}

/// When the daemon ends, the kernel continues to forward packets, so the peer must not consider the path lost while it keeps the routes.
impl Drop for Detector {
    fn drop(&mut self) {
        for path in &mut self.paths {
            if path.session.state() == BfdState::Up {
                let period = Duration::from_secs(path.peer.restart_seconds.into());
                let packet = path.session.suspend(period);
                path.send(Some(packet));
            }
        }
    }
}

impl Path {
    /// `None` if the peer has no BFD.
    pub fn new(
        peer: &BgpPeer,
        node_name: &str,
        state: watch::Sender<Option<BfdState>>,
    ) -> Option<Self> {
        let interval = Duration::from_millis(peer.bfd_milliseconds?.into());
        let boot_id = std::fs::read_to_string(BOOT_ID).unwrap_or_default();
        let discriminator = bfd_discriminator(&boot_id, node_name, peer.address);
        let discriminator = NonZeroU32::new(discriminator).unwrap_or(NonZeroU32::MIN);
        let path = Self {
            peer: peer.clone(),
            session: BfdSession::new(interval, discriminator, Instant::now().into_std()),
            socket: None,
            state,
        };
        path.publish();
        Some(path)
    }

    pub fn family(&self) -> Family {
        family(&self.peer)
    }

    fn advance(&mut self) {
        let packet = self.session.advance(Instant::now().into_std());
        self.send(packet);
        self.publish();
    }

    /// Lost packets are replaced by later ones.
    fn send(&mut self, packet: Option<[u8; bfd::LENGTH]>) {
        let Some(packet) = packet else {
            return;
        };
        if self.socket.is_none() {
            self.socket = connect(&self.peer).ok();
        }
        let sent = self.socket.as_ref().map(|socket| socket.send(&packet));
        // The route to the peer, and with it the source address, may have changed.
        if sent.is_some_and(|sent| sent.is_err()) {
            self.socket = None;
        }
    }

    fn publish(&self) {
        let state = Some(self.session.state());
        self.state
            .send_if_modified(|known| std::mem::replace(known, state) != state);
    }
}

/// A socket for packets to the peer.
fn connect(peer: &BgpPeer) -> io::Result<BlockingSocket> {
    let source = peer.source_address.unwrap_or(unspecified(family(peer)));
    let mut result = Err(ErrorKind::AddrInUse.into());
    for _ in 0..MAX_BIND_ATTEMPTS {
        let port = MIN_SOURCE_PORT | SysRng.try_next_u32().unwrap_or_default() as u16;
        result = BlockingSocket::bind((source, port));
        if result.is_ok() {
            break;
        }
    }
    let socket = result?;
    socket.set_nonblocking(true)?;
    set_max_ttl(&socket, family(peer))?;
    socket.connect((peer.address, PORT))?;
    Ok(socket)
}

async fn listen(family: Family, port: u16) -> io::Result<UdpSocket> {
    if family == Family::Ipv6 {
        let socket = sockets::bind_udp_v6(port)?;
        setsockopt(&socket, sockopt::Ipv6RecvHopLimit, &true)?;
        return Ok(socket);
    }
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    setsockopt(&socket, sockopt::Ipv4RecvTtl, &true)?;
    Ok(socket)
}

/// The next packet, and its source unless a router has forwarded it (RFC 5881, section 5).
async fn receive(socket: &UdpSocket) -> io::Result<([u8; bfd::LENGTH], Option<IpAddr>)> {
    let receive = || {
        let mut packet = [0; bfd::LENGTH];
        let mut control = nix::cmsg_space!(c_int);
        let mut parts = [IoSliceMut::new(&mut packet)];
        let flags = MsgFlags::empty();
        let message =
            recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut control), flags)?;
        let is_direct = message.cmsgs()?.any(|control| {
            matches!(
                control,
                ControlMessageOwned::Ipv4Ttl(MAX_TTL) | ControlMessageOwned::Ipv6HopLimit(MAX_TTL)
            )
        });
        let address = message.address.filter(|_| is_direct);
        let from = address.and_then(|from| {
            let v4 = from.as_sockaddr_in().map(|from| IpAddr::from(from.ip()));
            v4.or_else(|| from.as_sockaddr_in6().map(|from| from.ip().into()))
        });
        Ok((packet, from))
    };
    socket.async_io(Interest::READABLE, receive).await
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_packets_have_no_valid_source() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        runtime.block_on(receive_direct_and_forwarded_packets());
    }

    async fn receive_direct_and_forwarded_packets() {
        for (loopback, family) in [("127.0.0.1", Family::Ipv4), ("::1", Family::Ipv6)] {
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
            assert_eq!(direct, ([2; bfd::LENGTH], Some(loopback)));
        }
    }
}
