//! Plays an outsider who sends unencrypted packets that claim to come from a pod on another node.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, bail};
use etherparse::PacketBuilder;
use ipnetwork::IpNetwork;
use lab::overlay::Placed;
use lab::probe::Tap;
use lab::{Fabric, Result, Space, inspect};

pub const FORGED: &[u8] = b"a forged datagram";
/// The number of kinds of forged packet: routed directly and inside VXLAN, each for IPv4 and IPv6.
pub const KINDS: usize = 4;
const STRANGER: [u8; 6] = [2, 0, 0, 0, 0, 66];
const VXLAN_HEADER: &[u8] = b"\x08\0\0\0\0\0\x01\0";
const VXLAN_PORT: u16 = 8472;
const SOURCE_PORT: u16 = 50_000;
const HOP_LIMIT: u8 = 63;
/// How long to wait for a forged packet. This can be short, because the kernel usually delivers a
/// frame before `send` returns.
const DELIVERY_TIMEOUT: Duration = Duration::from_millis(300);

/// Injects one forged packet of each of the [`KINDS`] into the uplink of the node that runs the pod
/// `to`. The packets claim to come from the pod `from` and its node. Returns how many reach `to`.
pub fn count_admitted(fabric: &Fabric, from: &Placed, to: &Placed) -> Result<usize> {
    let (sender, receiver) = (from.pod.node().space(), to.pod.node().space());
    let socket = to.pod.run(|| UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)))?;
    socket.set_read_timeout(Some(DELIVERY_TIMEOUT))?;
    let port = socket.local_addr()?.port();
    let (uplink, vtep) = (mac(receiver, "eth0")?, mac(receiver, "vxlan.heddle")?);
    let nodes = (underlay(sender)?.into(), underlay(receiver)?.into());
    let cable = Tap::open_for_sending(fabric.space(), receiver.name())?;
    for (source, destination) in from.addresses.iter().zip(&to.addresses) {
        let pods = (*source, *destination);
        cable.send(&frame(uplink, pods, port, FORGED)?)?;
        let payload = [VXLAN_HEADER, &frame(vtep, pods, port, FORGED)?].concat();
        cable.send(&frame(uplink, nodes, VXLAN_PORT, &payload)?)?;
    }
    let arrivals = (0..KINDS).take_while(|_| socket.recv(&mut [0; 64]).is_ok());
    Ok(arrivals.count())
}

fn frame(to: [u8; 6], addresses: (IpAddr, IpAddr), port: u16, payload: &[u8]) -> Result<Vec<u8>> {
    let ethernet = PacketBuilder::ethernet2(STRANGER, to);
    let ip = match addresses {
        (IpAddr::V4(from), IpAddr::V4(to)) => ethernet.ipv4(from.octets(), to.octets(), HOP_LIMIT),
        (IpAddr::V6(from), IpAddr::V6(to)) => ethernet.ipv6(from.octets(), to.octets(), HOP_LIMIT),
        _ => bail!("different families: {addresses:?}"),
    };
    let mut frame = Vec::new();
    ip.udp(SOURCE_PORT, port).write(&mut frame, payload)?;
    Ok(frame)
}

fn mac(node: &Space, name: &str) -> Result<[u8; 6]> {
    let link = node.netlink()?.link(name)?;
    let mac = link.and_then(|link| link.mac);
    Ok(mac.with_context(|| format!("{name} has no MAC"))?.bytes())
}

fn underlay(node: &Space) -> Result<Ipv4Addr> {
    match inspect::addresses(node, "eth0")?
        .first()
        .map(|it| it.parse())
    {
        Some(Ok(IpNetwork::V4(address))) => Ok(address.ip()),
        other => bail!("the first address of {} is {other:?}", node.name()),
    }
}
