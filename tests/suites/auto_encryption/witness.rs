//! Generates traffic that could leak, and finds unencrypted packets in a capture.
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::thread;
use std::time::Duration;

use anyhow::ensure;
use lab::probe::{Capture, Packet};
use lab::{Result, Space, repeat_during};

use super::forgery::FORGED;
use crate::encryption::clear_packets;

const INTERVAL: Duration = Duration::from_millis(200);
const DISCARD_PORT: u16 = 9;

/// Sends datagrams from each sender to each address, whether or not there is a path.
pub struct Chatter {
    sockets: Vec<UdpSocket>,
    addresses: Vec<IpAddr>,
}

impl Chatter {
    pub fn new<'a>(
        senders: impl IntoIterator<Item = &'a Space>,
        addresses: impl IntoIterator<Item = &'a IpAddr>,
    ) -> Result<Self> {
        let mut sockets = Vec::new();
        for sender in senders {
            let socket = sender.run(|| UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)))?;
            socket.set_nonblocking(true)?;
            sockets.push(socket);
        }
        Ok(Self {
            sockets,
            addresses: addresses.into_iter().copied().collect(),
        })
    }

    /// Sends each datagram once. Errors are ignored, because sending fails if there is no path.
    pub fn send(&self) {
        for socket in &self.sockets {
            for address in &self.addresses {
                drop(socket.send_to(b"chatter", (*address, DISCARD_PORT)));
            }
        }
    }

    /// Keeps sending datagrams before, during and after `body`.
    pub fn during(&self, body: impl FnOnce() -> Result) -> Result {
        let step = || {
            self.send();
            thread::sleep(INTERVAL);
            Ok(())
        };
        repeat_during(step, body)?;
        self.send();
        Ok(())
    }
}

/// Stops a capture, and returns the source and destination of each unencrypted overlay packet,
/// except those that the test forged. For a VXLAN packet, it returns the inner addresses.
pub fn plain_packets(capture: Capture) -> Result<Vec<(IpAddr, IpAddr)>> {
    let frames = capture.frames()?;
    ensure!(!frames.is_empty(), "nothing was captured");
    let genuine = frames.iter().filter(|frame| !frame.ends_with(FORGED));
    let packets: Vec<_> = genuine.filter_map(|frame| Packet::parse(frame)).collect();
    let addresses = |packet: &Packet| {
        let inner = packet.vxlan.as_ref().and_then(|vxlan| vxlan.inner.ips);
        inner.or(packet.ips)
    };
    let mut plain: Vec<_> = clear_packets(&packets)?
        .into_iter()
        .filter_map(addresses)
        .collect();
    plain.sort_unstable();
    plain.dedup();
    Ok(plain)
}
