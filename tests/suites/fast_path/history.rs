//! A random course of one connection.
use std::any::Any;
use std::io::Read;
use std::net::{Shutdown, SocketAddr, UdpSocket};
use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use lab::probe::uninterrupted;
use lab::{Pod, Random, Result};

use crate::fast_path::traffic::{Flow, Streams, TIMEOUT};

/// After this time, the kernel uses the longer timeout for a UDP flow.
const UDP_STREAM: Duration = Duration::from_millis(2100);

/// Sides are 0 for the client and 1 for the server.
#[derive(Clone, Copy, Debug)]
enum Step {
    RoundTrips {
        count: usize,
        bytes: usize,
    },
    /// In UDP, one datagram, which may be fragmented.
    Transfer {
        side: usize,
        bytes: usize,
    },
    Pause(Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The connection is one of UDP.
    Udp,
    Idle,
    /// The other side continues to send.
    HalfClose(usize),
    Close(usize),
    Reset(usize),
}

impl End {
    pub const ALL: [Self; 8] = [
        Self::Udp,
        Self::Idle,
        Self::HalfClose(0),
        Self::HalfClose(1),
        Self::Close(0),
        Self::Close(1),
        Self::Reset(0),
        Self::Reset(1),
    ];
}

#[derive(Clone, Debug)]
pub struct History {
    steps: Vec<Step>,
    end: End,
}

/// The pods of a connection, the address that the client connects to, and that on which the server
/// listens.
pub struct Parties<'a> {
    pub client: &'a Pod,
    pub to: SocketAddr,
    pub server: &'a Pod,
    pub address: SocketAddr,
}

/// What the last read has returned, and the sockets that must stay open.
pub type Outcome = (String, Box<dyn Any + Send>);

impl History {
    /// Most histories start busy, so that the rest uses the fast path.
    pub fn random(random: &mut Random, end: End) -> Self {
        let mut steps = Vec::new();
        if random.below(8) > 0 {
            steps.extend([
                Step::RoundTrips {
                    count: 150,
                    bytes: 1,
                },
                Step::Pause(Duration::from_millis(300)),
            ]);
        }
        let transfer_bits = if end == End::Udp { 13 } else { 24 };
        for _ in 0..1 + random.below(6) {
            steps.push(match random.below(5) {
                0 | 1 => Step::RoundTrips {
                    count: random.size(7),
                    bytes: random.size(12),
                },
                2 | 3 => Step::Transfer {
                    side: random.below(2),
                    bytes: random.size(transfer_bits),
                },
                _ => Step::Pause(Duration::from_millis(random.below(2500) as u64)),
            });
        }
        if end == End::Udp {
            steps.insert(0, Step::RoundTrips { count: 1, bytes: 1 });
            steps.push(Step::Pause(UDP_STREAM));
        }
        // With data in flight, the effect of a RST depends on the timing, also on the slow path.
        steps.push(Step::RoundTrips { count: 3, bytes: 1 });
        Self { steps, end }
    }

    /// Fails unless exactly the sent bytes arrive.
    pub fn play(&self, parties: &Parties<'_>) -> Result<Outcome> {
        if self.end == End::Udp {
            return self.play_udp(parties);
        }
        let streams = Streams::open(parties.client, parties.to, parties.server, parties.address)?;
        self.take_steps(|side, bytes| streams.transfer(side, bytes, 1))?;
        let read = |mut stream: &std::net::TcpStream| {
            format!(
                "{:?}",
                uninterrupted(|| stream.read(&mut [0])).map_err(|error| error.kind())
            )
        };
        let last_read = match self.end {
            End::Udp | End::Idle => String::new(),
            End::HalfClose(side) | End::Close(side) => {
                streams.0[side].shutdown(Shutdown::Write)?;
                let mut last_read = read(&streams.0[1 - side]);
                streams.transfer(1 - side, &pattern(1000), 100)?;
                if self.end == End::Close(side) {
                    streams.0[1 - side].shutdown(Shutdown::Write)?;
                    last_read += &read(&streams.0[side]);
                }
                last_read
            }
            End::Reset(side) => return Ok((read(&streams.reset(side)?), Box::new(()))),
        };
        Ok((last_read, Box::new(streams)))
    }

    fn play_udp(&self, parties: &Parties<'_>) -> Result<Outcome> {
        let server = parties.server.run(|| UdpSocket::bind(parties.address))?;
        server.set_read_timeout(Some(TIMEOUT))?;
        let client = Flow::new(parties.client, parties.to)?;
        client.0.send(&[])?;
        server.connect(uninterrupted(|| server.recv_from(&mut [0]))?.1)?;
        let sockets = [client.0, server];
        self.take_steps(|side, bytes| {
            let mut received = vec![0; bytes.len() + 1];
            sockets[side].send(bytes)?;
            let length = uninterrupted(|| sockets[1 - side].recv(&mut received))?;
            ensure!(received[..length] == *bytes, "other bytes have arrived");
            Ok(())
        })?;
        Ok((String::new(), Box::new(())))
    }

    fn take_steps(&self, transfer: impl Fn(usize, &[u8]) -> Result) -> Result {
        for step in &self.steps {
            match *step {
                Step::RoundTrips { count, bytes } => {
                    let bytes = pattern(bytes);
                    (0..2 * count).try_for_each(|turn| transfer(turn % 2, &bytes))?;
                }
                Step::Transfer { side, bytes } => transfer(side, &pattern(bytes))?,
                Step::Pause(time) => sleep(time),
            }
        }
        Ok(())
    }
}

/// Bytes whose period is a prime number, so that a lost or repeated segment changes what follows.
pub fn pattern(length: usize) -> Vec<u8> {
    let period: Vec<u8> = (0..251).collect();
    let mut bytes = period.repeat(length.div_ceil(period.len()));
    bytes.truncate(length);
    bytes
}
