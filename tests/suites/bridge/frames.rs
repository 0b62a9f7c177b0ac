//! `sourceCheck`: frames of protocols that use other sources than the pod's addresses.
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd;

use anyhow::{Context, ensure};
use etherparse::{IpNumber, PacketBuilder};
use lab::inspect::sh;
use lab::probe::{Capture, ping};
use lab::wait::TIMEOUT;
use lab::{Pod, Result, conf, wait};
use netlink::Mac;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, sendto, socket};
use serde_json::{Value, json};

use crate::bridge::Testbed;

const BROADCAST: [u8; 6] = [0xff; 6];
const OWN_V4: &str = "10.88.0.2";
const OWN_V6: &str = "fd88::2";
const OPAQUE: &str = "fe80::1c2d:3e4f:5a6b:7c8d";
/// The link-local address of a pod with the MAC 02:00:00:00:00:07.
const DERIVED: &str = "fe80::ff:fe00:7";
/// Frames are told apart by their length. Those of the kernel are shorter.
const MIN_PADDING: usize = 300;

#[derive(Clone, Copy, Debug)]
enum Content {
    Udp4(&'static str, u16, u16),
    Udp6(&'static str, u16, u16),
    Igmp(&'static str),
    Arp(&'static str),
    /// Source, type, and the target of neighbour discovery.
    Icmp6(&'static str, u8, &'static str),
}

#[derive(Clone, Copy, Debug)]
enum Header {
    Broadcast,
    ToGateway,
    ForeignMac,
}

pub fn special_protocols_pass_without_allowing_spoofing() -> Result {
    use Content::{Arp, Icmp6, Igmp, Udp4, Udp6};
    use Header::{Broadcast, ForeignMac, ToGateway};
    let frames = [
        (
            "DHCP server to a relay",
            Broadcast,
            Udp4(OWN_V4, 67, 67),
            true,
        ),
        (
            "DHCP server to a remote client",
            ToGateway,
            Udp4(OWN_V4, 67, 68),
            true,
        ),
        (
            "DHCP server on the link",
            Broadcast,
            Udp4(OWN_V4, 67, 68),
            false,
        ),
        (
            "DHCPv6 server to a relay",
            Broadcast,
            Udp6(OWN_V6, 547, 547),
            true,
        ),
        (
            "DHCPv6 server on the link",
            Broadcast,
            Udp6(OWN_V6, 547, 546),
            false,
        ),
        ("DHCP client", Broadcast, Udp4("0.0.0.0", 68, 67), true),
        (
            "DHCP client, foreign MAC",
            ForeignMac,
            Udp4("0.0.0.0", 68, 67),
            false,
        ),
        (
            "DHCP client, foreign address",
            Broadcast,
            Udp4("10.88.0.7", 68, 67),
            false,
        ),
        (
            "other UDP from 0.0.0.0",
            Broadcast,
            Udp4("0.0.0.0", 68, 53),
            false,
        ),
        ("IGMP from 0.0.0.0", Broadcast, Igmp("0.0.0.0"), true),
        ("ARP probe", Broadcast, Arp("0.0.0.0"), true),
        ("ARP probe, foreign MAC", ForeignMac, Arp("0.0.0.0"), false),
        ("ARP, foreign address", Broadcast, Arp("10.88.0.7"), false),
        ("MLD from ::", Broadcast, Icmp6("::", 143, "ff02::fb"), true),
        ("UDP from ::", Broadcast, Udp6("::", 5000, 5000), false),
        ("opaque link-local", Broadcast, Udp6(OPAQUE, 546, 547), true),
        (
            "opaque link-local, foreign MAC",
            ForeignMac,
            Udp6(OPAQUE, 546, 547),
            false,
        ),
        (
            "its advertisement",
            Broadcast,
            Icmp6(OPAQUE, 136, OPAQUE),
            true,
        ),
        (
            "router advertisement from it",
            Broadcast,
            Icmp6(OPAQUE, 134, "::"),
            false,
        ),
        (
            "link-local of another pod",
            Broadcast,
            Icmp6(DERIVED, 135, OWN_V6),
            false,
        ),
        (
            "advertisement of that",
            Broadcast,
            Icmp6(OPAQUE, 136, DERIVED),
            false,
        ),
        (
            "advertisement of a foreign address",
            Broadcast,
            Icmp6(OPAQUE, 136, "fd88::7"),
            false,
        ),
    ];
    let testbed = Testbed::new()?;
    let quiet = conf::with(
        crate::bridge::sources::checked(),
        json!({"multicastSnooping": false}),
    );
    expect_delivery(&testbed, &quiet, &frames)?;
    let dropped = frames.iter().filter(|(.., is_delivered)| !is_delivered);
    let counters = sh(
        testbed.node.space(),
        "nft list chain bridge heddle_cni sources-check-drop",
    )?;
    let packets = counters
        .split("counter packets ")
        .nth(1)
        .context("no counter")?;
    let packets: usize = packets.split(' ').next().unwrap_or_default().parse()?;
    ensure!(packets >= dropped.count(), "{counters}");
    Ok(())
}

/// The pod could take the address of the router.
pub fn opaque_link_local_addresses_are_dropped_if_a_router_has_one() -> Result {
    let mut conf = crate::bridge::sources::checked();
    conf["ipam"]["routes"] = json!([{"dst": "fd99::/64", "gw": "fe80::1"}]);
    let frames = [
        ("own address", Content::Udp6(OWN_V6, 5000, 5000), true),
        (
            "router's address",
            Content::Udp6("fe80::1", 5000, 5000),
            false,
        ),
        (
            "its advertisement",
            Content::Icmp6(OWN_V6, 136, "fe80::1"),
            false,
        ),
    ];
    let frames = frames.map(|(name, content, passes)| (name, Header::Broadcast, content, passes));
    expect_delivery(&Testbed::new()?, &conf, &frames)
}

/// Sends the frames from a new pod, and compares which ones reach the bridge.
fn expect_delivery(
    testbed: &Testbed,
    conf: &Value,
    frames: &[(&str, Header, Content, bool)],
) -> Result {
    let (pod, result) = testbed.add(conf, "sender")?;
    let mac = |index: usize| -> Result<[u8; 6]> {
        let text = result["interfaces"][index]["mac"].as_str();
        Ok(text.context("no MAC")?.parse::<Mac>()?.bytes())
    };
    let mut encoded = Vec::new();
    for (index, (_, header, content, _)) in frames.iter().enumerate() {
        let macs = match header {
            Header::Broadcast => (mac(2)?, BROADCAST),
            Header::ToGateway => (mac(2)?, mac(0)?),
            Header::ForeignMac => ([2, 0, 0, 0, 0, 7], BROADCAST),
        };
        encoded.push(encode(macs, *content, MIN_PADDING + 48 * index)?);
    }
    wait::until(TIMEOUT, "the expected frames", || {
        let capture = Capture::start(testbed.node.space(), Some("cbr0"))?;
        send(&pod, &encoded)?;
        ping(pod.space(), "10.88.0.1".parse()?)?;
        let packets = capture.stop()?;
        for ((name, .., is_delivered), frame) in frames.iter().zip(&encoded) {
            let found = packets.iter().any(|packet| packet.length == frame.len());
            ensure!(found == *is_delivered, "{name}: delivered = {found}");
        }
        Ok(())
    })
}

fn encode((from, to): ([u8; 6], [u8; 6]), content: Content, padding: usize) -> Result<Vec<u8>> {
    let v4 = |source: &str| -> Result<_> {
        let source = source.parse::<Ipv4Addr>()?.octets();
        Ok(PacketBuilder::ethernet2(from, to).ipv4(source, [10, 88, 0, 1], 1))
    };
    let v6 = |source: &str| -> Result<_> {
        let source = source.parse::<Ipv6Addr>()?.octets();
        let gateway = "fd88::1".parse::<Ipv6Addr>()?.octets();
        Ok(PacketBuilder::ethernet2(from, to).ipv6(source, gateway, 1))
    };
    let (mut frame, padding) = (Vec::new(), vec![0; padding]);
    match content {
        Content::Udp4(source, sport, dport) => {
            v4(source)?.udp(sport, dport).write(&mut frame, &padding)?;
        }
        Content::Udp6(source, sport, dport) => {
            v6(source)?.udp(sport, dport).write(&mut frame, &padding)?;
        }
        Content::Igmp(source) => v4(source)?.write(&mut frame, IpNumber::IGMP, &padding)?,
        Content::Icmp6(source, kind, target) => {
            let body = [&target.parse::<Ipv6Addr>()?.octets()[..], &padding].concat();
            v6(source)?
                .icmpv6_raw(kind, 0, [0; 4])
                .write(&mut frame, &body)?;
        }
        Content::Arp(sender) => {
            // The Ethernet type, and the header of a request for IPv4 (RFC 826).
            const REQUEST: [u8; 10] = [8, 6, 0, 1, 8, 0, 6, 4, 0, 1];
            let sender = sender.parse::<Ipv4Addr>()?.octets();
            frame = [&to[..], &from, &REQUEST, &from, &sender, &padding].concat();
        }
    }
    Ok(frame)
}

fn send(pod: &Pod, frames: &[Vec<u8>]) -> Result {
    pod.run(|| {
        let mut addresses = getifaddrs()?.filter(|found| found.interface_name == "eth0");
        let link = addresses.find_map(|found| found.address?.as_link_addr().copied());
        let link = link.context("no eth0")?;
        let raw = socket(
            AddressFamily::Packet,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            None,
        )?;
        for frame in frames {
            sendto(raw.as_raw_fd(), frame, &link, MsgFlags::empty())?;
        }
        Ok(())
    })
}
