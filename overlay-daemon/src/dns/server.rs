//! Receives queries by UDP and TCP, and decides which clients are served.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base::Protocol;
use hickory_proto::op::ResponseCode;
use ipnetwork::IpNetwork;
use node_api::config::Config;
use socket2::{SockRef, Socket};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::counters::{Outcome, QueryCounters};
use super::limit::{Limit, Permit};
use super::message::{MAX_QUERY, Query};
use super::resolver::Resolver;
use super::stream;
use crate::core::State;
use crate::membership::source::{Membership, OwnNode};

/// Limits for pending UDP queries (per client, total).
const MAX_PENDING: (usize, usize) = (256, 2048);
/// TCP connection limits (per client, total); one query in flight on each.
const MAX_CONNECTIONS: (usize, usize) = (32, 512);
/// For a whole query or response in a connection, including the idle time before it.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the query of an accepted connection may still take when the daemon exits.
const LAST_QUERY_TIMEOUT: Duration = Duration::from_millis(100);
/// After a failure of accept(2), for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const FINISH_POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub struct Server {
    resolver: Resolver,
    cluster_cidrs: Vec<IpNetwork>,
    membership: watch::Receiver<Membership>,
    own_node: OwnNode,
    pending: Limit,
    connections: Limit,
    counters: QueryCounters,
    is_exiting: watch::Sender<bool>,
}

impl Server {
    pub fn new(config: &Config, state: &State, resolver: Resolver) -> Self {
        Self {
            resolver,
            cluster_cidrs: config.cluster_cidrs.clone(),
            membership: state.watch(),
            own_node: state.shared(),
            pending: Limit::new(MAX_PENDING.0, MAX_PENDING.1),
            connections: Limit::new(MAX_CONNECTIONS.0, MAX_CONNECTIONS.1),
            counters: state.shared(),
            is_exiting: watch::Sender::default(),
        }
    }

    /// Serves a socket by one of `tasks`. Aborting it loses no query: those that were received have tasks of their own.
    pub fn listen(
        self: &Arc<Self>,
        socket: &Socket,
        protocol: Protocol,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<()> {
        let (server, socket) = (Arc::clone(self), socket.try_clone()?);
        // systemd passes sockets in blocking mode.
        socket.set_nonblocking(true)?;
        match protocol {
            Protocol::Udp => {
                tasks.spawn(server.receive(Arc::new(UdpSocket::from_std(socket.into())?)))
            }
            _ => tasks.spawn(server.accept(TcpListener::from_std(socket.into())?)),
        };
        Ok(())
    }

    /// Closes idle connections, and waits until all received queries have a response.
    pub async fn finish(&self) {
        self.is_exiting.send_replace(true);
        while !(self.pending.is_unused() && self.connections.is_unused()) {
            sleep(FINISH_POLL_INTERVAL).await;
        }
    }

    async fn receive(self: Arc<Self>, socket: Arc<UdpSocket>) {
        // One more byte reveals a message that is too large.
        let mut buffer = vec![0; MAX_QUERY + 1];
        loop {
            if let Ok((length, client)) = socket.recv_from(&mut buffer).await
                && let Some(response) = self.handle_datagram(&buffer[..length], client, &socket)
            {
                send(&socket, &response, client);
            }
        }
    }

    /// Returns the response, unless there is none or a task sends it later.
    fn handle_datagram(
        self: &Arc<Self>,
        bytes: &[u8],
        client: SocketAddr,
        socket: &Arc<UdpSocket>,
    ) -> Option<Vec<u8>> {
        let query = match self.parse(bytes, Protocol::Udp) {
            Ok(query) => query,
            Err(response) => return response,
        };
        if !self.is_member(client.ip()) {
            self.counters.count(Outcome::Refused);
            return Some(query.error(ResponseCode::Refused));
        }
        let pending = match self.resolver.respond(&query, client.ip()) {
            Ok(response) => return Some(response),
            Err(pending) => pending,
        };
        let Some(permit) = self.pending.acquire(client.ip()) else {
            self.counters.count(Outcome::Limited);
            return Some(query.error(ResponseCode::ServFail));
        };
        let (server, socket) = (Arc::clone(self), Arc::clone(socket));
        tokio::spawn(async move {
            send(
                &socket,
                &server.resolver.complete(&query, client.ip(), pending).await,
                client,
            );
            drop(permit);
        });
        None
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        loop {
            let Ok((connection, client)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            if !self.is_member(client.ip()) {
                self.counters.count(Outcome::Refused);
            } else if let Some(permit) = self.connections.acquire(client.ip()) {
                tokio::spawn(Arc::clone(&self).converse(connection, client.ip(), permit));
            } else {
                self.counters.count(Outcome::Limited);
            }
        }
    }

    /// Any error ends the connection.
    async fn converse(
        self: Arc<Self>,
        mut connection: TcpStream,
        client: IpAddr,
        _permit: Permit,
    ) -> io::Result<()> {
        connection.set_nodelay(true)?;
        let exit = async {
            let _ = self
                .is_exiting
                .subscribe()
                .wait_for(|is_exiting| *is_exiting)
                .await;
            sleep(LAST_QUERY_TIMEOUT).await;
        };
        let mut exit = std::pin::pin!(exit);
        loop {
            let bytes = tokio::select! {
                biased;
                () = &mut exit => return Ok(()),
                bytes = timeout(TRANSFER_TIMEOUT, stream::read(&mut connection, MAX_QUERY)) => bytes??,
            };
            let response = match self.parse(&bytes, Protocol::Tcp) {
                Ok(query) => match self.resolver.respond(&query, client) {
                    Ok(response) => response,
                    Err(pending) => self.resolver.complete(&query, client, pending).await,
                },
                Err(response) => response.ok_or(io::ErrorKind::InvalidData)?,
            };
            tokio::select! {
                biased;
                result = timeout(TRANSFER_TIMEOUT, stream::write(&mut connection, &response)) => result??,
                () = &mut exit => return Ok(()),
            }
            // A client that sends many queries at once takes turns with the others.
            tokio::task::yield_now().await;
        }
    }

    fn parse(&self, bytes: &[u8], protocol: Protocol) -> Result<Query, Option<Vec<u8>>> {
        Query::parse(bytes, protocol).inspect_err(|_| self.counters.count(Outcome::Malformed))
    }

    /// Whether the address is that of a container or a node. The overlay's guards drop forged addresses of the cluster CIDRs.
    fn is_member(&self, client: IpAddr) -> bool {
        self.cluster_cidrs
            .iter()
            .any(|range| range.contains(client))
            || client.is_loopback()
            || self.own_node.endpoints.borrow().contains(&client)
            || self
                .membership
                .borrow()
                .nodes
                .iter()
                .any(|node| node.endpoints.contains(&client))
    }
}

/// Never waits: a full buffer is a lost datagram, which the client repeats.
fn send(socket: &UdpSocket, response: &[u8], client: SocketAddr) {
    let _ = SockRef::from(socket).send_to(response, &client.into());
}
