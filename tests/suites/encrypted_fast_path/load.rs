//! Busy connections between two pods, and a host that forges their packets.
use std::io::{Read, Write};
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, Placed};
use lab::{Node, Result, Space, repeat_during, wait};

use crate::fast_path::traffic::{Streams, counters};

/// The port of both ends of the UDP connections.
pub const PORT: u16 = 7000;
pub const FORGED: &[u8] = b"a forged datagram";
const GENUINE: &[u8] = b"genuine";
const INTERVAL: Duration = Duration::from_millis(20);
/// The steps that outlast a cached path.
const LIFETIME_STEPS: u64 = 75;

/// A UDP connection for each family, and a TCP connection. In each step, all ends send without
/// waiting for the other one, so a fault silences none of the UDP senders.
pub struct Load {
    sockets: Vec<UdpSocket>,
    streams: Streams,
    steps: AtomicU64,
    /// The genuine datagrams that each socket has received.
    received: Vec<AtomicU64>,
    forged: AtomicU64,
}

/// The counters of a [`Load`] and of the bridges at one time.
struct Sample {
    steps: u64,
    received: Vec<u64>,
    bridged: u64,
}

impl Load {
    pub fn new(client: &Placed, server: &Placed) -> Result<Self> {
        let mut sockets = Vec::new();
        for (from, to) in [(client, server), (server, client)] {
            for (own, other) in from.addresses.iter().zip(&to.addresses) {
                sockets.push(connect(
                    from.pod.space(),
                    (*own, PORT).into(),
                    (*other, PORT).into(),
                )?);
            }
        }
        let address = (server.addresses[0], PORT).into();
        let streams = Streams::open(&client.pod, address, &server.pod, address)?;
        for end in &streams.0 {
            end.set_nonblocking(true)?;
        }
        Ok(Self {
            received: sockets.iter().map(|_| AtomicU64::new(0)).collect(),
            sockets,
            streams,
            steps: AtomicU64::new(0),
            forged: AtomicU64::new(0),
        })
    }

    /// Keeps the connections busy while `body` runs.
    pub fn during(&self, body: impl FnOnce() -> Result) -> Result {
        repeat_during(|| self.step(), body)
    }

    /// Faults make calls fail, so only what arrives counts.
    fn step(&self) -> Result {
        let mut buffer = [0; 1024];
        for (socket, received) in self.sockets.iter().zip(&self.received) {
            drop(socket.send(GENUINE));
            while let Ok(length) = socket.recv(&mut buffer) {
                let is_genuine = buffer[..length] == *GENUINE;
                let counter = if is_genuine { received } else { &self.forged };
                counter.fetch_add(1, Ordering::Relaxed);
            }
        }
        for mut end in &self.streams.0 {
            drop(end.write(GENUINE));
            drop(end.read(&mut buffer));
        }
        self.steps.fetch_add(1, Ordering::Relaxed);
        thread::sleep(INTERVAL);
        Ok(())
    }

    /// The number of forged datagrams that have reached a pod.
    pub fn forged(&self) -> u64 {
        self.forged.load(Ordering::Relaxed)
    }

    /// Waits until all paths that are cached now have expired.
    pub fn outlast_cache(&self) -> Result {
        self.wait_for_steps(LIFETIME_STEPS)
    }

    /// Waits until all connections work, and bypass the bridge of each node.
    pub fn wait_until_fast(&self, cluster: &Cluster) -> Result {
        wait::until(wait::TIMEOUT, "fast path for all connections", || {
            let frames = self.bridged_per_step(cluster)?;
            ensure!(frames == 0, "{frames} frames are bridged in each step");
            Ok(())
        })
    }

    /// Waits until all connections work, and cross the bridge of each node in both directions.
    pub fn wait_until_slow(&self, cluster: &Cluster) -> Result {
        wait::until(wait::TIMEOUT, "slow path for all connections", || {
            // Six packets cross two bridges; the edges of the sample can cut some off.
            let frames = self.bridged_per_step(cluster)?;
            ensure!(
                frames >= 11,
                "only {frames} frames are bridged in each step"
            );
            Ok(())
        })
    }

    /// The frames on all bridges in an average step, rounded down. Fails if datagrams do not
    /// arrive.
    fn bridged_per_step(&self, cluster: &Cluster) -> Result<u64> {
        const STEPS: u64 = 25;
        let before = self.sample(cluster)?;
        self.wait_for_steps(STEPS)?;
        let after = self.sample(cluster)?;
        for (old, new) in before.received.iter().zip(&after.received) {
            let count = new - old;
            ensure!(
                count > STEPS / 2,
                "{count} of {STEPS} datagrams have arrived"
            );
        }
        Ok((after.bridged - before.bridged) / (after.steps - before.steps))
    }

    fn sample(&self, cluster: &Cluster) -> Result<Sample> {
        let mut bridged = 0;
        for member in &cluster.members {
            bridged += counters(&member.node, "cbr0")?.iter().sum::<u64>();
        }
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Ok(Sample {
            steps: read(&self.steps),
            received: self.received.iter().map(read).collect(),
            bridged,
        })
    }

    fn wait_for_steps(&self, count: u64) -> Result {
        let end = self.steps.load(Ordering::Relaxed) + count;
        wait::until(wait::TIMEOUT, "steps of the load", || {
            let steps = self.steps.load(Ordering::Relaxed);
            ensure!(steps >= end, "{steps} of {end}");
            Ok(())
        })
    }
}

/// A host on n1's switch that sends plain datagrams of a [`Load`]'s UDP connections to the client.
/// They have the hop limit of the genuine ones.
pub struct Forger {
    sockets: Vec<UdpSocket>,
    _host: Node,
}

impl Forger {
    pub fn new(cluster: &Cluster, client: &Placed, server: &Placed) -> Result<Self> {
        let host = Node::new("forger")?;
        cluster.fabric.join(&host, 1, 66)?;
        // ARP requests must not have a pod's address, which a capture would take for a leak.
        sh(
            host.space(),
            "sysctl -qw net.ipv4.conf.all.arp_announce=2 net.ipv4.ip_default_ttl=63 \
             net.ipv6.conf.eth0.hop_limit=63 net.ipv6.ip_nonlocal_bind=1",
        )?;
        let mut sockets = Vec::new();
        let ends = server.addresses.iter().zip(&client.addresses);
        for ((from, to), node) in ends.zip(["192.0.1.11", "fd00:1::11"]) {
            let script = format!("ip address add {from} dev lo; ip route add {to} via {node}");
            sh(host.space(), &script)?;
            sockets.push(connect(
                host.space(),
                (*from, PORT).into(),
                (*to, PORT).into(),
            )?);
        }
        Ok(Self {
            sockets,
            _host: host,
        })
    }

    /// Sends datagrams while `body` runs.
    pub fn during(&self, body: impl FnOnce() -> Result) -> Result {
        let step = || {
            for socket in &self.sockets {
                drop(socket.send(FORGED));
            }
            thread::sleep(INTERVAL);
            Ok(())
        };
        repeat_during(step, body)
    }
}

fn connect(space: &Space, from: SocketAddr, to: SocketAddr) -> Result<UdpSocket> {
    let socket = space.run(|| UdpSocket::bind(from))?;
    socket.connect(to)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}
