//! Extra host addresses that expire unless they are renewed.

use std::net::IpAddr;
use std::time::Duration;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, CacheInfo};
use nix::libc::{RTM_GETADDR, RTM_NEWADDR};

use super::{ABOUT, HEADER_LENGTH, delete, message, object, parse};
use crate::attributes::{number, split_header, try_each_attribute};
use crate::error::Result;
use crate::request::{Request, emit};
use crate::socket::Socket;

/// include/uapi/linux/if_addr.h
const IFA_RT_PRIORITY: u16 = 9;
/// The longest lifetime in seconds: `u32::MAX` means forever.
const MAX_LIFETIME: u32 = u32::MAX - 1;

/// A deprecated address without a subnet, so the host never picks it as a source address.
///
/// The address's metric identifies its owner. A metric has no effect without a prefix route, and
/// `IFA_PROTO`, which is meant for this purpose, requires Linux 5.18.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeasedAddress {
    /// Index of the link.
    pub link: u32,
    pub ip: IpAddr,
}

impl LeasedAddress {
    /// Adds or renews the address. `mark` becomes its metric, by which `list` finds it again.
    /// Equivalent to `ip address replace IP dev NAME metric MARK valid_lft SECONDS preferred_lft 0
    /// noprefixroute [nodad]`.
    pub fn replace(&self, mark: u32, lifetime: Duration) -> Request {
        let mut message = message(self.link, self.ip.into());
        let mut flags = AddressFlags::Noprefixroute;
        flags.set(AddressFlags::Nodad, self.ip.is_ipv6());
        // The preferred lifetime stays 0, which makes the address deprecated.
        let mut lifetimes = CacheInfo::default();
        lifetimes.ifa_valid = lifetime.as_secs().try_into().unwrap_or(MAX_LIFETIME);
        message.attributes.extend([
            AddressAttribute::Flags(flags),
            AddressAttribute::CacheInfo(lifetimes),
            AddressAttribute::RoutePriority(mark),
        ]);
        Request::new(
            RTM_NEWADDR,
            NLM_F_CREATE | NLM_F_REPLACE,
            &message,
            "replace",
            object(self.link, self.ip.into()),
        )
    }

    /// Deletes the address. Equivalent to `ip address delete IP dev NAME`.
    pub fn delete(&self) -> Request {
        delete(self.link, self.ip.into())
    }

    /// The leased addresses of all links whose metric is `mark`.
    pub(crate) fn list(socket: &mut Socket, mark: u32) -> Result<Vec<Self>> {
        let query = emit(&AddressMessage::default());
        socket.dump(RTM_GETADDR, &query, "addresses", |_, payload| {
            let is_marked = metric(payload)? == Some(mark);
            let Some(address) = parse(payload)? else {
                return Ok(None);
            };
            let has_no_subnet = address.network == address.network.ip().into();
            let is_leased = is_marked && !address.permanent && has_no_subnet;
            Ok(is_leased.then_some(Self {
                link: address.index,
                ip: address.network.ip(),
            }))
        })
    }
}

fn metric(payload: &[u8]) -> Result<Option<u32>> {
    let (_, attributes) = split_header::<HEADER_LENGTH>(ABOUT, payload)?;
    let mut metric = None;
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        if kind == IFA_RT_PRIORITY {
            metric = Some(number(value));
        }
        Ok(())
    })?;
    Ok(metric)
}
