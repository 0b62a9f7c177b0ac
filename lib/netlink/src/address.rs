//! IP addresses on links.

mod leased;
mod preference;

use std::net::Ipv4Addr;

use ipnetwork::IpNetwork;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, AddressScope};
use nix::libc::{
    IFA_ADDRESS, IFA_F_DADFAILED, IFA_F_DEPRECATED, IFA_F_OPTIMISTIC, IFA_F_PERMANENT,
    IFA_F_TENTATIVE, IFA_FLAGS, IFA_LOCAL, RTM_DELADDR, RTM_GETADDR, RTM_NEWADDR,
};

pub use self::leased::LeasedAddress;
pub(crate) use self::preference::{pinned_routes, prefer_ipv4};
use crate::attributes::{ip, number, split_header, try_each_attribute};
use crate::error::Result;
use crate::request::{Request, emit};
use crate::socket::Socket;

const ABOUT: &str = "an address";
/// Length of `struct ifaddrmsg`.
const HEADER_LENGTH: usize = 8;

/// `IFA_F_SECONDARY` for IPv4, `IFA_F_TEMPORARY` for IPv6.
const IFA_F_SECONDARY: u32 = 0x01;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    /// Index of the link.
    pub index: u32,
    /// The address with its prefix length.
    pub network: IpNetwork,
    /// IPv6: duplicate address detection is still running, so the address cannot be used yet.
    pub tentative: bool,
    /// IPv6: duplicate address detection found another host with this address.
    pub duplicate: bool,
    /// IPv4: the link has an earlier address in the same subnet. IPv6: a temporary address (RFC
    /// 8981).
    pub secondary: bool,
    /// IPv6: the preferred lifetime has expired.
    pub deprecated: bool,
    /// The address does not expire. IPv6: it is not from a router advertisement or DHCP.
    pub permanent: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// IPv6: skip duplicate address detection (`IFA_F_NODAD`).
    pub nodad: bool,
    /// IPv6: the address can be used during duplicate address detection (`IFA_F_OPTIMISTIC`, RFC
    /// 4429). Requires the sysctl `optimistic_dad` of the link.
    pub optimistic: bool,
    /// Do not add a route to the address's subnet (`IFA_F_NOPREFIXROUTE`).
    pub noprefixroute: bool,
}

/// Adds an address. Equivalent to
/// `ip address add ADDRESS/LEN [brd +] dev NAME [nodad] [optimistic] [noprefixroute]`.
pub fn add(index: u32, network: IpNetwork, flags: Flags) -> Request {
    let mut message = message(index, network);
    if let Some(broadcast) = broadcast(network) {
        message
            .attributes
            .push(AddressAttribute::Broadcast(broadcast));
    }
    let mut bits = AddressFlags::empty();
    bits.set(AddressFlags::Nodad, flags.nodad && network.is_ipv6());
    bits.set(
        AddressFlags::Optimistic,
        flags.optimistic && network.is_ipv6(),
    );
    bits.set(AddressFlags::Noprefixroute, flags.noprefixroute);
    if !bits.is_empty() {
        message.attributes.push(AddressAttribute::Flags(bits));
    }
    Request::new(
        RTM_NEWADDR,
        NLM_F_CREATE | NLM_F_EXCL,
        &message,
        "add",
        object(index, network),
    )
}

/// Deletes an address. Equivalent to `ip address delete ADDRESS/LEN dev NAME`.
pub fn delete(index: u32, network: IpNetwork) -> Request {
    Request::new(
        RTM_DELADDR,
        0,
        &message(index, network),
        "delete",
        object(index, network),
    )
}

fn object(index: u32, network: IpNetwork) -> String {
    format!("address {network} of link {index}")
}

fn message(index: u32, network: IpNetwork) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.index = index;
    message.header.prefix_len = network.prefix();
    message.header.family = network.ip().into();
    // As with `ip address`, a loopback address gets the scope `host`.
    if network.ip().is_loopback() {
        message.header.scope = AddressScope::Host;
    }
    message.attributes = vec![
        AddressAttribute::Local(network.ip()),
        AddressAttribute::Address(network.ip()),
    ];
    message
}

/// The broadcast address of an IPv4 subnet; `None` for IPv6, a `/31`, a `/32` and a loopback
/// address, which have none.
fn broadcast(network: IpNetwork) -> Option<Ipv4Addr> {
    match network {
        IpNetwork::V4(v4) if v4.prefix() < 31 && !v4.ip().is_loopback() => Some(v4.broadcast()),
        _ => None,
    }
}

/// The addresses of the link with this index, or of all links.
pub(crate) fn list(socket: &mut Socket, index: Option<u32>) -> Result<Vec<Address>> {
    let mut message = AddressMessage::default();
    // The index 0 selects all links. Linux before 4.20 ignores the index, so the reply is filtered
    // again.
    message.header.index = index.unwrap_or(0);
    socket.dump(RTM_GETADDR, &emit(&message), "addresses", |_, payload| {
        let found = parse(payload)?;
        Ok(found.filter(|address| index.is_none_or(|index| index == address.index)))
    })
}

/// Parses an address; `None` if it is neither a valid IPv4 nor a valid IPv6 address.
pub(crate) fn parse(payload: &[u8]) -> Result<Option<Address>> {
    Ok(parse_with_flags(payload)?.map(|(address, _)| address))
}

/// Like [`parse`], but also returns all `IFA_F_*` flags.
fn parse_with_flags(payload: &[u8]) -> Result<Option<(Address, u32)>> {
    let (header, attributes) = split_header::<HEADER_LENGTH>(ABOUT, payload)?;
    let [_family, prefix_length, first_flags, _scope, index @ ..] = *header;
    let mut local = None;
    let mut address = None;
    let mut flags = u32::from(first_flags);
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        match kind {
            IFA_LOCAL => local = ip(value),
            IFA_ADDRESS => address = ip(value),
            IFA_FLAGS => flags = number(value),
            _ => {}
        }
        Ok(())
    })?;
    // On a point-to-point link, IFA_ADDRESS is the peer's address and IFA_LOCAL is ours. IPv6
    // usually only sends IFA_ADDRESS.
    let Some(own) = local.or(address) else {
        return Ok(None);
    };
    // The kernel never accepts a prefix longer than the address.
    let Ok(network) = IpNetwork::new(own, prefix_length) else {
        return Ok(None);
    };
    let address = Address {
        index: u32::from_ne_bytes(index),
        network,
        // An optimistic address also has the tentative flag, but it can be used already.
        tentative: flags & IFA_F_TENTATIVE != 0 && flags & IFA_F_OPTIMISTIC == 0,
        duplicate: flags & IFA_F_DADFAILED != 0,
        secondary: flags & IFA_F_SECONDARY != 0,
        deprecated: flags & IFA_F_DEPRECATED != 0,
        permanent: flags & IFA_F_PERMANENT != 0,
    };
    Ok(Some((address, flags)))
}
