//! Sends and receives whole frames.
use std::os::fd::{AsRawFd, OwnedFd};

use anyhow::Context;
use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::libc::PACKET_OUTGOING;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, bind, recvfrom, send,
    setsockopt, socket, sockopt,
};

use crate::{Result, Space};

/// Enough for all headers of an ICMP error in VXLAN. The socket cuts longer frames.
const CAPTURED_BYTES: usize = 256;
const RECEIVE_BUFFER: usize = 32 << 20;

/// A packet socket on one link.
#[derive(Debug)]
pub struct Tap(OwnedFd);

impl Tap {
    /// The tap receives all protocols.
    pub fn open(space: &Space, link: &str) -> Result<Self> {
        Self::with_protocol(space, link, Some(SockProtocol::EthAll))
    }

    /// The tap receives nothing.
    pub fn open_for_sending(space: &Space, link: &str) -> Result<Self> {
        Self::with_protocol(space, link, None)
    }

    fn with_protocol(space: &Space, link: &str, protocol: Option<SockProtocol>) -> Result<Self> {
        space.run(|| {
            let mut entries = getifaddrs()?.filter(|entry| entry.interface_name == link);
            let address = entries.find_map(|entry| entry.address?.as_link_addr().copied());
            let address = address.with_context(|| format!("there is no link {link}"))?;
            let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
            let socket = socket(AddressFamily::Packet, SockType::Raw, flags, protocol)?;
            bind(socket.as_raw_fd(), &address)?;
            setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER)?;
            Ok(Self(socket))
        })
    }

    /// Sends a frame that begins with its Ethernet header.
    pub fn send(&self, frame: &[u8]) -> Result {
        send(self.0.as_raw_fd(), frame, MsgFlags::empty())?;
        Ok(())
    }

    /// Takes the beginnings of the frames that have arrived on the link since the last call.
    pub fn take_frames(&self) -> Result<Vec<Vec<u8>>> {
        let mut frames = Vec::new();
        let mut buffer = [0; CAPTURED_BYTES];
        loop {
            let (length, address) = match recvfrom::<LinkAddr>(self.0.as_raw_fd(), &mut buffer) {
                Err(Errno::EAGAIN) => return Ok(frames),
                received => received?,
            };
            let address = address.context("a frame has no address")?;
            if address.pkttype() != PACKET_OUTGOING {
                frames.push(buffer[..length].to_vec());
            }
        }
    }
}
