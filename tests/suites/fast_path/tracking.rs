//! The conntrack entries of TCP connections that the kernel has seen only a few packets of.
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use etherparse::PacketBuilder;
use lab::inspect::sh;
use lab::overlay::{Cluster, Placed};
use lab::{Node, Result, wait};
use nix::sys::socket::{
    self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage,
};

use crate::fast_path::entries::{name_timeouts, wait_for_entry};
use crate::fast_path::traffic::{RoundTrips, Streams, TIMEOUT, start_cluster};

const PORT: u16 = 5432;

/// After 2 GiB, the sequence number of the RST seems to precede the last one that the kernel has
/// seen.
pub fn resets_close_entries_after_gigabytes() -> Result {
    let (cluster, pods) = start_cluster()?;
    let streams = open_fast(&cluster, &pods, PORT)?;
    streams.transfer(1, &vec![7; 1 << 20], 2200)?;
    for node in nodes(&cluster) {
        wait_for_entry(node, PORT, "ESTABLISHED", "established")?;
    }
    let error = streams.reset(1)?.read(&mut [0]).err().context("no error")?;
    ensure!(error.kind() == ErrorKind::ConnectionReset, "{error}");
    nodes(&cluster)
        .iter()
        .try_for_each(|node| wait_for_entry(node, PORT, "CLOSE", "close"))
}

/// The daemon is killed before it has corrected the entry. The next one does it, and follows the
/// connection.
pub fn idle_connections_keep_their_timeout_across_a_restart() -> Result {
    let (mut cluster, pods) = start_cluster()?;
    let streams = open_fast(&cluster, &pods, PORT)?;
    cluster.members[0].stop(true)?;
    let node = &cluster.members[0].node;
    let packets = netlink::conntrack::Tuple {
        source: pods[0].addresses[0],
        source_port: streams.0[0].local_addr()?.port(),
        destination: pods[2].addresses[0],
        destination_port: PORT,
    };
    // What the last packet before the first gap leaves in the entry.
    let uncorrected = netlink::conntrack::TcpChange {
        set_flags: netlink::conntrack::DATA_UNACKNOWLEDGED | netlink::conntrack::MAXACK_SET,
        ..Default::default()
    };
    node.run(|| netlink::conntrack::Handle::new()?.change_tcp(&packets, &uncorrected))?;
    streams.round_trip(b"without a daemon")?;
    wait_for_entry(node, PORT, "ESTABLISHED", "unacknowledged")?;
    cluster.members[0].start()?;
    for node in nodes(&cluster) {
        wait_for_entry(node, PORT, "ESTABLISHED", "established")?;
    }
    // The kernel refreshes the timeout with the packets of an idle connection too.
    cluster.members[0].stop(false)?;
    streams.round_trip(b"again")?;
    wait_for_entry(&cluster.members[0].node, PORT, "ESTABLISHED", "established")
}

pub fn stray_resets_and_silent_peers_are_recognised() -> Result {
    let (cluster, pods) = start_cluster()?;
    let node = &cluster.members[0].node;
    let streams = open_fast(&cluster, &pods, PORT)?;
    wait_for_entry(node, PORT, "ESTABLISHED", "established")?;
    send_reset(
        &pods[0],
        streams.0[0].local_addr()?,
        streams.0[0].peer_addr()?,
    )?;
    streams.round_trip(b"the server ignores it")?;
    for node in nodes(&cluster) {
        wait_for_entry(node, PORT, "ESTABLISHED", "established")?;
    }

    let silence = "nft 'table inet silent { chain c { type filter hook input priority 0; meta l4proto tcp drop; }; }'";
    sh(pods[2].pod.space(), silence)?;
    (&streams.0[0]).write_all(b"x")?;
    wait_for_entry(node, PORT, "ESTABLISHED", "max_retrans")?;
    sh(pods[2].pod.space(), "nft delete table inet silent")?;
    (&streams.0[1]).read_exact(&mut [0])?;
    wait_for_entry(node, PORT, "ESTABLISHED", "established")
}

/// The daemon handles reports in order, so it would offload the short connection before the busy one.
pub fn short_bursts_are_not_offloaded() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let open = |port| {
        let address = SocketAddr::new(pods[2].addresses[0], port);
        Streams::open(&pods[0].pod, address, &pods[2].pod, address)
    };
    let (short, busy) = (open(PORT)?, open(PORT + 1)?);
    (0..40).try_for_each(|_| short.round_trip(b"short"))?;
    busy.wait_until_fast(&member.node)?;
    let state = &member.status()?["fast_path"];
    ensure!(
        matches!(state["connections"].as_u64(), Some(0 | 1)),
        "{state}"
    );
    Ok(())
}

pub fn idle_connections_leave_the_fast_path_and_return() -> Result {
    let (cluster, pods) = start_cluster()?;
    let (member, streams) = (&cluster.members[0], open_fast(&cluster, &pods, PORT)?);
    for _ in 0..2 {
        wait::until(TIMEOUT, "a busy connection", || {
            streams.wait_until_fast(&member.node)?;
            ensure!(member.status()?["fast_path"]["connections"] == 1);
            Ok(())
        })?;
        let mut next = Instant::now();
        wait::until(TIMEOUT, "an idle connection", || {
            if next <= Instant::now() {
                streams.round_trip(b"calm").unwrap();
                next = Instant::now() + Duration::from_millis(400);
            }
            ensure!(member.status()?["fast_path"]["connections"] == 0);
            Ok(())
        })?;
        wait_for_entry(&member.node, PORT, "ESTABLISHED", "established")?;
    }
    let _client = streams.reset(1)?;
    wait_for_entry(&member.node, PORT, "CLOSE", "close")
}

/// A connection through VXLAN that uses the fast path on both nodes.
fn open_fast(cluster: &Cluster, pods: &[Placed], port: u16) -> Result<Streams> {
    nodes(cluster).into_iter().try_for_each(name_timeouts)?;
    let address = SocketAddr::new(pods[2].addresses[0], port);
    let streams = Streams::open(&pods[0].pod, address, &pods[2].pod, address)?;
    for node in nodes(cluster) {
        streams.wait_until_fast(node)?;
    }
    Ok(streams)
}

fn nodes(cluster: &Cluster) -> [&Node; 2] {
    [0, 2].map(|member| &cluster.members[member].node)
}

/// A RST with a sequence number that is right for one connection in four billion.
fn send_reset(pod: &Placed, from: SocketAddr, to: SocketAddr) -> Result {
    let (IpAddr::V4(source), IpAddr::V4(destination)) = (from.ip(), to.ip()) else {
        bail!("the first address of a pod is IPv4");
    };
    let mut packet = Vec::new();
    PacketBuilder::ipv4(source.octets(), destination.octets(), 64)
        .tcp(from.port(), to.port(), 1, 0)
        .rst()
        .write(&mut packet, &[])?;
    let raw = pod.pod.run(|| {
        socket::socket(
            AddressFamily::Inet,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::Raw,
        )
    })?;
    socket::sendto(
        raw.as_raw_fd(),
        &packet,
        &SockaddrStorage::from(to),
        MsgFlags::empty(),
    )?;
    Ok(())
}
