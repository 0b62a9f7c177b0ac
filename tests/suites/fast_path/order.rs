//! The fast path bypasses queues, but no packet overtakes an earlier one of its connection.
use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::{Context, ensure};
use lab::inspect::{has_tcx, sh};
use lab::overlay::{Cluster, NODES, Placed};
use lab::probe::uninterrupted;
use lab::{Node, Pod, Result};
use nix::sched::{CpuSet, sched_getcpu, sched_setaffinity};
use nix::unistd::Pid;

use crate::fast_path::gate::Gate;
use crate::fast_path::traffic::{Flow, RoundTrips, TIMEOUT, start_cluster};

const BURST: u8 = 20;

/// The first datagram of each burst is longer than all earlier ones, so it takes the slow path; the
/// last one has two fragments. n2 has a direct path to n1, and n3 uses VXLAN.
pub fn bursts_keep_their_order_behind_a_slow_packet() -> Result {
    let (cluster, pods) = start_cluster()?;
    for (receiver, uses_vxlan) in [(1, false), (2, true)] {
        let (node, (_, underlay, _)) = (&cluster.members[receiver].node, NODES[receiver]);
        let gate = Gate {
            space: cluster.fabric.space(),
            link: node.name(),
            behind: SocketAddr::new(underlay[0].parse()?, 9),
        };
        for address in &pods[receiver].addresses {
            let pair = Pair::new(&pods[0].pod, &pods[receiver].pod, *address)?;
            for longest in [400, 800, 1200, 2000] {
                // Direct paths need tcx for the fast path.
                if uses_vxlan || has_tcx()? {
                    pair.wait_until_fast(node)?;
                } else {
                    pair.ensure_slow(node)?;
                }
                if uses_vxlan {
                    pair.wait_for_shortcut(node)?;
                }
                pair.check_burst(&pods[0].pod, &gate, 0, longest)?;
            }
        }
    }
    Ok(())
}

pub fn fragments_keep_their_place_in_a_burst() -> Result {
    let (cluster, pods) = start_cluster()?;
    check_bursts_with_fragments(&cluster, &pods, Pair::wait_until_fast)
}

/// A counter keeps the connection from the fast path.
pub fn shortcut_keeps_packet_order_without_offloading() -> Result {
    let (cluster, pods) = start_cluster()?;
    for member in &cluster.members {
        sh(
            member.node.space(),
            "nft 'table inet t { chain c { type filter hook forward priority 0; counter; }; }'",
        )?;
    }
    check_bursts_with_fragments(&cluster, &pods, Pair::ensure_slow)
}

/// The long datagram in the middle of a burst is fragmented, by the pod or as a VXLAN packet by the
/// router, so it needs the VXLAN device. The others take the shortcut. `confirm_path` precedes each
/// burst.
fn check_bursts_with_fragments(
    cluster: &Cluster,
    pods: &[Placed],
    confirm_path: fn(&Pair, &Node) -> Result,
) -> Result {
    let [sender, receiver] = [0, 2].map(|number| &cluster.members[number].node);
    let (client, router, (_, underlay, _)) = (&pods[0].pod, cluster.fabric.space(), NODES[2]);
    sh(
        router,
        &format!("ip route add {} dev sw2 mtu 1400", underlay[0]),
    )?;
    let behind = SocketAddr::new(underlay[0].parse()?, 9);
    let gates = [
        (
            sender,
            Gate {
                space: client.space(),
                link: "eth0",
                behind,
            },
        ),
        (
            receiver,
            Gate {
                space: router,
                link: receiver.name(),
                behind,
            },
        ),
    ];
    for address in &pods[2].addresses {
        let pair = Pair::new(client, &pods[2].pod, *address)?;
        for (node, gate) in &gates {
            for longest in [1350, 2000] {
                confirm_path(&pair, node)?;
                pair.wait_for_shortcut(node)?;
                pair.check_burst(client, gate, BURST / 2, longest)?;
            }
        }
    }
    Ok(())
}

/// A client and its server.
struct Pair(Flow, UdpSocket);

impl Pair {
    fn new(client: &Pod, server: &Pod, address: IpAddr) -> Result<Self> {
        let server = server.run(|| UdpSocket::bind((address, 0)))?;
        server.set_read_timeout(Some(TIMEOUT))?;
        let client = Flow::new(client, server.local_addr()?)?;
        server.connect(client.0.local_addr()?)?;
        Ok(Self(client, server))
    }

    /// The datagram at `position` has the length `longest`.
    fn check_burst(&self, client: &Pod, gate: &Gate<'_>, position: u8, longest: usize) -> Result {
        gate.close()?;
        client.run(|| self.send_burst(position, longest))?;
        gate.open()?;
        let numbers = (0..BURST)
            .map(|_| Ok(receive(&self.1)?[0]))
            .collect::<Result<Vec<_>>>()?;
        ensure!(
            numbers.is_sorted(),
            "{longest} bytes to {:?} behind {}: {numbers:?}",
            self.1,
            gate.link
        );
        Ok(())
    }

    /// Binds the calling thread to its processor: each has its own queue for the packets of a veth
    /// pair.
    fn send_burst(&self, position: u8, longest: usize) -> Result {
        let mut processor = CpuSet::new();
        processor.set(sched_getcpu()?)?;
        sched_setaffinity(Pid::from_raw(0), &processor)?;
        for number in 0..BURST {
            let length = if number == position { longest } else { 64 };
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
