//! Passes a query to the host's servers, unchanged except for its id. Each attempt has its own socket, and thus a random source port
//! (RFC 5452).

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::ResponseCode;
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep_until};

use super::message::Query;
use super::stream;
use crate::system::port_holder::Protocol;

/// The time after which the next server is asked too.
const FAILOVER_DELAY: Duration = Duration::from_secs(1);
/// Less than the 5 s for which glibc and musl wait.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Some servers exceed the size that the client has announced.
const MIN_BUFFER: u16 = 4096;

/// The first usable response, otherwise the last error response. The servers are asked in their order.
pub async fn forward(query: &Query, id: [u8; 2], servers: &[SocketAddr]) -> Option<Vec<u8>> {
    let deadline = Instant::now() + TIMEOUT;
    let mut timer = pin!(sleep_until(deadline));
    let (mut attempts, mut servers) = (FuturesUnordered::new(), servers.iter());
    let mut failure = None;
    loop {
        attempts.extend(servers.next().map(|server| ask(query, id, *server)));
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

async fn ask(
    query: &Query,
    id: [u8; 2],
    server: SocketAddr,
) -> io::Result<(ResponseCode, Vec<u8>)> {
    match query.protocol {
        Protocol::Udp => ask_by_udp(query, id, server).await,
        Protocol::Tcp => {
            let mut connection = TcpStream::connect(server).await?;
            stream::write(&mut connection, &query.with_id(id)).await?;
            let mut response = stream::read(&mut connection, u16::MAX.into()).await?;
            let code = query
                .adopt(id, &mut response)
                .ok_or(io::ErrorKind::InvalidData)?;
            Ok((code, response))
        }
    }
}

async fn ask_by_udp(
    query: &Query,
    id: [u8; 2],
    server: SocketAddr,
) -> io::Result<(ResponseCode, Vec<u8>)> {
    let socket = Socket::new(Domain::for_address(server), Type::DGRAM.nonblocking(), None)?;
    socket.connect(&server.into())?;
    // Before the registration, after which the runtime would first wait for the socket to be writable.
    socket.send(&query.with_id(id))?;
    let socket = UdpSocket::from_std(socket.into())?;
    let mut response = vec![0; query.payload().max(MIN_BUFFER).into()];
    loop {
        let length = socket.recv(&mut response).await?;
        if let Some(code) = query.adopt(id, &mut response[..length]) {
            response.truncate(length);
            return Ok((code, response));
        }
    }
}
