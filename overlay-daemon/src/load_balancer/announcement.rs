//! Sends gratuitous ARP and unsolicited neighbour advertisements, so that clients and switches
//! update their caches.
//!
//! We cannot leave this to the kernel. It only sends these packets when a link changes, or after
//! duplicate address detection, which takes a second.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use etherparse::icmpv6::NeighborAdvertisementHeader;
use etherparse::{ArpEthIpv4Packet, ArpOperation, Icmpv6Type, PacketBuilder};
use netlink::Mac;
use node_api::{Problem, error_chain};
use tracing::debug;

use crate::system::ebpf;
use crate::system::frames::FrameSender;

const MIN_FRAME_LENGTH: usize = 60;

pub(super) struct Announcer(FrameSender);

impl Announcer {
    pub fn load() -> Result<Self, Problem> {
        let sender = FrameSender::load();
        sender.map(Self).map_err(|error| load_problem(&error))
    }

    /// Announces on `link` that `address` is at `mac`. A failure is treated as a lost frame.
    pub fn announce(&self, link: u32, mac: Mac, address: IpAddr) {
        let frames = match address {
            // Some routers accept only requests, others only replies.
            IpAddr::V4(v4) => vec![
                arp(ArpOperation::REQUEST, mac, v4),
                arp(ArpOperation::REPLY, mac, v4),
            ],
            IpAddr::V6(v6) => vec![advertisement(mac, v6)],
        };
        // Building a frame only fails if it is too large. Ours are small, so `flatten` never skips
        // one.
        for frame in frames.into_iter().flatten() {
            match self.0.send(link, &frame) {
                Ok(true) => {}
                result => debug!(?result, %address, "cannot announce an address"),
            }
        }
    }
}

/// Describes a failure to load the program in one sentence. The details go to the debug log.
fn load_problem(error: &(dyn std::error::Error + 'static)) -> Problem {
    debug!(
        error = error_chain(error),
        "cannot load the program for announcements"
    );
    let reason = ebpf::errno(error).map_or("unsupported", |errno| errno.desc());
    Problem::new(
        "load balancer",
        format!("this node cannot send gratuitous ARP or NDP ({reason}), so clients notice a failover only when their caches expire"),
    )
    .with_remedy("give the daemon CAP_BPF, which exists since Linux 5.8")
}

/// Builds a gratuitous ARP request or reply frame (RFC 5227, section 3; RFC 5944, section 4.6).
fn arp(operation: ArpOperation, mac: Mac, address: Ipv4Addr) -> Option<Vec<u8>> {
    const BROADCAST: [u8; 6] = [0xff; 6];
    let packet = ArpEthIpv4Packet {
        operation,
        sender_mac: mac.bytes(),
        sender_ipv4: address.octets(),
        target_mac: mac.bytes(),
        target_ipv4: address.octets(),
    };
    let mut frame = Vec::new();
    PacketBuilder::ethernet2(mac.bytes(), BROADCAST)
        .arp(packet.to_arp_packet())
        .write_to_vec(&mut frame)
        .ok()?;
    frame.resize(MIN_FRAME_LENGTH, 0);
    Some(frame)
}

/// The frame of an unsolicited neighbour advertisement to all nodes (RFC 4861, sections 4.4 and
/// 7.2.6).
fn advertisement(mac: Mac, address: Ipv6Addr) -> Option<Vec<u8>> {
    /// The type of the option "target link-layer address", and its length in units of eight bytes.
    const MAC_OPTION: [u8; 2] = [2, 1];
    /// Receivers accept no other hop limit.
    const HOP_LIMIT: u8 = 255;
    const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
    const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
    // Set the router and override flags, as the kernel does in its own advertisements. The node
    // counts as a router because it forwards packets.
    let flags = NeighborAdvertisementHeader {
        router: true,
        solicited: false,
        r#override: true,
    };
    let payload = [&address.octets()[..], &MAC_OPTION, &mac.bytes()].concat();
    let mut frame = Vec::new();
    PacketBuilder::ethernet2(mac.bytes(), ALL_NODES_MAC)
        .ipv6(address.octets(), ALL_NODES.octets(), HOP_LIMIT)
        .icmpv6(Icmpv6Type::NeighborAdvertisement(flags))
        .write_to_vec(&mut frame, &payload)
        .ok()?;
    Some(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mac() -> Mac {
        "02:00:00:00:00:01".parse().unwrap()
    }

    #[test]
    fn gratuitous_arp_names_the_host_twice_and_is_padded() {
        let frame = arp(ArpOperation::REPLY, mac(), Ipv4Addr::new(192, 0, 2, 7)).unwrap();
        let headers = "ffffffffffff02000000000108060001080006040002";
        let host = "020000000001c0000207";
        assert_eq!(
            hex::encode(frame),
            format!("{headers}{host}{host}{}", "00".repeat(18))
        );
    }

    #[test]
    fn advertisement_has_its_flags_option_and_checksum() {
        let frame = advertisement(mac(), "fd00::7".parse().unwrap()).unwrap();
        let address = "fd000000000000000000000000000007";
        let ethernet = "33330000000102000000000186dd";
        let ip = format!("6000000000203aff{address}ff020000000000000000000000000001");
        let icmp = format!("8800da8ea0000000{address}0201020000000001");
        assert_eq!(hex::encode(frame), format!("{ethernet}{ip}{icmp}"));
    }
}
