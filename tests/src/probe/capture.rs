//! Captures the packets of a namespace by an AF_PACKET socket, as `tcpdump` does.
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use anyhow::{Context, anyhow};
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, LinkAddr, SockFlag, SockProtocol, SockType, recvfrom, socket,
};

use super::Packet;
use super::udp::enlarge_buffer;
use crate::{Result, Space};

/// A running capture; [`Capture::stop`] returns the packets.
#[derive(Debug)]
pub struct Capture {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Vec<Vec<u8>>>,
}

impl Capture {
    /// Captures both directions on one interface of a namespace, or on all.
    pub fn start(space: &Space, interface: Option<&str>) -> Result<Capture> {
        let (raw, index) = space
            .run(|| open(interface))
            .with_context(|| format!("cannot capture in {}", space.name()))?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopping = Arc::clone(&stop);
        let thread = std::thread::spawn(move || collect(&raw, index, &stopping));
        Ok(Capture { stop, thread })
    }

    /// Stops the capture and returns the packets in order.
    pub fn stop(self) -> Result<Vec<Packet>> {
        let frames = self.frames()?;
        Ok(frames
            .iter()
            .filter_map(|frame| Packet::parse(frame))
            .collect())
    }

    /// Stops the capture and returns a file in the format of libpcap, without times.
    pub fn into_pcap(self) -> Result<Vec<u8>> {
        // Magic number, version 2.4, two reserved words, the longest frame, Ethernet.
        let mut file = [0xa1b2_c3d4_u32, 0x0002_0004, 0, 0, 1 << 16, 1]
            .map(u32::to_be_bytes)
            .concat();
        for frame in self.frames()? {
            let length = u32::try_from(frame.len())?;
            file.extend([0, 0, length, length].map(u32::to_be_bytes).concat());
            file.extend(frame);
        }
        Ok(file)
    }

    /// Stops the capture and returns the bytes of each frame.
    pub fn frames(self) -> Result<Vec<Vec<u8>>> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread
            .join()
            .map_err(|_| anyhow!("the capture panicked"))
    }
}

fn open(interface: Option<&str>) -> Result<(OwnedFd, Option<usize>)> {
    let index = match interface {
        Some(name) => Some(if_nametoindex(name).with_context(|| name.to_owned())? as usize),
        None => None,
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let raw = socket(
        AddressFamily::Packet,
        SockType::Raw,
        flags,
        SockProtocol::EthAll,
    )?;
    enlarge_buffer(&raw)?;
    Ok((raw, index))
}

/// Reads until `stop` is set and the socket is empty.
fn collect(raw: &OwnedFd, index: Option<usize>, stop: &AtomicBool) -> Vec<Vec<u8>> {
    let (mut packets, mut buffer) = (Vec::new(), [0; 65536]);
    loop {
        match recvfrom::<LinkAddr>(raw.as_raw_fd(), &mut buffer) {
            Ok((length, from)) => {
                let here = index.is_none() || from.map(|from| from.ifindex()) == index;
                packets.extend(here.then(|| buffer[..length].to_vec()));
            }
            Err(Errno::EAGAIN) if stop.load(Ordering::Relaxed) => return packets,
            Err(_) => {
                let mut fds = [PollFd::new(raw.as_fd(), PollFlags::POLLIN)];
                let _ = poll(&mut fds, PollTimeout::from(20_u8));
            }
        }
    }
}
