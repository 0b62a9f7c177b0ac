//! Packets with a forged source do not reach pods. Each case also removes the rules and expects the
//! packets to arrive, because otherwise it would prove nothing.
use std::net::{IpAddr, UdpSocket};

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, Placed};
use lab::probe::{Capture, ping};
use lab::{Pod, Result, Space};

use crate::overlay::errors::hold_vxlan_port;

/// Opens the `direct_access` guard, which would otherwise drop packets that the rules under test
/// let through.
const OPEN: &str = r#"direct_access = ["0.0.0.0/0", "::/0"]"#;
const PACKETS: usize = 10;
/// The inner source address of forged VXLAN packets.
const FORGED: &str = "10.99.0.1";
/// See [`expect_dropped`].
const NO_SOURCE_CHECK: &str = "flush chain inet heddle source-check";
const NO_PORT_CHECK: &str =
    "'flush chain inet heddle source-check; flush chain inet heddle new-connections'";

/// A host on the same switch that is not a member sends VXLAN packets.
pub fn vxlan_packets_of_strangers_are_dropped() -> Result {
    let mut cluster = Cluster::fixed(OPEN)?;
    let pods = cluster.pods()?;
    let sender = cluster.fabric.space().clone();
    forge_vxlan(&cluster, &sender, "192.0.1.1", 0)?;
    expect_dropped(
        &mut cluster,
        "flush chain inet heddle vxlan-peers",
        &sender,
        FORGED,
        &pods[0],
        0,
    )
}

/// The same while another program holds the VXLAN port of the node, so that its VXLAN device has
/// another port.
pub fn vxlan_packets_to_a_replaced_port_are_dropped() -> Result {
    let mut cluster = Cluster::fixed(OPEN)?;
    let pods = cluster.pods()?;
    let first = &mut cluster.members[0];
    let _holder = hold_vxlan_port(first)?;
    first.wait_ready(2)?;
    let sender = cluster.fabric.space().clone();
    forge_vxlan(&cluster, &sender, "192.0.1.1", 0)?;
    let removal = "flush chain inet heddle drop-vxlan-source";
    expect_dropped(&mut cluster, removal, &sender, FORGED, &pods[0], 0)
}

/// A pod sends VXLAN packets to another node, which sees them with the address of the pod's node, a
/// peer.
pub fn vxlan_packets_of_pods_are_dropped() -> Result {
    let mut cluster = Cluster::fixed(OPEN)?;
    let pods = cluster.pods()?;
    let sender = pods[0].pod.space();
    forge_vxlan(&cluster, sender, &pods[0].addresses[0].to_string(), 1)?;
    expect_dropped(&mut cluster, NO_PORT_CHECK, sender, FORGED, &pods[1], 0)
}

/// A container that another program has connected to the node sends VXLAN packets with the address
/// of a peer.
pub fn vxlan_packets_with_the_address_of_a_peer_are_dropped() -> Result {
    let mut cluster = Cluster::fixed(OPEN)?;
    let pods = cluster.pods()?;
    let container = container(&cluster)?;
    sh(container.space(), "ip address add 192.0.1.12/32 dev lo")?;
    let sender = container.space();
    forge_vxlan(&cluster, sender, "192.0.1.12", 0)?;
    expect_dropped(&mut cluster, NO_SOURCE_CHECK, sender, FORGED, &pods[0], 0)
}

/// Such a container sends VXLAN packets to another node, which sees them with the address of the
/// container's node, a peer.
pub fn masqueraded_vxlan_packets_are_dropped() -> Result {
    let mut cluster = Cluster::fixed(OPEN)?;
    let pods = cluster.pods()?;
    let container = container(&cluster)?;
    sh(
        cluster.members[0].node.space(),
        "nft add table ip other\n\
         nft 'add chain ip other post { type nat hook postrouting priority srcnat; }'\n\
         nft add rule ip other post ip saddr 172.16.0.0/24 masquerade",
    )?;
    let sender = container.space();
    forge_vxlan(&cluster, sender, "172.16.0.2", 1)?;
    expect_dropped(&mut cluster, NO_SOURCE_CHECK, sender, FORGED, &pods[1], 0)
}

/// A container with the address 172.16.0.2 on the first node, which no plugin of Heddle has
/// connected.
fn container(cluster: &Cluster) -> Result<Pod> {
    let node = &cluster.members[0].node;
    let container = node.pod("container")?;
    sh(
        node.space(),
        "ip link add c0 type veth peer name eth0 netns container\n\
         ip address add 172.16.0.1/24 dev c0\n\
         ip link set c0 up\n\
         sysctl -qw net.ipv4.ip_forward=1",
    )?;
    sh(
        container.space(),
        "ip link set lo up\n\
         ip link set eth0 up\n\
         ip address add 172.16.0.2/24 dev eth0\n\
         ip route add default via 172.16.0.1",
    )?;
    Ok(container)
}

/// A host on the same switch sends packets with the address of a pod behind the router, which is
/// reached through VXLAN.
pub fn forged_pod_addresses_are_dropped() -> Result {
    for (family, source) in ["10.32.3.99", "fd32:0:0:3::99"].into_iter().enumerate() {
        let mut cluster = Cluster::fixed(OPEN)?;
        let pods = cluster.pods()?;
        let sender = cluster.fabric.space().clone();
        sh(
            &sender,
            "ip address add 10.32.3.99/32 dev lo\n\
             ip -6 address add fd32:0:0:3::99/128 dev lo nodad\n\
             ip route add 10.32.1.0/24 via 192.0.1.11\n\
             ip -6 route add fd32:0:0:1::/64 via fd00:1::11",
        )?;
        let removal = "flush chain inet heddle from-uplink";
        expect_dropped(&mut cluster, removal, &sender, source, &pods[0], family)?;
    }
    Ok(())
}

/// Creates a VXLAN device with the address [`FORGED`] and the VNI of the cluster, which sends to
/// the pods of the node with this index.
fn forge_vxlan(cluster: &Cluster, sender: &Space, local: &str, target: usize) -> Result {
    let mac = sh(
        cluster.members[target].node.space(),
        "cat /sys/class/net/vxlan.heddle/address",
    )?;
    let port = sh(
        cluster.members[target].node.space(),
        "ip -d link show vxlan.heddle | grep -o 'dstport [0-9]*'",
    )?;
    let script = format!(
        "ip link add name forged up type vxlan id 1 local {local} {port} nolearning\n\
         ip address add {FORGED}/32 dev forged\n\
         ip route add 10.32.{cidr}.0/24 via 10.99.0.2 dev forged onlink\n\
         ip neighbour add 10.99.0.2 lladdr {mac} dev forged nud permanent\n\
         bridge fdb append {mac} dev forged dst 192.0.1.{host} self",
        cidr = target + 1,
        host = target + 11,
        port = port.trim(),
        mac = mac.trim()
    );
    sh(sender, &script).map(drop)
}

/// Expects that no packet from `source` arrives, and that all of them arrive after the nft command
/// `removal`.
fn expect_dropped(
    cluster: &mut Cluster,
    removal: &str,
    sender: &Space,
    source: &str,
    target: &Placed,
    family: usize,
) -> Result {
    let source: IpAddr = source.parse()?;
    let address = target.addresses[family];
    let observer = cluster.members[2].node.space().clone();
    let received = || -> Result<usize> {
        let capture = Capture::start(target.pod.space(), Some("eth0"))?;
        sender.run(|| -> Result {
            let socket = UdpSocket::bind((source, 0))?;
            for _ in 0..PACKETS {
                socket.send_to(b"forged", (address, 7))?;
            }
            Ok(())
        })?;
        // When the response to this later packet has arrived, the others would have arrived too.
        ping(&observer, address)?;
        let packets = capture.stop()?;
        let forged = packets
            .iter()
            .filter(|packet| packet.is_between(source, address));
        Ok(forged.count())
    };
    let count = received()?;
    ensure!(count == 0, "{count} packets from {source} reached the pod");
    for member in &mut cluster.members {
        // A running daemon would restore the rules.
        member.stop(false)?;
        sh(member.node.space(), &format!("nft {removal}"))?;
    }
    let count = received()?;
    ensure!(
        count == PACKETS,
        "only {count} packets from {source} arrive without the rules, so the test proves nothing"
    );
    Ok(())
}
