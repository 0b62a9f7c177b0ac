//! Attempts to reach a server by TCP, UDP or SCTP from the calling thread's network namespace.
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use lab::failure::Failure;
use lab::probe::{exchange_sctp, uninterrupted};

/// A refused attempt ends immediately, so only a lost packet needs this time.
pub const TIMEOUT: Duration = Duration::from_secs(2);

/// What happened to an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Connected,
    /// Immediately, by a reset or an ICMP error.
    Refused,
    TimedOut,
    /// An error that the network does not cause, such as a port that is in use.
    Broken(ErrorKind),
}

impl From<io::Result<()>> for Outcome {
    fn from(result: io::Result<()>) -> Self {
        let Err(error) = result else {
            return Self::Connected;
        };
        match Failure::of_kind(error.kind()) {
            Some(Failure::TimedOut) => Self::TimedOut,
            Some(Failure::Refused | Failure::Closed | Failure::Unreachable) => Self::Refused,
            None => Self::Broken(error.kind()),
        }
    }
}

/// `protocol` is `TCP`, `UDP` or `SCTP`.
pub fn attempt(protocol: &str, to: SocketAddr) -> Outcome {
    let result = match protocol {
        "TCP" => TcpStream::connect_timeout(&to, TIMEOUT).map(drop),
        "UDP" => exchange_datagram(to),
        "SCTP" => exchange_sctp(to, TIMEOUT),
        _ => Err(io::Error::other("unknown protocol")),
    };
    result.into()
}

pub fn exchange_datagram(to: SocketAddr) -> io::Result<()> {
    let any: IpAddr = if to.is_ipv4() {
        [0; 4].into()
    } else {
        [0; 16].into()
    };
    // A random port could be that of an earlier attempt, whose connection this one would continue.
    static ATTEMPTS: AtomicU16 = AtomicU16::new(0);
    let port = 10_000 + ATTEMPTS.fetch_add(1, Ordering::Relaxed) % 20_000;
    let socket = UdpSocket::bind((any, port))?;
    socket.connect(to)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(b"x")?;
    uninterrupted(|| socket.recv(&mut [0])).map(drop)
}
