//! Change notifications from the kernel. An [`Event`] only says that something changed; read the
//! new state with a [`Handle`](crate::Handle).

use std::os::fd::{AsFd, BorrowedFd};

use ipnetwork::IpNetwork;
use netlink_packet_core::NLM_F_REPLACE;
use nix::libc::{
    RTM_DELLINK, RTM_DELMDB, RTM_DELQDISC, RTM_DELRULE, RTM_DELTFILTER, RTM_GETADDR, RTM_GETNEIGH,
    RTM_GETROUTE, RTM_NEWADDR, RTM_NEWLINK, RTM_NEWMDB, RTM_NEWNEIGH, RTM_NEWNETCONF, RTM_NEWQDISC,
    RTM_NEWROUTE, RTM_NEWRULE, RTM_SETLINK, RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV4_NETCONF,
    RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV4_RULE, RTNLGRP_IPV6_IFADDR, RTNLGRP_IPV6_NETCONF,
    RTNLGRP_IPV6_ROUTE, RTNLGRP_IPV6_RULE, RTNLGRP_LINK, RTNLGRP_MDB, RTNLGRP_NEIGH,
    RTNLGRP_NEXTHOP, RTNLGRP_TC,
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::attributes::{number, try_each_attribute, u32_at};
use crate::error::{Error, Result};
use crate::route::read::{output_link, parse};
use crate::socket::{Incoming, Received, Socket};

// Message types, include/uapi/linux/rtnetlink.h.
const RTM_NEWNEXTHOP: u16 = 104;
const RTM_GETNEXTHOP: u16 = 106;

const ROUTING_GROUPS: [u32; 7] = [
    RTNLGRP_LINK,
    RTNLGRP_NEIGH,
    RTNLGRP_IPV4_IFADDR,
    RTNLGRP_IPV4_ROUTE,
    RTNLGRP_IPV6_IFADDR,
    RTNLGRP_IPV6_ROUTE,
    RTNLGRP_NEXTHOP,
];
/// The groups for [`Event::Forwarding`] and [`Event::Rule`].
const SETTINGS_GROUPS: [u32; 4] = [
    RTNLGRP_IPV4_NETCONF,
    RTNLGRP_IPV6_NETCONF,
    RTNLGRP_IPV4_RULE,
    RTNLGRP_IPV6_RULE,
];

/// Identifies the object that changed.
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
    Route {
        protocol: u8,
        /// The route's link, if the change affects no other link. `None` for a replacement, a
        /// default route, or a route that doesn't have exactly one link.
        only_link: Option<u32>,
        /// The route's destination; `None` unless it is a unicast route.
        destination: Option<IpNetwork>,
    },
    /// A nexthop with this protocol number.
    Nexthop(u8),
    /// The forwarding setting of the link with this index; also sent for new links. `None` for the
    /// `all` and `default` settings.
    Forwarding(Option<u32>),
    Rule,
    /// The receive buffer was full and events were lost: read everything again.
    Overrun,
}

/// A subscription to events. Poll it for reading, then call [`Monitor::drain`]. Equivalent to
/// `ip monitor`.
#[derive(Debug)]
pub struct Monitor {
    socket: Socket,
    parse: Parser,
}

/// Converts a message to an event; `None` for a message that the subscriber does not need.
type Parser = fn(&Incoming) -> Option<Event>;

impl Monitor {
    /// Subscribes to links, addresses, neighbours, routes and nexthops in the network namespace of
    /// the calling thread.
    pub fn route() -> Result<Self> {
        Self::subscribe(&ROUTING_GROUPS, any_event)
    }

    /// Like [`Monitor::route`], but also reports [`Event::Forwarding`] and [`Event::Rule`].
    pub fn route_and_forwarding() -> Result<Self> {
        Self::subscribe(&[&ROUTING_GROUPS[..], &SETTINGS_GROUPS].concat(), any_event)
    }

    /// Subscribes to routes and routing rules in the network namespace of the calling thread.
    pub fn routes_and_rules() -> Result<Self> {
        let groups = [
            RTNLGRP_IPV4_ROUTE,
            RTNLGRP_IPV6_ROUTE,
            RTNLGRP_IPV4_RULE,
            RTNLGRP_IPV6_RULE,
        ];
        Self::subscribe(&groups, any_event)
    }

    /// Subscribes to addresses in the network namespace of the calling thread.
    pub fn addresses() -> Result<Self> {
        Self::subscribe(&[RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV6_IFADDR], any_event)
    }

    /// Subscribes to links in the network namespace of the calling thread.
    pub fn links() -> Result<Self> {
        Self::subscribe(&[RTNLGRP_LINK], link_event)
    }

    /// Like [`Monitor::links`], but also reports a queueing discipline change as a change to its
    /// link.
    pub fn links_and_qdiscs() -> Result<Self> {
        Self::subscribe(&[RTNLGRP_LINK, RTNLGRP_TC], link_event)
    }

    /// Subscribes to routes, routing rules, nexthops and links. Reports a change of a queueing
    /// discipline or a filter as a change to its link.
    pub fn paths() -> Result<Self> {
        let groups = [
            RTNLGRP_LINK,
            RTNLGRP_TC,
            RTNLGRP_IPV4_ROUTE,
            RTNLGRP_IPV6_ROUTE,
            RTNLGRP_IPV4_RULE,
            RTNLGRP_IPV6_RULE,
            RTNLGRP_NEXTHOP,
        ];
        Self::subscribe(&groups, |message| match message.kind {
            RTM_NEWQDISC..=RTM_DELTFILTER => link_index(message).map(Event::Link),
            _ => any_event(message),
        })
    }

    /// Subscribes to links, and to neighbours and FDB and MDB entries, in the network namespace of
    /// the calling thread.
    pub fn multicast() -> Result<Self> {
        Self::subscribe(&[RTNLGRP_LINK, RTNLGRP_NEIGH, RTNLGRP_MDB], any_event)
    }

    fn subscribe(groups: &[u32], parse: Parser) -> Result<Self> {
        let mut socket = Socket::open(netlink_sys::protocols::NETLINK_ROUTE)?;
        for group in groups {
            socket.subscribe(*group)?;
        }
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
            let [polled_other, _] = &descriptors;
            // `None` means an event that `nix` doesn't know, which also ends the wait.
            let is_other_idle = polled_other.any() == Some(false);
            if !is_other_idle {
                return Ok(());
            }
            self.socket.receive(|message| {
                if message.kind == RTM_DELLINK && link_index(&message) == Some(link) {
                    is_deleted = true;
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Calls `each` for the pending events, without blocking. One call handles a limited number; if
    /// more are pending, the socket stays readable.
    pub fn drain(&mut self, mut each: impl FnMut(Event)) -> Result<()> {
        let parse = self.parse;
        self.socket.drain(&mut |received| {
            let event = match received {
                Received::Message(message) => parse(&message),
                Received::Overrun => Some(Event::Overrun),
            };
            if let Some(event) = event {
                each(event);
            }
        })
    }
}

impl AsFd for Monitor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Parses a message about a link or one of its queueing disciplines; `None` for other messages.
fn link_event(message: &Incoming) -> Option<Event> {
    match message.kind {
        RTM_NEWLINK..=RTM_SETLINK | RTM_NEWQDISC..=RTM_DELQDISC => {
            link_index(message).map(Event::Link)
        }
        _ => None,
    }
}

/// Parses a message from any group; `None` if it is of an unknown type or too short.
fn any_event(message: &Incoming) -> Option<Event> {
    /// The offset of `nh_protocol` in `struct nhmsg`.
    const NEXTHOP_PROTOCOL: usize = 2;
    match message.kind {
        RTM_NEWADDR..=RTM_GETADDR => link_index(message).map(Event::Address),
        RTM_NEWROUTE..=RTM_GETROUTE => route_event(message),
        RTM_NEWNEIGH..=RTM_GETNEIGH => link_index(message).map(Event::Neighbour),
        RTM_NEWRULE..=RTM_DELRULE => Some(Event::Rule),
        RTM_NEWNETCONF => forwarding_event(message),
        RTM_NEWMDB | RTM_DELMDB => link_index(message).map(Event::Group),
        RTM_NEWNEXTHOP..=RTM_GETNEXTHOP => message
            .payload
            .get(NEXTHOP_PROTOCOL)
            .copied()
            .map(Event::Nexthop),
        _ => link_event(message),
    }
}

fn route_event(message: &Incoming) -> Option<Event> {
    // The start of `struct rtmsg`.
    let &[_family, prefix_length, _, _, _table, protocol] = message.payload.first_chunk()?;
    let is_default_route = prefix_length == 0;
    // The replaced route may have had another link.
    let is_replacement = message.flags & NLM_F_REPLACE != 0;
    let only_link = if is_default_route || is_replacement {
        None
    } else {
        output_link(message.payload)
    };
    let paths = parse(message.payload).unwrap_or_default();
    Some(Event::Route {
        protocol,
        only_link,
        destination: paths.first().map(|route| route.dst),
    })
}

/// Parses a netconf message; `None` unless it includes the forwarding setting.
fn forwarding_event(message: &Incoming) -> Option<Event> {
    /// Length of `struct netconfmsg` with its padding.
    const HEADER_LENGTH: usize = 4;
    // include/uapi/linux/netconf.h
    const NETCONFA_IFINDEX: u16 = 1;
    const NETCONFA_FORWARDING: u16 = 2;
    let settings = message.payload.get(HEADER_LENGTH..)?;
    let mut index = None;
    let mut has_forwarding = false;
    let parsed = try_each_attribute("settings of a link", settings, &mut |kind, value| {
        match kind {
            // `all` and `default` have negative numbers.
            NETCONFA_IFINDEX => index = Some(number(value)).filter(|index| index.cast_signed() > 0),
            NETCONFA_FORWARDING => has_forwarding = true,
            _ => {}
        }
        Ok(())
    });
    // Skip a malformed message just like an unknown one. The kernel never sends any.
    (parsed.is_ok() && has_forwarding).then_some(Event::Forwarding(index))
}

fn link_index(message: &Incoming) -> Option<u32> {
    /// The offset is the same in `struct ifinfomsg`, `ifaddrmsg`, `ndmsg`, `tcmsg` and
    /// `br_port_msg`.
    const INDEX_OFFSET: usize = 4;
    u32_at(message.payload, INDEX_OFFSET)
}
