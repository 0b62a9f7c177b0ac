//! Receives queries over UDP and TCP, and decides which clients are served.
//!
//! Each socket has a task, which answers UDP queries directly if this node knows the answer.
//! Queries that have to wait and TCP connections each get their own task, and need one of a limited
//! number of permits.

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
use tracing::debug;

use super::counters::{Outcome, QueryCounters};
use super::limit::ClientLimit;
use super::message::{InvalidQuery, MAX_QUERY, Query};
use super::resolver::{Resolution, Resolver};
use super::stream;
use crate::core::State;
use crate::membership::source::{Membership, OwnNode};

// Limits on pending UDP queries.
const MAX_PENDING_PER_CLIENT: usize = 256;
const MAX_PENDING: usize = 2048;
// The limits for TCP connections; each has one query in flight.
const MAX_CONNECTIONS_PER_CLIENT: usize = 32;
const MAX_CONNECTIONS: usize = 512;
/// The timeout for reading a whole query or writing a whole response over TCP, including any idle
/// time before it.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an accepted connection has left to deliver its query once the daemon is exiting.
const LAST_QUERY_TIMEOUT: Duration = Duration::from_millis(100);
/// The pause after a failure of accept(2), for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const FINISH_POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub struct Server {
    resolver: Resolver,
    cluster_cidrs: Vec<IpNetwork>,
    membership: watch::Receiver<Membership>,
    own_node: OwnNode,
    /// Counts pending UDP queries.
    pending: ClientLimit,
    connections: ClientLimit,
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
            pending: ClientLimit::new(MAX_PENDING_PER_CLIENT, MAX_PENDING),
            connections: ClientLimit::new(MAX_CONNECTIONS_PER_CLIENT, MAX_CONNECTIONS),
            counters: state.shared(),
            is_exiting: watch::Sender::default(),
        }
    }

    /// Spawns a task in `tasks` to serve a socket. Aborting it loses no queries, because pending
    /// ones have their own tasks.
    pub fn listen(
        self: &Arc<Self>,
        socket: &Socket,
        protocol: Protocol,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<()> {
        let server = Arc::clone(self);
        let socket = socket.try_clone()?;
        // systemd passes sockets in blocking mode.
        socket.set_nonblocking(true)?;
        if protocol == Protocol::Udp {
            let socket = UdpSocket::from_std(socket.into())?;
            tasks.spawn(server.receive_datagrams(Arc::new(socket)));
        } else {
            let listener = TcpListener::from_std(socket.into())?;
            tasks.spawn(server.accept_connections(listener));
        }
        Ok(())
    }

    /// Closes idle connections, and waits until all received queries have a response.
    pub async fn finish(&self) {
        self.is_exiting.send_replace(true);
        while !(self.pending.is_unused() && self.connections.is_unused()) {
            sleep(FINISH_POLL_INTERVAL).await;
        }
    }

    async fn receive_datagrams(self: Arc<Self>, socket: Arc<UdpSocket>) {
        // One more byte reveals a message that is too large.
        let mut buffer = vec![0; MAX_QUERY + 1];
        loop {
            let (length, client) = match socket.recv_from(&mut buffer).await {
                Ok(received) => received,
                Err(error) => {
                    debug!(%error, "cannot receive a DNS query");
                    continue;
                }
            };
            let response = self.handle_datagram(&buffer[..length], client, &socket);
            if let Some(response) = response {
                send(&socket, &response, client);
            }
        }
    }

    /// Returns the response to a datagram, or `None` if there is none or a task will send it later.
    fn handle_datagram(
        self: &Arc<Self>,
        bytes: &[u8],
        client: SocketAddr,
        socket: &Arc<UdpSocket>,
    ) -> Option<Vec<u8>> {
        let query = match self.parse(bytes, Protocol::Udp) {
            Ok(query) => query,
            Err(invalid) => return invalid.response,
        };
        if !self.is_in_cluster(client.ip()) {
            self.counters.count(Outcome::Refused);
            return Some(query.error(ResponseCode::Refused));
        }
        let awaited = match self.resolver.respond(&query, client.ip()) {
            Resolution::Ready(response) => return Some(response),
            Resolution::Pending(awaited) => awaited,
        };
        let Some(permit) = self.pending.acquire(client.ip()) else {
            self.counters.count(Outcome::Limited);
            return Some(query.error(ResponseCode::ServFail));
        };
        let server = Arc::clone(self);
        let socket = Arc::clone(socket);
        tokio::spawn(async move {
            let response = server.resolver.complete(&query, client.ip(), awaited).await;
            send(&socket, &response, client);
            drop(permit);
        });
        None
    }

    async fn accept_connections(self: Arc<Self>, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((connection, client)) => self.admit_connection(connection, client.ip()),
                Err(error) => {
                    debug!(%error, "cannot accept a connection for DNS");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Spawns a task for a connection, or closes it if the client is outside the cluster or has too
    /// many connections.
    fn admit_connection(self: &Arc<Self>, connection: TcpStream, client: IpAddr) {
        if !self.is_in_cluster(client) {
            self.counters.count(Outcome::Refused);
            return;
        }
        let Some(permit) = self.connections.acquire(client) else {
            self.counters.count(Outcome::Limited);
            return;
        };
        let server = Arc::clone(self);
        tokio::spawn(async move {
            // Unless the daemon is exiting, every connection ends with an error, usually because
            // the client closed it.
            let _ = server.serve_connection(connection, client).await;
            drop(permit);
        });
    }

    /// Answers the queries of a connection one by one, until any error occurs or the daemon exits.
    async fn serve_connection(&self, mut connection: TcpStream, client: IpAddr) -> io::Result<()> {
        connection.set_nodelay(true)?;
        let exit = async {
            let mut is_exiting = self.is_exiting.subscribe();
            // The server keeps the sender alive, so the wait cannot fail.
            let _ = is_exiting.wait_for(|is_exiting| *is_exiting).await;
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
                    Resolution::Ready(response) => response,
                    Resolution::Pending(awaited) => {
                        self.resolver.complete(&query, client, awaited).await
                    }
                },
                Err(invalid) => invalid.response.ok_or(io::ErrorKind::InvalidData)?,
            };
            tokio::select! {
                biased;
                result = timeout(TRANSFER_TIMEOUT, stream::write(&mut connection, &response)) => result??,
                () = &mut exit => return Ok(()),
            }
            // Don't let a client that pipelines many queries starve the others.
            tokio::task::yield_now().await;
        }
    }

    /// Parses a query, and counts an invalid one.
    fn parse(&self, bytes: &[u8], protocol: Protocol) -> Result<Query, InvalidQuery> {
        Query::parse(bytes, protocol).inspect_err(|_| self.counters.count(Outcome::Malformed))
    }

    /// Whether the address belongs to a container or a node. The overlay's guards drop packets with
    /// spoofed addresses from the cluster CIDRs.
    fn is_in_cluster(&self, client: IpAddr) -> bool {
        let mut cluster_cidrs = self.cluster_cidrs.iter();
        if cluster_cidrs.any(|cidr| cidr.contains(client)) {
            return true;
        }
        if client.is_loopback() || self.own_node.endpoints.borrow().contains(&client) {
            return true;
        }
        let membership = self.membership.borrow();
        let mut peers = membership.nodes.iter();
        peers.any(|peer| peer.endpoints.contains(&client))
    }
}

/// Sends a response without waiting.
fn send(socket: &UdpSocket, response: &[u8], client: SocketAddr) {
    // Treat a full buffer or any other error as a lost datagram: the client will retry.
    let _ = SockRef::from(socket).send_to(response, &client.into());
}
