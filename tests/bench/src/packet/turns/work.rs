//! The kinds of traffic whose costs are compared, and the sockets that each needs on a path.
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use anyhow::ensure;
use lab::Result;

use super::nginx::Nginx;
use crate::packet::{TIMEOUT, TestPath, connect};

const MEGABYTE: usize = 1_000_000;
const CHUNK: usize = MEGABYTE / 4;
const RARE_PORTS: usize = 500;
const POOL_SIZE: u32 = 1000;
/// The shortest time between two round trips on a connection of the pool.
const IDLE_TIME: Duration = Duration::from_secs(1);
/// The sizes of a DNS query and its answer.
const QUERY: usize = 40;
const ANSWER: usize = 80;
const BUSY_ROUND_TRIPS: usize = 200;
const BUSY_PAUSE: Duration = Duration::from_micros(500);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// With one round trip, always to the same port.
    Connection,
    /// The same, to [`RARE_PORTS`] ports in turn.
    RareConnection,
    /// Of one byte, on a busy connection.
    RoundTrip,
    /// The same, on [`POOL_SIZE`] open connections in turn.
    IdleRoundTrip,
    /// A datagram from a new socket, and its answer.
    Query,
    Megabyte,
    /// A request to nginx on a new connection.
    Http,
    /// A request to nginx on a busy connection.
    HttpKeepAlive,
}

/// Does a work once. The calling thread must be in the client's network namespace.
pub type Operation = Box<dyn FnMut() -> Result>;

impl Work {
    pub const ALL: [Self; 8] = [
        Self::RoundTrip,
        Self::Megabyte,
        Self::Connection,
        Self::RareConnection,
        Self::IdleRoundTrip,
        Self::Query,
        Self::Http,
        Self::HttpKeepAlive,
    ];

    /// The last part of an id, and a description.
    pub fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Connection => ("connect", "short connection"),
            Self::RareConnection => ("rare", "rare connection"),
            Self::RoundTrip => ("trip", "busy round trip"),
            Self::IdleRoundTrip => ("idle", "round trip of an idle pool"),
            Self::Query => ("query", "UDP query"),
            Self::Megabyte => ("megabyte", "a megabyte of a stream"),
            Self::Http => ("nginx", "nginx request without keep-alive"),
            Self::HttpKeepAlive => ("nginx_keep_alive", "nginx request with keep-alive"),
        }
    }

    /// The number of measured operations in a burst.
    pub(super) fn burst(self) -> u32 {
        match self {
            Self::Connection | Self::RareConnection | Self::Http => 6,
            Self::IdleRoundTrip | Self::HttpKeepAlive => 12,
            Self::RoundTrip | Self::Query => 25,
            Self::Megabyte => 2,
        }
    }

    /// The pause after each round. Without it, a fast machine would make the idle pool busy.
    pub(super) fn pause(self) -> Option<Duration> {
        (self == Self::IdleRoundTrip).then(|| IDLE_TIME * (self.burst() + 1) / POOL_SIZE)
    }

    pub(super) fn needs_nginx(self) -> bool {
        matches!(self, Self::Http | Self::HttpKeepAlive)
    }

    /// Returns the operation, and the server if it is another process. The calling thread must be
    /// in the client's network namespace.
    pub(super) fn prepare(self, path: &TestPath) -> Result<(Operation, Option<Nginx>)> {
        Ok(match self {
            Self::Connection => (connections(path, 1)?, None),
            Self::RareConnection => (connections(path, RARE_PORTS)?, None),
            Self::RoundTrip => (busy_round_trips(path)?, None),
            Self::IdleRoundTrip => (idle_round_trips(path)?, None),
            Self::Query => (queries(path)?, None),
            Self::Megabyte => (megabytes(path)?, None),
            Self::Http => {
                let nginx = Nginx::start(path)?;
                (Box::new(nginx.single_requests()), Some(nginx))
            }
            Self::HttpKeepAlive => {
                let nginx = Nginx::start(path)?;
                let mut request = nginx.keep_alive_requests()?;
                make_busy(&mut request)?;
                (Box::new(request), Some(nginx))
            }
        })
    }
}

fn connections(path: &TestPath, ports: usize) -> Result<Operation> {
    let listeners = Listener::bind(path, ports)?;
    Ok(in_turn(listeners, |listener| {
        let mut ends = listener.accept(TcpStream::connect(listener.address)?)?;
        ends.round_trip()?;
        drop(ends.client);
        ensure!(
            ends.server.read(&mut [0])? == 0,
            "the connection has not ended"
        );
        Ok(())
    }))
}

fn busy_round_trips(path: &TestPath) -> Result<Operation> {
    let ends = Ends::busy(path)?;
    Ok(Box::new(move || ends.round_trip()))
}

fn idle_round_trips(path: &TestPath) -> Result<Operation> {
    let listener = Listener::bind(path, 1)?.remove(0);
    let pool = (0..POOL_SIZE).map(|_| listener.open());
    Ok(in_turn(pool.collect::<Result<_>>()?, Ends::round_trip))
}

fn queries(path: &TestPath) -> Result<Operation> {
    let server = path.to.run(|| UdpSocket::bind(path.listening()))?;
    server.set_read_timeout(Some(TIMEOUT))?;
    let address = path.destination(server.local_addr()?);
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    Ok(Box::new(move || {
        let mut message = [0; ANSWER];
        let client = UdpSocket::bind((any, 0))?;
        client.set_read_timeout(Some(TIMEOUT))?;
        client.send_to(&message[..QUERY], address)?;
        let (_, sender) = server.recv_from(&mut message)?;
        server.send_to(&message, sender)?;
        client.recv(&mut message)?;
        Ok(())
    }))
}

fn megabytes(path: &TestPath) -> Result<Operation> {
    let mut ends = Ends::busy(path)?;
    ends.client.set_nonblocking(true)?;
    let mut buffer = vec![0; CHUNK];
    Ok(Box::new(move || {
        let mut left = MEGABYTE;
        while left > 0 {
            let sent = match ends.client.write(&buffer[..left.min(CHUNK)]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                sent => sent?,
            };
            ends.server.read_exact(&mut buffer[..sent])?;
            left -= sent;
        }
        Ok(())
    }))
}

/// Each call of the result applies `operation` to the next item.
fn in_turn<T: 'static>(items: Vec<T>, operation: fn(&T) -> Result) -> Operation {
    let mut next = 0;
    Box::new(move || {
        next = (next + 1) % items.len();
        operation(&items[next])
    })
}

/// Sends enough packets for the fast path to take over the connection. The pauses let the daemons
/// run on a machine with one processor.
fn make_busy(mut round_trip: impl FnMut() -> Result) -> Result {
    for _ in 0..BUSY_ROUND_TRIPS {
        round_trip()?;
        thread::sleep(BUSY_PAUSE);
    }
    Ok(())
}

struct Listener {
    socket: TcpListener,
    /// Where the client reaches it.
    address: SocketAddr,
}

impl Listener {
    fn bind(path: &TestPath, ports: usize) -> Result<Vec<Self>> {
        let bind = |_| {
            let socket = TcpListener::bind(path.listening())?;
            let address = path.destination(socket.local_addr()?);
            Ok(Self { socket, address })
        };
        path.to.run(|| (0..ports).map(bind).collect())
    }

    /// A lasting connection, whose client has timeouts.
    fn open(&self) -> Result<Ends> {
        self.accept(connect(self.address)?)
    }

    fn accept(&self, client: TcpStream) -> Result<Ends> {
        let (server, _) = self.socket.accept()?;
        Ok(Ends { client, server })
    }
}

/// Both ends of a connection.
struct Ends {
    client: TcpStream,
    server: TcpStream,
}

impl Ends {
    fn busy(path: &TestPath) -> Result<Self> {
        let ends = Listener::bind(path, 1)?[0].open()?;
        make_busy(|| ends.round_trip())?;
        Ok(ends)
    }

    fn round_trip(&self) -> Result {
        for (mut from, mut to) in [(&self.client, &self.server), (&self.server, &self.client)] {
            from.write_all(&[1])?;
            to.read_exact(&mut [0])?;
        }
        Ok(())
    }
}
