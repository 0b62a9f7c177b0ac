//! What must see each packet besides rules: other programs, our guards, IPVS and shapers.
use std::ffi::CString;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use anyhow::Context;
use aya::programs::{SchedClassifier, TcAttachType};
use lab::inspect::sh;
use lab::overlay::{Cluster, gossip_config};
use lab::probe::UdpEcho;
use lab::{Result, Space, ipvs};
use nix::errno::Errno;
use nix::libc;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{setsockopt, sockopt};

use crate::fast_path::traffic::{Flow, RoundTrips, Streams, start_cluster, with_pods};

const PROGRAMS: &[u8] = aya::include_bytes_aligned!("../../../overlay-daemon/bpf/fast_path.o");

/// The other program is a copy of one of ours, which passes each packet on because its maps are
/// empty.
pub fn later_tcx_programs_see_each_packet() -> Result {
    let (cluster, pods) = start_cluster()?;
    let member = &cluster.members[0];
    let mut object = aya::Ebpf::load(PROGRAMS)?;
    let program: &mut SchedClassifier = object
        .program_mut("heddle_to_pod")
        .context("no program")?
        .try_into()?;
    program.load()?;
    for (link, server) in [("eth0", 1), ("cbr0", 2), ("vxlan.heddle", 2), ("eth0", 2)] {
        let echo = UdpEcho::start(
            pods[server].pod.space(),
            (pods[server].addresses[0], 0).into(),
        )?;
        let flow = Flow::new(&pods[0].pod, echo.address())?;
        flow.wait_until_fast(&member.node)?;
        let name = CString::new(link)?;
        let attached = member
            .node
            .run(|| program.attach(&name, TcAttachType::Ingress))?;
        if (link, server) == ("eth0", 2) {
            flow.wait_until_seen(&member.node, "vxlan.heddle", [true; 2])?;
        } else {
            flow.wait_for_obstacle(member, &format!("attached to {link}"))?;
        }
        program.detach(attached)?;
    }
    Ok(())
}

pub fn xdp_programs_see_each_packet() -> Result {
    let config = gossip_config(&["192.0.1.11"], "");
    let mut cluster = Cluster::new(&config)?;
    cluster.members.remove(1);
    cluster.start()?;
    cluster.ready()?;
    let (cluster, pods) = with_pods(cluster)?;
    let member = &cluster.members[0];
    let echo = UdpEcho::start(pods[1].pod.space(), (pods[1].addresses[0], 0).into())?;
    let flow = Flow::new(&pods[0].pod, echo.address())?;
    for (space, link, place) in [
        (pods[0].pod.space(), "eth0", "the peer of"),
        (member.node.space(), "cbr0", "cbr0"),
    ] {
        flow.wait_until_fast(&member.node)?;
        let _attached = attach_generic_xdp(space, link)?;
        flow.wait_for_obstacle(member, &format!("XDP program is attached to {place}"))?;
    }
    Ok(())
}

/// Attaches a program that passes each packet, until the result is dropped. aya only loads object
/// files, so this fills in `union bpf_attr` of include/uapi/linux/bpf.h.
fn attach_generic_xdp(space: &Space, link: &str) -> Result<OwnedFd> {
    const PROG_LOAD: u32 = 5;
    const LINK_CREATE: u32 = 28;
    const PROG_TYPE_XDP: u64 = 6;
    const ATTACH_TYPE_XDP: u64 = 37;
    const SKB_MODE: u64 = 2;
    /// `r0 = XDP_PASS; exit`
    static CODE: [u64; 2] = [0x2_0000_00b7, 0x95];
    let pair = |first: u64, second: u64| first | second << 32;
    let (code, license) = (CODE.as_ptr() as u64, c"Apache-2.0".as_ptr() as u64);
    let program = bpf(PROG_LOAD, &[pair(PROG_TYPE_XDP, 2), code, license])?;
    let descriptor = program.as_raw_fd().try_into()?;
    space.run(|| {
        let target = pair(descriptor, if_nametoindex(link)?.into());
        bpf(LINK_CREATE, &[target, pair(ATTACH_TYPE_XDP, SKB_MODE)])
    })
}

/// Runs a command that returns a new descriptor.
#[allow(
    unsafe_code,
    reason = "no crate loads a program without an object file"
)]
fn bpf(command: u32, attributes: &[u64]) -> Result<OwnedFd> {
    let (address, size) = (attributes.as_ptr(), size_of_val(attributes));
    // SAFETY: these commands only read the attributes and the memory that they point to.
    let result = Errno::result(unsafe { libc::syscall(libc::SYS_bpf, command, address, size) })?;
    // SAFETY: the descriptor is new, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(result.try_into()?) })
}

pub fn guard_sees_each_datagram_to_its_port() -> Result {
    let (cluster, pods) = start_cluster()?;
    let echo = UdpEcho::start(cluster.fabric.space(), "192.0.1.1:8472".parse()?)?;
    Flow::new(&pods[0].pod, echo.address())?
        .wait_for_obstacle(&cluster.members[0], "guard overlay_ports")
}

pub fn ipvs_sees_each_packet() -> Result {
    let (cluster, pods) = start_cluster()?;
    let (service, backend) = (
        "10.96.0.1:80".parse()?,
        SocketAddr::new(pods[2].addresses[0], 7000),
    );
    ipvs::add_service(cluster.members[0].node.space(), service, &[backend])?;
    Streams::open(&pods[0].pod, service, &pods[2].pod, backend)?
        .wait_for_obstacle(&cluster.members[0], "IPVS")
}

pub fn shaper_does_not_fill_the_send_buffer() -> Result {
    let (cluster, pods) = start_cluster()?;
    let node = &cluster.members[0].node;
    let shape = |rate| {
        sh(
            node.space(),
            &format!("tc qdisc replace dev eth0 root handle 1: tbf {rate} limit 10mb"),
        )
    };
    shape("rate 10gbit burst 1mb")?;
    let echo = UdpEcho::start(pods[2].pod.space(), (pods[2].addresses[0], 0).into())?;
    let flow = Flow::new(&pods[0].pod, echo.address())?;
    flow.wait_until_fast(node)?;
    shape("rate 1kbit burst 1600")?;
    setsockopt(&flow.0, sockopt::SndBuf, &50_000)?;
    flow.0.set_nonblocking(true)?;
    (0..1000).try_for_each(|number| {
        flow.0
            .send(&[7; 64])
            .map(drop)
            .with_context(|| format!("datagram {number}"))
    })
}
