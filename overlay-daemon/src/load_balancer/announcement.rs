//! Gratuitous ARP and unsolicited neighbour advertisements, which correct the caches of clients and
//! switches.
//!
//! The kernel itself sends them only when a link changes, or after duplicate address detection,
//! which takes a second. A packet socket would require CAP_NET_RAW, which would also let the daemon
//! read all traffic. Instead, we pass the frame to a one-off run (`BPF_PROG_RUN`,
//! Documentation/bpf/bpf_prog_run.rst) of `bpf/send_frame.c`, which transmits it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;

use aya::programs::SchedClassifier;
use aya::{Ebpf, TestRun, TestRunOptions, include_bytes_aligned};
use netlink::Mac;
use node_api::{Problem, error_chain};
use tracing::debug;

use crate::system::ebpf;

static OBJECT: &[u8] = include_bytes_aligned!("../../bpf/send_frame.o");
const PROGRAM: &str = "heddle_announce";
/// The offset of `mark` in `struct __sk_buff` (include/uapi/linux/bpf.h).
const MARK_OFFSET: usize = 8;
const MIN_FRAME_LENGTH: usize = 60;
// ARP operation codes (RFC 826).
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
// EtherType values.
const TYPE_IPV4: [u8; 2] = [0x08, 0x00];
const TYPE_ARP: [u8; 2] = [0x08, 0x06];
const TYPE_IPV6: [u8; 2] = [0x86, 0xdd];

/// Sends announcements through the loaded eBPF program.
pub(super) struct Announcer(Ebpf);

impl Announcer {
    pub fn load() -> Result<Self, Problem> {
        let mut loaded = ebpf::loader()
            .load(OBJECT)
            .map_err(|error| load_problem(&error))?;
        for (_, program) in loaded.programs_mut() {
            let program = <&mut SchedClassifier>::try_from(program);
            program
                .and_then(SchedClassifier::load)
                .map_err(|error| load_problem(&error))?;
        }
        Ok(Self(loaded))
    }

    /// Announces on `link` that `address` is at `mac`. A failure is treated as a lost frame.
    pub fn announce(&self, link: u32, mac: Mac, address: IpAddr) {
        // The object file contains the program, and `load` has checked its type.
        let Some(Ok(program)) = self.0.program(PROGRAM).map(<&SchedClassifier>::try_from) else {
            return;
        };
        let frames = match address {
            // Some routers accept only requests, others only replies.
            IpAddr::V4(v4) => vec![arp(ARP_REQUEST, mac, v4), arp(ARP_REPLY, mac, v4)],
            IpAddr::V6(v6) => vec![advertisement(mac, v6)],
        };
        // The program reads the link index from the mark.
        let context = [&[0; MARK_OFFSET][..], &link.to_ne_bytes()].concat();
        for frame in frames {
            let options = TestRunOptions {
                data_in: Some(&frame),
                ctx_in: Some(&context),
                ..TestRunOptions::default()
            };
            // The program returns 0, or a negative error number.
            match program.test_run(options).map(|result| result.return_value) {
                Ok(0) => {}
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
fn arp(operation: u8, mac: Mac, address: Ipv4Addr) -> Vec<u8> {
    const BROADCAST: [u8; 6] = [0xff; 6];
    const HARDWARE_ETHERNET: [u8; 2] = [0, 1];
    /// The lengths of a MAC address and of an IPv4 address.
    const ADDRESS_LENGTHS: [u8; 2] = [6, 4];
    let mac = mac.bytes();
    let address = address.octets();
    let ethernet = [&BROADCAST[..], &mac, &TYPE_ARP].concat();
    let header = [
        HARDWARE_ETHERNET,
        TYPE_IPV4,
        ADDRESS_LENGTHS,
        [0, operation],
    ]
    .concat();
    // Sender and target are the same.
    let host = [&mac[..], &address].concat();
    let mut frame = [&ethernet[..], &header, &host, &host].concat();
    frame.resize(MIN_FRAME_LENGTH, 0);
    frame
}

/// The frame of an unsolicited neighbour advertisement to all nodes (RFC 4861, sections 4.4 and
/// 7.2.6).
fn advertisement(mac: Mac, address: Ipv6Addr) -> Vec<u8> {
    const ICMPV6: u8 = 58;
    const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
    /// The length of the ICMPv6 message.
    const LENGTH: u8 = 32;
    const CHECKSUM: Range<usize> = 2..4;
    /// The same flags as in the kernel's own answers. The router flag is set because the node
    /// forwards packets.
    const ROUTER_AND_OVERRIDE: u8 = 0xa0;
    /// The type of the option "target link-layer address", and its length in units of eight bytes.
    const MAC_OPTION: [u8; 2] = [2, 1];
    const VERSION_6: u8 = 0x60;
    /// Receivers accept no other hop limit.
    const HOP_LIMIT: u8 = 255;
    const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
    let all_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets();
    let mac = mac.bytes();
    let address = address.octets();

    // The fields are type, code, checksum (filled in below), flags, and three reserved bytes.
    let icmp_header = [
        NEIGHBOUR_ADVERTISEMENT,
        0,
        0,
        0,
        ROUTER_AND_OVERRIDE,
        0,
        0,
        0,
    ];
    let mut message = [&icmp_header[..], &address, &MAC_OPTION, &mac].concat();
    // The pseudo-header's zero padding is omitted, since it does not affect the sum.
    let pseudo_header = [&address[..], &all_nodes, &[0, LENGTH, 0, ICMPV6]].concat();
    let sum = checksum(&[&pseudo_header[..], &message].concat());
    message[CHECKSUM].copy_from_slice(&sum.to_be_bytes());

    let ethernet = [&ALL_NODES_MAC[..], &mac, &TYPE_IPV6].concat();
    // The fields are version, traffic class and flow label (four bytes), payload length (two), next
    // header, hop limit.
    let ip_start = [VERSION_6, 0, 0, 0, 0, LENGTH, ICMPV6, HOP_LIMIT];
    [&ethernet[..], &ip_start, &address, &all_nodes, &message].concat()
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let mut sum: u16 = 0;
    for pair in bytes.chunks_exact(2) {
        let word = u16::from_be_bytes([pair[0], pair[1]]);
        let (low_bits, has_carry) = sum.overflowing_add(word);
        sum = low_bits + u16::from(has_carry);
    }
    !sum
}
