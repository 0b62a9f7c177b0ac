//! Nexthop objects, which many routes can share by their id. The packet crate does not support them
//! (`struct nhmsg`, `NHA_…` in include/uapi/linux/nexthop.h; Linux 5.3).

use std::net::IpAddr;

use base::IpFamily;
use netlink_packet_core::{DefaultNla, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};

use crate::attributes::{as_array, ip, octets, try_each_attribute};
use crate::error::{Error, Result};
use crate::request::{Bytes, Request, emit};
use crate::socket::Socket;

const RTM_NEWNEXTHOP: u16 = 104;
const RTM_DELNEXTHOP: u16 = 105;
const RTM_GETNEXTHOP: u16 = 106;

const NHA_ID: u16 = 1;
const NHA_OIF: u16 = 5;
const NHA_GATEWAY: u16 = 6;
/// `RTNH_F_ONLINK`, include/uapi/linux/rtnetlink.h.
const ONLINK: u32 = 4;
/// Length of `struct nhmsg`.
const HEADER_LENGTH: usize = 8;
const AF_UNSPEC: u8 = 0;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

/// A nexthop, existing or new. IPv4 routes may use an IPv6 gateway, but not the reverse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Nexthop {
    /// The nexthop's id, which must not be 0.
    pub id: u32,
    pub gw: IpAddr,
    /// Index of the outgoing link.
    pub dev: u32,
    /// Protocol number (`RTPROT_…`).
    pub protocol: u8,
    /// Treat the gateway as directly connected, even if no subnet of the link contains it
    /// (`RTNH_F_ONLINK`).
    pub onlink: bool,
}

impl Nexthop {
    /// Adds the nexthop; fails if the id exists. Equivalent to `ip nexthop add …`.
    pub fn create(&self) -> Request {
        self.request(
            RTM_NEWNEXTHOP,
            NLM_F_CREATE | NLM_F_EXCL,
            self.payload(),
            "create",
        )
    }

    /// Adds the nexthop, or replaces the one with the same id; routes that use it then use the new
    /// one. Equivalent to `ip nexthop replace id ID via GW dev NAME [onlink] protocol P`.
    pub fn replace(&self) -> Request {
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        self.request(RTM_NEWNEXTHOP, flags, self.payload(), "replace")
    }

    fn payload(&self) -> Vec<u8> {
        let family = IpFamily::of(self.gw).choose(AF_INET, AF_INET6);
        let flags = if self.onlink { ONLINK } else { 0 };
        let attributes = [
            DefaultNla::new(NHA_ID, self.id.to_ne_bytes().to_vec()),
            DefaultNla::new(NHA_OIF, self.dev.to_ne_bytes().to_vec()),
            DefaultNla::new(NHA_GATEWAY, octets(self.gw)),
        ];
        message(family, self.protocol, flags, &attributes)
    }

    /// Deletes the nexthop and the routes that use it. Equivalent to `ip nexthop delete id ID`.
    pub fn delete(&self) -> Request {
        let id = [DefaultNla::new(NHA_ID, self.id.to_ne_bytes().to_vec())];
        // The id alone selects the nexthop: the kernel rejects a deletion whose header has a
        // protocol or flags.
        self.request(RTM_DELNEXTHOP, 0, message(AF_UNSPEC, 0, 0, &id), "delete")
    }

    fn request(&self, kind: u16, flags: u16, payload: Vec<u8>, verb: &'static str) -> Request {
        Request::new(
            kind,
            flags,
            &Bytes(payload),
            verb,
            format!("nexthop {} via {}", self.id, self.gw),
        )
    }
}

/// Encodes `struct nhmsg` and attributes.
fn message(family: u8, protocol: u8, flags: u32, attributes: &[DefaultNla]) -> Vec<u8> {
    let scope = 0;
    let reserved = 0;
    let mut bytes = vec![family, scope, protocol, reserved];
    bytes.extend(flags.to_ne_bytes());
    for attribute in attributes {
        bytes.extend(emit(attribute));
    }
    bytes
}

pub(crate) fn list(socket: &mut Socket, protocol: u8) -> Result<Vec<Nexthop>> {
    let query = message(AF_UNSPEC, 0, 0, &[]);
    socket.dump(RTM_GETNEXTHOP, &query, "nexthops", |_, payload| {
        Ok(parse(payload)?.filter(|nexthop| nexthop.protocol == protocol))
    })
}

/// Parses a nexthop with a gateway; `None` for groups, blackholes and nexthops without a gateway.
pub(crate) fn parse(payload: &[u8]) -> Result<Option<Nexthop>> {
    const ABOUT: &str = "a nexthop";
    let Some((header, attributes)) = payload.split_first_chunk::<HEADER_LENGTH>() else {
        return Err(Error::decode(ABOUT)("it is cut short".into()));
    };
    let [_family, _scope, protocol, _reserved, flags @ ..] = *header;
    let mut id = None;
    let mut dev = None;
    let mut gw = None;
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        match kind {
            NHA_ID => id = as_array(value).map(u32::from_ne_bytes),
            NHA_OIF => dev = as_array(value).map(u32::from_ne_bytes),
            NHA_GATEWAY => gw = ip(value),
            _ => {}
        }
        Ok(())
    })?;
    let (Some(id), Some(dev), Some(gw)) = (id, dev, gw) else {
        return Ok(None);
    };
    Ok(Some(Nexthop {
        id,
        gw,
        dev,
        protocol,
        onlink: u32::from_ne_bytes(flags) & ONLINK != 0,
    }))
}
