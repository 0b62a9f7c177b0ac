//! Sends a path query through the overlay and on the underlay at the same time, to find out which of them works.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use node_api::channel::path_query::{PathQuery, PathReply, QUERY_LENGTH};
use rand::TryRng;
use rand::rngs::SysRng;

/// The timeout of each attempt. Twice the expected round trip time is added.
const TIMEOUTS: [Duration; 2] = [Duration::from_millis(30), Duration::from_millis(120)];

/// The addresses between which a query is sent.
#[derive(Clone, Copy, Debug)]
pub struct AddressPair {
    /// An address of this node.
    pub local: IpAddr,
    /// An address of the queried node.
    pub remote: IpAddr,
}

/// The result of a query on one path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueryResult {
    /// No response arrived in time.
    #[default]
    Timeout,
    /// The kernel of the other node reports that no process listens on the port.
    NoDaemon,
    /// The response of the daemon.
    Reply(PathReply),
}

/// Sends a query between each pair of addresses, from the network namespace of the calling thread, and returns the results in
/// the same order. `rtt` is the expected round trip time.
pub fn query<const N: usize>(
    paths: [Option<AddressPair>; N],
    port: u16,
    query: &PathQuery,
    rtt: Duration,
) -> [QueryResult; N] {
    let id = SysRng.try_next_u64().unwrap_or_default();
    let bytes = query.encode(id);
    let sockets = paths.map(|addresses| connect(addresses?, port));
    let mut results = [QueryResult::Timeout; N];
    for timeout in TIMEOUTS {
        for (socket, result) in sockets.iter().zip(&results) {
            if let (Some(socket), QueryResult::Timeout) = (socket, result) {
                // An error has the same result as a lost packet.
                let _ = socket.send(&bytes);
            }
        }
        let deadline = Instant::now() + rtt * 2 + timeout;
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            let pending = sockets
                .iter()
                .zip(&results)
                .filter(|(_, result)| **result == QueryResult::Timeout);
            let mut descriptors: Vec<PollFd> = pending
                .filter_map(|(socket, _)| socket.as_ref())
                .map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN))
                .collect();
            if descriptors.is_empty() {
                return results;
            }
            let left = PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO);
            if poll(&mut descriptors, left).is_err() {
                break;
            }
            for (socket, result) in sockets.iter().zip(&mut results) {
                if let (Some(socket), QueryResult::Timeout) = (socket, &result) {
                    *result = receive(socket, id);
                }
            }
        }
    }
    results
}

fn connect(addresses: AddressPair, port: u16) -> Option<UdpSocket> {
    let socket = UdpSocket::bind((addresses.local, 0)).ok()?;
    socket
        .connect(SocketAddr::new(addresses.remote, port))
        .ok()?;
    socket.set_nonblocking(true).ok()?;
    Some(socket)
}

fn receive(socket: &UdpSocket, id: u64) -> QueryResult {
    let mut bytes = [0; QUERY_LENGTH];
    match socket.recv(&mut bytes) {
        Ok(length) => {
            PathReply::decode(&bytes[..length], id).map_or(QueryResult::Timeout, QueryResult::Reply)
        }
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => QueryResult::NoDaemon,
        Err(_) => QueryResult::Timeout,
    }
}
