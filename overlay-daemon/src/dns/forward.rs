//! Passes a query to the host's servers, unchanged except for its id. Each attempt has its own
//! random source port (RFC 5452).

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use base::Protocol;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::ResponseCode;
use parking_lot::{Mutex, MutexGuard};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::message::Query;
use super::stream;

/// How long to wait for a server before also asking the next one.
const FAILOVER_DELAY: Duration = Duration::from_secs(1);
/// The overall timeout for all servers. Shorter than the 5 s that glibc and musl wait.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The minimum response buffer size. Some servers exceed the size that the client advertised.
const MIN_BUFFER: u16 = 4096;
/// The number of sockets that are kept for reuse, for each address family.
const MAX_IDLE_SOCKETS: usize = 64;

/// An upstream server's response, with the client's id restored.
struct Response {
    code: ResponseCode,
    bytes: Vec<u8>,
}

impl Response {
    /// Whether another server may have a better response.
    fn is_server_error(&self) -> bool {
        matches!(
            self.code,
            ResponseCode::ServFail | ResponseCode::NotImp | ResponseCode::Refused
        )
    }
}

/// Forwards queries to upstream servers. UDP sockets are disconnected and reused, because opening,
/// registering and closing one takes four system calls.
#[derive(Debug, Default)]
pub struct Forwarder {
    idle_ipv4: Mutex<Vec<UdpSocket>>,
    idle_ipv6: Mutex<Vec<UdpSocket>>,
}

impl Forwarder {
    /// Sends the query with `id` to each server in turn, moving on when an attempt fails or after
    /// [`FAILOVER_DELAY`]. Returns the first usable response, or else the last error response, if
    /// any.
    pub async fn forward(
        &self,
        query: &Query,
        id: [u8; 2],
        servers: &[SocketAddr],
    ) -> Option<Vec<u8>> {
        let deadline = Instant::now() + TIMEOUT;
        let mut timer = pin!(sleep_until(deadline));
        let mut unasked = servers.iter();
        let mut attempts = FuturesUnordered::new();
        let mut error_response = None;
        loop {
            if let Some(server) = unasked.next() {
                attempts.push(self.ask(query, id, *server));
            }
            let wake_at = if unasked.len() > 0 {
                deadline.min(Instant::now() + FAILOVER_DELAY)
            } else {
                deadline
            };
            if timer.deadline() != wake_at {
                timer.as_mut().reset(wake_at);
            }
            tokio::select! {
                biased;
                result = attempts.next() => match result {
                    Some(Ok(response)) if response.is_server_error() => error_response = Some(response.bytes),
                    Some(Ok(response)) => return Some(response.bytes),
                    Some(Err(error)) => debug!(%error, "cannot forward a DNS query to a server"),
                    // All attempts have finished.
                    None => return error_response,
                },
                () = &mut timer => if wake_at == deadline {
                    return error_response;
                }
            }
        }
    }

    /// Asks one server, over the same protocol that the client used.
    async fn ask(&self, query: &Query, id: [u8; 2], server: SocketAddr) -> io::Result<Response> {
        match query.protocol {
            Protocol::Udp => self.ask_by_udp(query, id, server).await,
            _ => ask_by_tcp(query, id, server).await,
        }
    }

    /// Sends the query with the id `id` from an idle or new socket, and waits for the response. The
    /// caller limits the time.
    async fn ask_by_udp(
        &self,
        query: &Query,
        id: [u8; 2],
        server: SocketAddr,
    ) -> io::Result<Response> {
        let reused = self.idle_sockets(server).pop();
        let socket = match reused {
            Some(socket) => socket,
            None => open_socket(server)?,
        };
        // These calls bypass tokio, because the runtime would first wait for a new socket to be
        // writable.
        SockRef::from(&socket).connect(&server.into())?;
        SockRef::from(&socket).send(&query.with_id(id))?;
        let mut response = vec![0; query.max_udp_size().max(MIN_BUFFER).into()];
        // `adopt` checks that a datagram answers this query, and restores the client's id. Other
        // datagrams are ignored.
        let code = loop {
            let length = socket.recv(&mut response).await?;
            if let Some(code) = query.adopt(id, &mut response[..length]) {
                response.truncate(length);
                break code;
            }
        };
        self.keep_for_reuse(socket, server);
        Ok(Response {
            code,
            bytes: response,
        })
    }

    /// Returns a socket that was connected to `server` to the idle pool, or closes it if the pool
    /// is full.
    fn keep_for_reuse(&self, socket: UdpSocket, server: SocketAddr) {
        let mut idle = self.idle_sockets(server);
        if idle.len() >= MAX_IDLE_SOCKETS {
            return;
        }
        // Disconnecting releases the port of a socket that was never explicitly bound, so the next
        // query gets a new random port (`__udp_disconnect`, net/ipv4/udp.c).
        match rustix::net::connect_unspec(&socket) {
            Ok(()) => idle.push(socket),
            Err(error) => debug!(%error, "cannot reuse a socket for DNS queries"),
        }
    }

    fn idle_sockets(&self, server: SocketAddr) -> MutexGuard<'_, Vec<UdpSocket>> {
        match server {
            SocketAddr::V4(_) => self.idle_ipv4.lock(),
            SocketAddr::V6(_) => self.idle_ipv6.lock(),
        }
    }
}

/// Sends the query with the id `id` in a new connection. `Query::adopt` checks that the server's
/// message responds to the query, and restores the client's id in it.
async fn ask_by_tcp(query: &Query, id: [u8; 2], server: SocketAddr) -> io::Result<Response> {
    let mut connection = TcpStream::connect(server).await?;
    stream::write(&mut connection, &query.with_id(id)).await?;
    let mut response = stream::read(&mut connection, u16::MAX.into()).await?;
    let code = query
        .adopt(id, &mut response)
        .ok_or(io::ErrorKind::InvalidData)?;
    Ok(Response {
        code,
        bytes: response,
    })
}

fn open_socket(server: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(server), Type::DGRAM.nonblocking(), None)?;
    UdpSocket::from_std(socket.into())
}
