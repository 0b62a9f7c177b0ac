//! Sends a path query through the overlay and on the underlay at the same time, to find out which
//! of them works.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use node_api::channel::Kind;
use node_api::channel::path_query::{PathQuery, PathReply, QUERY_LENGTH};
use rand::TryRng;
use rand::rngs::SysRng;
use socket2::{Domain, Socket, Type};

/// The timeout of each attempt. Twice the expected round trip time is added.
const TIMEOUTS: [Duration; 2] = [Duration::from_millis(30), Duration::from_millis(120)];

/// The timeouts of the extra attempts if the query has a port. Only the reply can distinguish a
/// firewall's reset from a closed port, so it is worth retrying: a busy node drops queries.
const PORT_TIMEOUTS: [Duration; 2] = [Duration::from_millis(350), Duration::from_millis(500)];

/// The timeout for a TCP handshake. Twice the expected round trip time is added.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
pub struct AddressPair {
    pub local: IpAddr,
    pub remote: IpAddr,
}

/// The result of a query on one path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueryResult {
    #[default]
    Timeout,
    /// The query got no response, but the peer's kernel responds to a TCP handshake.
    SilentDaemon,
    /// The peer's kernel reports that no process is listening on the port.
    NoDaemon,
    /// The response lacks fields that every supported release sends.
    TooOld,
    Reply(PathReply),
}

/// Sends a query between each pair of addresses, from the network namespace of the calling thread,
/// and returns the results in the same order. `rtt` is the expected round trip time.
pub fn query<const N: usize>(
    paths: [Option<AddressPair>; N],
    port: u16,
    query: &PathQuery,
    rtt: Duration,
) -> [QueryResult; N] {
    // The id only tells replies apart, and each socket is new, so 0 also works if there are no
    // random numbers.
    let id = SysRng.try_next_u64().unwrap_or_default();
    let bytes = query.encode(id);
    let mut queries = paths.map(|addresses| QueryOnPath {
        // `connect` fails if the node lacks the local address or a route. Treat that like a lost
        // query.
        socket: addresses.and_then(|addresses| connect(addresses, port).ok()),
        result: QueryResult::Timeout,
    });
    let extra_attempts = query.tcp_port.into_iter().flat_map(|_| PORT_TIMEOUTS);
    for timeout in TIMEOUTS.into_iter().chain(extra_attempts) {
        for socket in queries.iter().filter_map(QueryOnPath::waiting_socket) {
            // Treat a send error like a lost packet.
            let _ = socket.send(&bytes);
        }
        collect_results(&mut queries, id, Instant::now() + rtt * 2 + timeout);
    }
    queries.map(|query| query.result)
}

/// Whether the peer's kernel accepts or refuses a TCP connection to `port`. Either response shows
/// that the path works.
///
/// A query alone often cannot show this. If the peer's daemon is down, its kernel sends only one
/// ICMP error per second, and our own daemon's probes use that up. TCP resets have no such limit.
pub fn kernel_responds(addresses: AddressPair, port: u16, rtt: Duration) -> bool {
    match handshake(addresses, port, rtt * 2 + HANDSHAKE_TIMEOUT) {
        Ok(()) => true,
        Err(error) => error.kind() == ErrorKind::ConnectionRefused,
    }
}

/// Opens a TCP connection, and closes it again.
fn handshake(addresses: AddressPair, port: u16, timeout: Duration) -> io::Result<()> {
    let local = SocketAddr::new(addresses.local, 0);
    let remote = SocketAddr::new(addresses.remote, port);
    let socket = Socket::new(Domain::for_address(remote), Type::STREAM, None)?;
    socket.bind(&local.into())?;
    socket.connect_timeout(&remote.into(), timeout)
}

struct QueryOnPath {
    /// `None` if the path cannot be queried.
    socket: Option<UdpSocket>,
    /// [`QueryResult::Timeout`] until something arrives.
    result: QueryResult,
}

impl QueryOnPath {
    /// The socket, as long as the query has no result.
    fn waiting_socket(&self) -> Option<&UdpSocket> {
        if self.result == QueryResult::Timeout {
            self.socket.as_ref()
        } else {
            None
        }
    }
}

/// Stores the responses to the query `id`, until each query has a result or the deadline has
/// passed.
fn collect_results(queries: &mut [QueryOnPath], id: u64, deadline: Instant) {
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        let mut descriptors: Vec<PollFd> = queries
            .iter()
            .filter_map(QueryOnPath::waiting_socket)
            .map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN))
            .collect();
        if descriptors.is_empty() {
            return;
        }
        let left = PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX);
        let polled = poll(&mut descriptors, left);
        if polled.is_err() {
            // An error, such as EINTR, ends this attempt as its timeout would.
            return;
        }
        for query in queries.iter_mut() {
            if let Some(socket) = query.waiting_socket() {
                query.result = receive(socket, id);
            }
        }
    }
}

/// Opens a non-blocking socket and connects it, so that the kernel reports ICMP errors to it.
fn connect(addresses: AddressPair, port: u16) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((addresses.local, 0))?;
    socket.connect(SocketAddr::new(addresses.remote, port))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Reads one datagram without waiting. Returns [`QueryResult::Timeout`] unless it is a reply to
/// query `id`, or an ICMP error shows that the port is closed.
fn receive(socket: &UdpSocket, id: u64) -> QueryResult {
    let mut bytes = [0; QUERY_LENGTH];
    match socket.recv(&mut bytes) {
        Ok(length) => interpret(&bytes[..length], id),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => QueryResult::NoDaemon,
        // Either nothing has arrived yet, or an ICMP error says that the node is unreachable, which
        // we treat as a lost query.
        Err(_) => QueryResult::Timeout,
    }
}

fn interpret(datagram: &[u8], id: u64) -> QueryResult {
    if !datagram.starts_with(&Kind::PathReply.header(id)) {
        return QueryResult::Timeout;
    }
    PathReply::decode(datagram, id).map_or(QueryResult::TooOld, QueryResult::Reply)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn reply_without_its_last_field_is_from_a_daemon_that_is_too_old() {
        let reply = [Kind::PathReply.header(7), vec![0; 7]].concat();
        assert!(matches!(interpret(&reply, 7), QueryResult::Reply(_)));
        assert_eq!(interpret(&reply[..reply.len() - 1], 7), QueryResult::TooOld);
        assert_eq!(interpret(&reply, 8), QueryResult::Timeout);
    }

    #[test]
    fn query_with_a_port_is_repeated_for_a_busy_node() {
        let local = IpAddr::from(Ipv4Addr::LOCALHOST);
        let remote = local;
        for (tcp_port, attempts) in [(None, 2), (Some(80), 4)] {
            let node = UdpSocket::bind((remote, 0)).unwrap();
            let port = node.local_addr().unwrap().port();
            let packet = PathQuery {
                src: local,
                dst: remote,
                is_vxlan: false,
                tcp_port,
            };
            let paths = [Some(AddressPair { local, remote })];
            let results = query(paths, port, &packet, Duration::ZERO);
            assert_eq!(results, [QueryResult::Timeout]);

            node.set_nonblocking(true).unwrap();
            let received = std::iter::from_fn(|| node.recv(&mut [0; QUERY_LENGTH]).ok());
            assert_eq!(received.count(), attempts);
        }
    }
}
