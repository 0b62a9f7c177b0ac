//! Gratuitous ARP and unsolicited neighbour advertisements, which correct the caches of clients and switches.
//!
//! The kernel sends them only when a link changes, or after duplicate address detection, which takes a second. A packet socket requires
//! CAP_NET_RAW, with which the daemon could also read all traffic. So the frame is the input of a one-off run (`BPF_PROG_RUN`,
//! Documentation/bpf/bpf_prog_run.rst) of `bpf/send_frame.c`, which transmits it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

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

/// The loaded program.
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

    /// Tells the segment of a link that `address` is at `mac`. A failure is like a lost frame.
    pub fn announce(&self, link: u32, mac: Mac, address: IpAddr) {
        let Some(Ok(program)) = self.0.program(PROGRAM).map(<&SchedClassifier>::try_from) else {
            return;
        };
        let frames = match address {
            // Some routers accept only requests, others only replies.
            IpAddr::V4(v4) => vec![arp(1, mac, v4), arp(2, mac, v4)],
            IpAddr::V6(v6) => vec![advertisement(mac, v6)],
        };
        let context = [&[0; MARK_OFFSET][..], &link.to_ne_bytes()].concat();
        for frame in frames {
            let options = TestRunOptions {
                data_in: Some(&frame),
                ctx_in: Some(&context),
                ..TestRunOptions::default()
            };
            match program.test_run(options).map(|result| result.return_value) {
                Ok(0) => {}
                result => debug!(?result, %address, "cannot announce an address"),
            }
        }
    }
}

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

/// RFC 5227, section 3; RFC 5944, section 4.6.
fn arp(operation: u8, mac: Mac, address: Ipv4Addr) -> Vec<u8> {
    let (mac, address) = (mac.bytes(), address.octets());
    let ethernet = [&[0xff; 6][..], &mac, &[0x08, 0x06]].concat();
    let header = [0, 1, 0x08, 0, 6, 4, 0, operation];
    let mut frame = [&ethernet[..], &header, &mac, &address, &mac, &address].concat();
    frame.resize(MIN_FRAME_LENGTH, 0);
    frame
}

/// RFC 4861, sections 4.4 and 7.2.6.
fn advertisement(mac: Mac, address: Ipv6Addr) -> Vec<u8> {
    const ICMPV6: u8 = 58;
    const LENGTH: u8 = 32;
    /// As in the answers of the kernel, which forwards packets.
    const ROUTER_AND_OVERRIDE: u8 = 0xa0;
    let (mac, address) = (mac.bytes(), address.octets());
    let all_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets();
    let mut message = [
        &[136, 0, 0, 0, ROUTER_AND_OVERRIDE, 0, 0, 0][..],
        &address,
        &[2, 1],
        &mac,
    ]
    .concat();
    let sum = checksum(&[&address[..], &all_nodes, &[0, LENGTH, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let ethernet = [&[0x33, 0x33, 0, 0, 0, 1][..], &mac, &[0x86, 0xdd]].concat();
    [
        &ethernet[..],
        &[0x60, 0, 0, 0, 0, LENGTH, ICMPV6, 255],
        &address,
        &all_nodes,
        &message,
    ]
    .concat()
}

/// RFC 1071, for an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes
        .chunks_exact(2)
        .map(|word| u16::from_be_bytes([word[0], word[1]]));
    !words.fold(0, |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    })
}
