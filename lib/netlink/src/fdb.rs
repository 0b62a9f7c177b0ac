//! Forwarding databases (FDBs). A VXLAN device's FDB maps each MAC to a peer's underlay address,
//! and a bridge's FDB maps it to a port.

use std::net::IpAddr;

use base::Mac;
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_REPLACE, Parseable};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use nix::libc::{RTM_DELNEIGH, RTM_GETNEIGH, RTM_NEWNEIGH};

use crate::attributes;
use crate::error::{Error, Result};
use crate::request::{Request, emit};
use crate::socket::Socket;

/// An FDB entry: frames to `mac` are sent to `dst`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FdbEntry {
    /// Index of the VXLAN device.
    pub dev: u32,
    /// A unicast MAC has only one entry.
    pub mac: Mac,
    /// Underlay address of the peer.
    pub dst: IpAddr,
    /// The peer's UDP port; `None` uses the device's port.
    pub port: Option<u16>,
    /// Index of the link that the packets must leave through; `None` lets the routes decide. The
    /// kernel enforces this for IPv4, but treats it as a mere preference for IPv6
    /// (`ip6_route_output_flags`, net/ipv6/route.c).
    pub via: Option<u32>,
}

impl FdbEntry {
    /// Adds the entry, or replaces the one with the same MAC. Equivalent to
    /// `bridge fdb replace MAC dev NAME dst IP self permanent`.
    pub fn replace(&self) -> Request {
        self.request(RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_REPLACE, "replace")
    }

    /// Adds another destination for the MAC. Used with the all-zero MAC, which catches all MACs
    /// that have no entry. Equivalent to `bridge fdb append MAC dev NAME dst IP self permanent`.
    pub fn append(&self) -> Request {
        self.request(RTM_NEWNEIGH, NLM_F_CREATE | NLM_F_APPEND, "append")
    }

    /// Deletes the entry. Equivalent to `bridge fdb delete MAC dev NAME dst IP self`.
    ///
    /// With [`Self::via`], this deletes all destinations of the MAC, because the kernel rejects a
    /// request that names a deleted link.
    pub fn delete(&self) -> Request {
        self.request(RTM_DELNEIGH, 0, "delete")
    }

    fn request(&self, kind: u16, flags: u16, verb: &'static str) -> Request {
        let mut message = NeighbourMessage::default();
        message.header.family = AddressFamily::Bridge;
        message.header.ifindex = self.dev;
        // `NTF_SELF`: the entry belongs to the VXLAN device itself, not to a bridge of which it is
        // a port.
        message.header.flags = NeighbourFlags::Own;
        message.header.state = NeighbourState::Permanent;
        let mac = NeighbourAttribute::LinkLayerAddress(self.mac.bytes().to_vec());
        message.attributes = vec![mac];
        if kind != RTM_DELNEIGH || self.via.is_none() {
            // The destination can be IPv4 or IPv6, even though the message's family is AF_BRIDGE.
            let destination = NeighbourAttribute::Destination(self.dst.into());
            let port = self.port.map(NeighbourAttribute::Port);
            let via = self.via.map(NeighbourAttribute::IfIndex);
            message.attributes.push(destination);
            message.attributes.extend(port.into_iter().chain(via));
        }
        let object = format!("FDB entry {} of link {}", self.mac, self.dev);
        Request::new(kind, flags, &message, verb, object)
    }
}

/// Makes a bridge send the frames for `mac` to the port with index `port`. The entry never ages
/// out. Equivalent to `bridge fdb replace MAC dev PORT master static`.
pub fn pin_to_port(mac: Mac, port: u32) -> Request {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = port;
    message.header.flags = NeighbourFlags::Controller;
    message.header.state = NeighbourState::Noarp;
    message.attributes = vec![NeighbourAttribute::LinkLayerAddress(mac.bytes().to_vec())];
    let object = format!("FDB entry {mac} of link {port}");
    let flags = NLM_F_CREATE | NLM_F_REPLACE;
    Request::new(RTM_NEWNEIGH, flags, &message, "replace", object)
}

/// The entries of one VXLAN device that have a destination; none if the device does not exist.
pub(crate) fn list(socket: &mut Socket, dev: u32) -> Result<Vec<FdbEntry>> {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = dev;
    let entries = socket.dump(RTM_GETNEIGH, &emit(&message), "the FDB", |_, payload| {
        let found = parse(payload)?;
        Ok(found.filter(|entry| entry.dev == dev))
    });
    match entries {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        entries => entries,
    }
}

/// Parses an FDB entry. Returns `None` if it has no destination, as is the case for bridge entries.
pub(crate) fn parse(payload: &[u8]) -> Result<Option<FdbEntry>> {
    let message = NeighbourMessage::parse(payload).map_err(Error::decode("an FDB entry"))?;
    let mut mac = None;
    let mut dst = None;
    let mut port = None;
    let mut via = None;
    for attribute in message.attributes {
        match attribute {
            NeighbourAttribute::LinkLayerAddress(bytes) => mac = attributes::mac(&bytes),
            NeighbourAttribute::Destination(address) => dst = ip(address),
            NeighbourAttribute::Port(number) => port = Some(number),
            NeighbourAttribute::IfIndex(index) => via = Some(index),
            _ => {}
        }
    }
    Ok(mac.zip(dst).map(|(mac, dst)| FdbEntry {
        dev: message.header.ifindex,
        mac,
        dst,
        port,
        via,
    }))
}

/// Converts a destination, which the packet crate leaves as raw bytes in `AF_BRIDGE` messages.
fn ip(address: NeighbourAddress) -> Option<IpAddr> {
    match address {
        NeighbourAddress::Inet(v4) => Some(v4.into()),
        NeighbourAddress::Inet6(v6) => Some(v6.into()),
        NeighbourAddress::Other(bytes) => attributes::ip(&bytes),
        _ => None,
    }
}
