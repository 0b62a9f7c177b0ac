//! The shortcuts bypass queues, but no packet overtakes an earlier one of its connection.
use std::net::{SocketAddr, UdpSocket};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::NODES;
use lab::probe::uninterrupted;
use lab::{Result, Space};
use nix::sched::{CpuSet, sched_getcpu, sched_setaffinity};
use nix::unistd::Pid;

use crate::fast_path::traffic::{
    Flow, RoundTrips, TIMEOUT, first_port, skips_ports, start_cluster,
};

const BURST: u8 = 20;

/// The first datagram of each burst is longer than all earlier ones, so it takes the slow path; the last one has two fragments.
/// n2 has a direct path to n1, and n3 uses VXLAN.
pub fn bursts_keep_their_order_behind_a_slow_packet() -> Result {
    let (cluster, pods) = start_cluster()?;
    for receiver in [1, 2] {
        let (node, (_, underlay, _)) = (&cluster.members[receiver].node, NODES[receiver]);
        let gate = Gate {
            router: cluster.fabric.space(),
            link: node.name(),
            behind: SocketAddr::new(underlay[0].parse()?, 9),
        };
        for address in &pods[receiver].addresses {
            let server = pods[receiver].pod.run(|| UdpSocket::bind((*address, 0)))?;
            server.set_read_timeout(Some(TIMEOUT))?;
            let client = Flow::new(&pods[0].pod, server.local_addr()?)?;
            server.connect(client.0.local_addr()?)?;
            let pair = Pair(client, server);
            for longest in [400, 800, 1200, 2000] {
                pair.wait_until_seen(node, &first_port(node)?, [true, !skips_ports()?])?;
                gate.close()?;
                pods[0].pod.run(|| pair.send_burst(longest))?;
                gate.open()?;
                let numbers = (0..BURST).map(|_| Ok(receive(&pair.1)?[0]));
                let numbers = numbers.collect::<Result<Vec<_>>>()?;
                ensure!(numbers.is_sorted(), "to {address}: {numbers:?}");
            }
        }
    }
    Ok(())
}

/// Collects the packets for a node, which then gets all of them in one poll, as from a network card.
struct Gate<'a> {
    router: &'a Space,
    link: &'a str,
    behind: SocketAddr,
}

impl Gate<'_> {
    /// The first datagram takes the tokens, and the second one waits at the head of the queue.
    fn close(&self) -> Result {
        self.limit("rate 1kbit burst 1600")?;
        self.send()?;
        self.send()
    }

    /// The kernel looks at the queue again for the next packet.
    fn open(&self) -> Result {
        self.limit("rate 10gbit burst 1mb")?;
        self.send()
    }

    fn limit(&self, rate: &str) -> Result {
        let script = format!(
            "tc qdisc replace dev {} root handle 1: tbf {rate} limit 1mb",
            self.link
        );
        sh(self.router, &script).map(drop)
    }

    fn send(&self) -> Result {
        let socket = self.router.run(|| UdpSocket::bind("0.0.0.0:0"))?;
        socket.send_to(&[0; 1400], self.behind)?;
        Ok(())
    }
}

/// A client and its server.
struct Pair(Flow, UdpSocket);

impl Pair {
    /// Binds the calling thread to its processor: each has its own queue for the packets of a veth pair.
    fn send_burst(&self, longest: usize) -> Result {
        let mut processor = CpuSet::new();
        processor.set(sched_getcpu()?)?;
        sched_setaffinity(Pid::from_raw(0), &processor)?;
        for number in 0..BURST {
            let length = if number == 0 { longest } else { 64 };
            self.0.0.send(&vec![number; length])?;
        }
        Ok(())
    }
}

impl RoundTrips for Pair {
    fn round_trip(&self, bytes: &[u8]) -> Result {
        self.0.0.send(bytes)?;
        self.1.send(&receive(&self.1)?)?;
        ensure!(receive(&self.0.0)? == bytes, "the echo differs");
        Ok(())
    }
}

fn receive(socket: &UdpSocket) -> Result<Vec<u8>> {
    let mut bytes = [0; 1500];
    let length = uninterrupted(|| socket.recv(&mut bytes)).context("no datagram")?;
    Ok(bytes[..length].to_vec())
}
