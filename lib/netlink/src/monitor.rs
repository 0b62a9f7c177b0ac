//! Notifications of the kernel. They only say that something changed; read the new state with a
//! [`Handle`](crate::Handle).

use std::os::fd::{AsFd, BorrowedFd};

use netlink_packet_core::NLM_F_REPLACE;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::attributes;
use crate::error::{Error, Result};
use crate::link::mdb::{RTM_DELMDB, RTM_NEWMDB};
use crate::link::message::{RTM_DELLINK, RTM_NEWLINK, RTM_SETLINK};
use crate::route::read::output_link;
use crate::socket::{Incoming, Socket};

/// Multicast groups of include/uapi/linux/rtnetlink.h: links, neighbours, addresses and routes of both families, nexthops.
const GROUPS: [u32; 7] = [1, 3, 5, 7, 9, 11, 32];
/// `RTNLGRP_IPV4_IFADDR`, `RTNLGRP_IPV6_IFADDR`.
const ADDRESSES: [u32; 2] = [5, 9];
/// `RTNLGRP_LINK`.
const LINKS: [u32; 1] = [1];
/// `RTNLGRP_LINK`, `RTNLGRP_TC`.
const LINKS_AND_QDISCS: [u32; 2] = [1, 4];
/// `RTNLGRP_LINK`, `RTNLGRP_NEIGH`, `RTNLGRP_MDB`.
const MULTICAST: [u32; 3] = [1, 3, 26];
/// `RTNLGRP_IPV4_NETCONF`, `RTNLGRP_IPV6_NETCONF`, `RTNLGRP_IPV4_RULE`, `RTNLGRP_IPV6_RULE`.
const SETTINGS: [u32; 4] = [24, 25, 8, 19];

/// The changed object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The link with this index.
    Link(u32),
    /// An address of the link with this index.
    Address(u32),
    /// A neighbour or FDB entry of the link with this index.
    Neighbour(u32),
    /// An MDB entry of the link with this index.
    Group(u32),
    /// A route.
    Route {
        /// Its protocol number.
        protocol: u8,
        /// Its link, if the change affects no other one. `None` for a replacement, a default route, and a route without a single link.
        only_link: Option<u32>,
    },
    /// A nexthop with this protocol number.
    Nexthop(u8),
    /// The setting for forwarding of the link with this index, also of a new link. `None` for the settings `all` and `default`.
    Forwarding(Option<u32>),
    /// A routing rule.
    Rule,
    /// The receive buffer was full and events were lost: read everything again.
    Overrun,
}

/// A subscription to events. Poll it for reading, then call [`Monitor::drain`]. Equals `ip monitor`.
#[derive(Debug)]
pub struct Monitor {
    socket: Socket,
    parse: Parser,
}

type Parser = fn(&Incoming) -> Option<Event>;

impl Monitor {
    /// Subscribes to links, addresses, neighbours, routes and nexthops in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If no socket can be opened.
    pub fn route() -> Result<Self> {
        Self::route_groups(&GROUPS, any_event)
    }

    /// As [`Monitor::route`], and to [`Event::Forwarding`] and [`Event::Rule`].
    ///
    /// # Errors
    /// If no socket can be opened.
    pub fn route_and_forwarding() -> Result<Self> {
        Self::route_groups(&[&GROUPS[..], &SETTINGS].concat(), any_event)
    }

    /// Subscribes to addresses in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If no socket can be opened.
    pub fn addresses() -> Result<Self> {
        Self::route_groups(&ADDRESSES, any_event)
    }

    /// Subscribes to links in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If no socket can be opened.
    pub fn links() -> Result<Self> {
        Self::route_groups(&LINKS, link_event)
    }

    /// As [`Monitor::links`]. A change of a queueing discipline is reported as one of its link.
    ///
    /// # Errors
    /// If no socket can be opened.
    pub fn links_and_qdiscs() -> Result<Self> {
        Self::route_groups(&LINKS_AND_QDISCS, link_event)
    }

    /// Subscribes to links, and to neighbours and FDB and MDB entries, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If no socket can be opened.
    pub fn multicast() -> Result<Self> {
        Self::route_groups(&MULTICAST, any_event)
    }

    fn route_groups(groups: &[u32], parse: Parser) -> Result<Self> {
        let mut socket = Socket::open(netlink_sys::protocols::NETLINK_ROUTE)?;
        groups
            .iter()
            .try_for_each(|&group| socket.subscribe(group))?;
        socket.set_non_blocking()?;
        Ok(Self { socket, parse })
    }

    /// Waits until a link has been deleted, or until `other` is readable or closed.
    ///
    /// # Errors
    /// If events were lost.
    pub fn wait_deleted(&mut self, link: u32, other: impl AsFd) -> Result<()> {
        let mut is_deleted = false;
        while !is_deleted {
            let mut descriptors = [other.as_fd(), self.as_fd()]
                .map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN));
            poll(&mut descriptors, PollTimeout::NONE)
                .map_err(|errno| Error::io("wait for events of the kernel")(errno.into()))?;
            if descriptors[0].any() != Some(false) {
                return Ok(());
            }
            self.socket.receive(|message| {
                is_deleted |=
                    message.kind == RTM_DELLINK && link_event(&message) == Some(Event::Link(link));
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Calls `each` with the pending events, without blocking. If more events arrive than one call handles, the socket
    /// stays readable.
    ///
    /// # Errors
    /// If reading from the socket fails.
    pub fn drain(&mut self, mut each: impl FnMut(Event)) -> Result<()> {
        let parse = self.parse;
        self.socket.drain(&mut |message| {
            let event = message.map_or(Some(Event::Overrun), parse);
            event.into_iter().for_each(&mut each);
        })
    }
}

impl AsFd for Monitor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn link_event(message: &Incoming) -> Option<Event> {
    match message.kind {
        // struct ifinfomsg, struct tcmsg
        RTM_NEWLINK..=RTM_SETLINK | 36..=37 => link_index(message).map(Event::Link),
        _ => None,
    }
}

fn any_event(message: &Incoming) -> Option<Event> {
    let payload = message.payload;
    match message.kind {
        // struct ifaddrmsg
        20..=22 => link_index(message).map(Event::Address),
        // struct rtmsg: the second byte is the prefix length, the sixth the protocol
        24..=26 => {
            let is_confined = *payload.get(1)? > 0 && message.flags & NLM_F_REPLACE == 0;
            Some(Event::Route {
                protocol: *payload.get(5)?,
                only_link: output_link(payload).filter(|_| is_confined),
            })
        }
        // struct ndmsg
        28..=30 => link_index(message).map(Event::Neighbour),
        // struct fib_rule_hdr
        32..=33 => Some(Event::Rule),
        // struct netconfmsg
        80 => forwarding_event(payload.get(4..)?),
        // struct br_port_msg
        RTM_NEWMDB | RTM_DELMDB => link_index(message).map(Event::Group),
        // struct nhmsg: the third byte is the protocol
        104..=106 => payload.get(2).copied().map(Event::Nexthop),
        _ => link_event(message),
    }
}

fn forwarding_event(settings: &[u8]) -> Option<Event> {
    /// `NETCONFA_IFINDEX` and `NETCONFA_FORWARDING`, include/uapi/linux/netconf.h.
    const INDEX: u16 = 1;
    const FORWARDING: u16 = 2;
    let mut index = None;
    let mut is_forwarding = false;
    let parsed = attributes::each("settings of a link", settings, &mut |kind, value| {
        match kind {
            // `all` and `default` have negative numbers.
            INDEX => {
                index = Some(attributes::number(value)).filter(|index| index.cast_signed() > 0)
            }
            FORWARDING => is_forwarding = true,
            _ => {}
        }
        Ok(())
    });
    (parsed.is_ok() && is_forwarding).then_some(Event::Forwarding(index))
}

fn link_index(message: &Incoming) -> Option<u32> {
    Some(u32::from_ne_bytes(
        message.payload.get(4..8)?.try_into().ok()?,
    ))
}
