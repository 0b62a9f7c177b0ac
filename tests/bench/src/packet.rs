//! Latency and throughput between pods. Both ends are pinned to one CPU, and so is the kernel's
//! work for their packets. The results therefore contain the cost of the complete path, also on
//! machines with few CPUs.
pub mod busy_pod;
pub mod docker;
pub mod egress;
pub mod encrypted;
mod flannel;
pub mod k3s;
mod kube_proxy;
pub mod networks;
mod paths;
pub mod relayed;
mod services;
mod sides;
pub mod turns;
pub mod unencrypted;
pub mod workloads;

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use lab::overlay::Member;
use lab::{Result, Space};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;

pub use self::paths::cable;
use crate::times::Times;

/// Round trips in a round, after the same number for warming up.
const TURNS: usize = 500;
const CONNECTIONS: usize = 100;
/// After this time, a packet is considered lost.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A path between two namespaces.
#[derive(Clone)]
pub struct TestPath {
    pub name: &'static str,
    pub from: Space,
    pub to: Space,
    pub address: IpAddr,
    /// The ClusterIP to which the client connects instead.
    pub service: Option<IpAddr>,
}

impl TestPath {
    /// Round trips of 64 bytes.
    pub fn udp(&self, times: &mut Times) -> Result {
        let echo = self.to.run(|| UdpSocket::bind(self.listening()))?;
        let address = self.destination(echo.local_addr()?);
        let echoing = self.far_end(move || -> std::io::Result<()> {
            let mut bytes = [0; 64];
            loop {
                match echo.recv_from(&mut bytes)? {
                    (0, _) => return Ok(()),
                    (length, from) => echo.send_to(&bytes[..length], from)?,
                };
            }
        });
        let any: SocketAddr = ([0; 4], 0).into();
        self.near_end(|| -> Result {
            let socket = UdpSocket::bind(any)?;
            socket.connect(address)?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            let mut bytes = [1; 64];
            for turn in 0..2 * TURNS {
                let start = Instant::now();
                socket.send(&bytes)?;
                socket.recv(&mut bytes)?;
                if turn >= TURNS {
                    times.push(start.elapsed());
                }
            }
            socket.send(&[]).map(drop).map_err(Into::into)
        })?;
        joined(echoing)
    }

    /// Round trips of one byte on one connection.
    pub fn tcp(&self, times: &mut Times) -> Result {
        let (address, echoing) = self.echo_connections(1)?;
        self.near_end(|| -> Result {
            let mut stream = connect(address)?;
            for turn in 0..2 * TURNS {
                let start = Instant::now();
                exchange(&mut stream)?;
                if turn >= TURNS {
                    times.push(start.elapsed());
                }
            }
            Ok(())
        })?;
        joined(echoing)
    }

    /// Connections with one round trip of one byte each.
    pub fn connections(&self, times: &mut Times) -> Result {
        let (address, echoing) = self.echo_connections(CONNECTIONS)?;
        self.near_end(|| -> Result {
            for _ in 0..CONNECTIONS {
                let start = Instant::now();
                exchange(&mut connect(address)?)?;
                times.push(start.elapsed());
            }
            Ok(())
        })?;
        joined(echoing)
    }

    fn echo_connections(
        &self,
        count: usize,
    ) -> Result<(SocketAddr, JoinHandle<std::io::Result<()>>)> {
        let listener = self.to.run(|| TcpListener::bind(self.listening()))?;
        let address = self.destination(listener.local_addr()?);
        let echoing = self.far_end(move || {
            for _ in 0..count {
                let (mut stream, _) = listener.accept()?;
                stream.set_nodelay(true)?;
                let mut byte = [0];
                while stream.read(&mut byte)? == 1 {
                    stream.write_all(&byte)?;
                }
            }
            Ok(())
        });
        Ok((address, echoing))
    }

    /// The address to which a server binds.
    fn listening(&self) -> SocketAddr {
        let port = self.service.map_or(0, |_| services::TARGET_PORT);
        SocketAddr::new(self.address, port)
    }

    /// The address at which the client reaches a server.
    fn destination(&self, server: SocketAddr) -> SocketAddr {
        self.service
            .map_or(server, |address| SocketAddr::new(address, services::PORT))
    }

    fn near_end<T: Send>(&self, f: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        self.from.run(|| {
            pin()?;
            f()
        })
    }

    fn far_end<T: Send + 'static>(
        &self,
        f: impl FnOnce() -> std::io::Result<T> + Send + 'static,
    ) -> JoinHandle<std::io::Result<T>> {
        self.to.spawn(|| {
            pin()?;
            f()
        })
    }
}

/// Pins the calling thread to the last CPU. The kernel processes its packets on the same CPU.
pub fn pin() -> std::io::Result<()> {
    let count = std::thread::available_parallelism()?.get();
    let mut set = CpuSet::new();
    set.set(count - 1)?;
    Ok(sched_setaffinity(Pid::from_raw(0), &set)?)
}

pub fn cpu_time(members: &[Member]) -> Result<Duration> {
    members
        .iter()
        .map(|member| Ok(member.running()?.work()?.cpu))
        .sum()
}

fn connect(address: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

fn exchange(stream: &mut TcpStream) -> std::io::Result<()> {
    stream.write_all(&[1])?;
    stream.read_exact(&mut [0])
}

fn joined<T>(thread: JoinHandle<std::io::Result<T>>) -> Result<T> {
    let ended = thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    Ok(ended?)
}
