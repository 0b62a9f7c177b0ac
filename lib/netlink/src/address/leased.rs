//! Additional addresses of a host that expire unless they are renewed.

use std::net::IpAddr;
use std::time::Duration;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, CacheInfo};

use super::{ABOUT, HEADER, RTM_GETADDR, RTM_NEWADDR, delete, message, object, parse};
use crate::attributes::{each, number, split};
use crate::error::Result;
use crate::request::{Request, emit};
use crate::socket::Socket;

/// include/uapi/linux/if_addr.h
const IFA_RT_PRIORITY: u16 = 9;

/// A deprecated address without a subnet, which the host does not choose as the source of its packets.
///
/// Its metric marks the owner: it has no effect without a prefix route, and `IFA_PROTO` requires Linux 5.18.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeasedAddress {
    /// Index of the link.
    pub link: u32,
    /// IP address.
    pub ip: IpAddr,
}

impl LeasedAddress {
    /// Adds or renews the address. Equals
    /// `ip address replace IP dev NAME metric MARK valid_lft SECONDS preferred_lft 0 noprefixroute [nodad]`.
    pub fn replace(&self, mark: u32, lifetime: Duration) -> Request {
        let mut message = message(self.link, self.ip.into());
        let mut flags = AddressFlags::Noprefixroute;
        flags.set(AddressFlags::Nodad, self.ip.is_ipv6());
        let mut lifetimes = CacheInfo::default();
        lifetimes.ifa_valid = lifetime.as_secs().try_into().unwrap_or(u32::MAX - 1);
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

    /// Deletes the address. Equals `ip address delete IP dev NAME`.
    pub fn delete(&self) -> Request {
        delete(self.link, self.ip.into())
    }

    pub(crate) fn list(socket: &mut Socket, mark: u32) -> Result<Vec<Self>> {
        socket.dump(
            RTM_GETADDR,
            &emit(&AddressMessage::default()),
            "addresses",
            |_, payload| {
                let mut is_marked = false;
                each(
                    ABOUT,
                    split::<HEADER>(ABOUT, payload)?.1,
                    &mut |kind, value| {
                        is_marked |= kind == IFA_RT_PRIORITY && number(value) == mark;
                        Ok(())
                    },
                )?;
                let leased = parse(payload)?.filter(|address| {
                    is_marked
                        && !address.permanent
                        && address.network == address.network.ip().into()
                });
                Ok(leased.map(|address| Self {
                    link: address.index,
                    ip: address.network.ip(),
                }))
            },
        )
    }
}
