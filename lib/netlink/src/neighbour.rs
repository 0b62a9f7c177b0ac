//! Permanent neighbours: configured MAC addresses, for which the kernel sends no ARP or NDP
//! requests.

mod managed;
mod solicitation;

use std::net::IpAddr;

use base::Mac;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE, Parseable};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::RouteProtocol;
use nix::libc::{RTM_DELNEIGH, RTM_GETNEIGH, RTM_NEWNEIGH};

pub use self::managed::ManagedNeighbour;
pub use self::solicitation::{Reachability, Solicitation};
use crate::attributes;
use crate::error::{Error, Result};
use crate::request::{Request, emit};
use crate::socket::Socket;

/// A permanent neighbour, existing or new.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Neighbour {
    /// Index of the link on which the neighbour is reached.
    pub dev: u32,
    pub ip: IpAddr,
    pub mac: Mac,
    /// Protocol number (`RTPROT_…`, as for routes).
    pub protocol: Option<u8>,
}

impl Neighbour {
    /// Adds the neighbour, or replaces the one with the same address. Equivalent to
    /// `ip neighbour replace IP lladdr MAC dev NAME nud permanent [protocol P]`.
    pub fn replace(&self) -> Request {
        let mut message = self.message();
        let mac = NeighbourAttribute::LinkLayerAddress(self.mac.bytes().to_vec());
        message.attributes.push(mac);
        if let Some(protocol) = self.protocol {
            let protocol = NeighbourAttribute::Protocol(RouteProtocol::from(protocol));
            message.attributes.push(protocol);
        }
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        let object = object(self.dev, self.ip);
        Request::new(RTM_NEWNEIGH, flags, &message, "replace", object)
    }

    /// Deletes the neighbour. Equivalent to `ip neighbour delete IP dev NAME`.
    pub fn delete(&self) -> Request {
        let object = object(self.dev, self.ip);
        Request::new(RTM_DELNEIGH, 0, &self.message(), "delete", object)
    }

    fn message(&self) -> NeighbourMessage {
        message(self.dev, self.ip, NeighbourState::Permanent)
    }
}

fn object(dev: u32, ip: IpAddr) -> String {
    format!("neighbour {ip} on link {dev}")
}

fn message(dev: u32, ip: IpAddr, state: NeighbourState) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.ifindex = dev;
    message.header.state = state;
    message.header.family = ip.into();
    message.attributes = vec![NeighbourAttribute::Destination(ip.into())];
    message
}

/// The permanent neighbours of `dev`, IPv4 and IPv6.
pub(crate) fn list(socket: &mut Socket, dev: u32) -> Result<Vec<Neighbour>> {
    dump(socket, dev, permanent)
}

/// Lists the IPv4 and IPv6 neighbour entries of `dev`. Skips the entries for which `convert`
/// returns `None`.
pub(crate) fn dump<T>(
    socket: &mut Socket,
    dev: u32,
    convert: fn(&NeighbourMessage) -> Option<T>,
) -> Result<Vec<T>> {
    let mut message = NeighbourMessage::default();
    message.attributes.push(NeighbourAttribute::IfIndex(dev));
    socket.dump(RTM_GETNEIGH, &emit(&message), "neighbours", |_, payload| {
        let entry = decode(payload)?;
        Ok(convert(&entry).filter(|_| entry.header.ifindex == dev))
    })
}

pub(crate) fn mac(socket: &mut Socket, dev: u32, ip: IpAddr) -> Result<Option<Mac>> {
    Ok(get(socket, dev, ip)?.as_ref().and_then(mac_of))
}

/// The kernel's entry for a neighbour in any state; `None` if it has none.
pub(crate) fn get(socket: &mut Socket, dev: u32, ip: IpAddr) -> Result<Option<NeighbourMessage>> {
    let query = emit(&message(dev, ip, NeighbourState::None));
    socket.get(RTM_GETNEIGH, &query, || object(dev, ip), decode)
}

pub(crate) fn decode(payload: &[u8]) -> Result<NeighbourMessage> {
    NeighbourMessage::parse(payload).map_err(Error::decode("a neighbour"))
}

/// `None` unless the entry is permanent and has an IP address and a MAC.
pub(crate) fn permanent(entry: &NeighbourMessage) -> Option<Neighbour> {
    if entry.header.state != NeighbourState::Permanent {
        return None;
    }
    let mut attributes = entry.attributes.iter();
    let protocol = attributes.find_map(|attribute| match attribute {
        NeighbourAttribute::Protocol(owner) => Some(u8::from(*owner)),
        _ => None,
    });
    Some(Neighbour {
        dev: entry.header.ifindex,
        ip: ip_of(entry)?,
        mac: mac_of(entry)?,
        protocol,
    })
}

pub(crate) fn unresolved(entry: &NeighbourMessage) -> Option<IpAddr> {
    ip_of(entry).filter(|_| entry.header.state == NeighbourState::Incomplete)
}

fn ip_of(entry: &NeighbourMessage) -> Option<IpAddr> {
    let mut attributes = entry.attributes.iter();
    attributes.find_map(|attribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(v4)) => Some((*v4).into()),
        NeighbourAttribute::Destination(NeighbourAddress::Inet6(v6)) => Some((*v6).into()),
        _ => None,
    })
}

fn mac_of(entry: &NeighbourMessage) -> Option<Mac> {
    let mut attributes = entry.attributes.iter();
    attributes.find_map(|attribute| match attribute {
        NeighbourAttribute::LinkLayerAddress(bytes) => attributes::mac(bytes),
        _ => None,
    })
}
