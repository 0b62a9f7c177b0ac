//! Passes a query to the host's servers, unchanged except for its id. Each attempt has its own random source port (RFC 5452).

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::time::Duration;

use base::Protocol;
use base::sync::{Mutex, MutexGuard};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::ResponseCode;
use nix::libc;
use nix::sys::socket::{SockaddrIn, connect};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep_until};

use super::message::Query;
use super::stream;

/// The time after which the next server is asked too.
const FAILOVER_DELAY: Duration = Duration::from_secs(1);
/// Less than the 5 s for which glibc and musl wait.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Some servers exceed the size that the client has announced.
const MIN_BUFFER: u16 = 4096;
/// For each address family.
const MAX_IDLE_SOCKETS: usize = 64;

type Response = (ResponseCode, Vec<u8>);

#[derive(Debug, Default)]
pub struct Forwarder {
    /// Disconnected UDP sockets for IPv4 and IPv6. Opening, registering and closing one takes four system calls.
    idle: [Mutex<Vec<UdpSocket>>; 2],
}

impl Forwarder {
    /// The first usable response, otherwise the last error response. The servers are asked in their order.
    pub async fn forward(
        &self,
        query: &Query,
        id: [u8; 2],
        servers: &[SocketAddr],
    ) -> Option<Vec<u8>> {
        let deadline = Instant::now() + TIMEOUT;
        let mut timer = pin!(sleep_until(deadline));
        let (mut attempts, mut servers) = (FuturesUnordered::new(), servers.iter());
        let mut failure = None;
        loop {
            attempts.extend(servers.next().map(|server| self.ask(query, id, *server)));
            if servers.len() > 0 {
                timer
                    .as_mut()
                    .reset(deadline.min(Instant::now() + FAILOVER_DELAY));
            } else if timer.deadline() != deadline {
                timer.as_mut().reset(deadline);
            }
            tokio::select! {
                biased;
                result = attempts.next() => match result {
                    Some(Ok((ResponseCode::ServFail | ResponseCode::NotImp | ResponseCode::Refused, response))) => failure = Some(response),
                    Some(Ok((_, response))) => return Some(response),
                    Some(Err(_)) => {}
                    None => return failure,
                },
                () = &mut timer => if timer.deadline() == deadline {
                    return failure;
                }
            }
        }
    }

    async fn ask(&self, query: &Query, id: [u8; 2], server: SocketAddr) -> io::Result<Response> {
        match query.protocol {
            Protocol::Udp => self.ask_by_udp(query, id, server).await,
            _ => ask_by_tcp(query, id, server).await,
        }
    }

    async fn ask_by_udp(
        &self,
        query: &Query,
        id: [u8; 2],
        server: SocketAddr,
    ) -> io::Result<Response> {
        let reused = self.idle(server).pop();
        let socket = reused.map_or_else(|| open(server), Ok)?;
        // Directly, because the runtime would first wait for a new socket to be writable.
        SockRef::from(&socket).connect(&server.into())?;
        SockRef::from(&socket).send(&query.with_id(id))?;
        let mut response = vec![0; query.payload().max(MIN_BUFFER).into()];
        let code = loop {
            let length = socket.recv(&mut response).await?;
            if let Some(code) = query.adopt(id, &mut response[..length]) {
                response.truncate(length);
                break code;
            }
        };
        let mut idle = self.idle(server);
        if idle.len() < MAX_IDLE_SOCKETS && disconnect(&socket).is_ok() {
            idle.push(socket);
        }
        Ok((code, response))
    }

    fn idle(&self, server: SocketAddr) -> MutexGuard<'_, Vec<UdpSocket>> {
        let idle = &self.idle[usize::from(server.is_ipv6())];
        idle.lock()
    }
}

async fn ask_by_tcp(query: &Query, id: [u8; 2], server: SocketAddr) -> io::Result<Response> {
    let mut connection = TcpStream::connect(server).await?;
    stream::write(&mut connection, &query.with_id(id)).await?;
    let mut response = stream::read(&mut connection, u16::MAX.into()).await?;
    let code = query
        .adopt(id, &mut response)
        .ok_or(io::ErrorKind::InvalidData)?;
    Ok((code, response))
}

fn open(server: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(server), Type::DGRAM.nonblocking(), None)?;
    UdpSocket::from_std(socket.into())
}

/// Releases the port of a socket that was never bound, so that its next connection gets a random one (`__udp_disconnect`, net/ipv4/udp.c).
fn disconnect(socket: &UdpSocket) -> nix::Result<()> {
    let unspecified = libc::sockaddr_in {
        sin_family: libc::AF_UNSPEC as libc::sa_family_t,
        sin_port: 0,
        sin_addr: libc::in_addr { s_addr: 0 },
        sin_zero: [0; 8],
    };
    connect(socket.as_raw_fd(), &SockaddrIn::from(unspecified))
}
