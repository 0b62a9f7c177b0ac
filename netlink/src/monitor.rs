//! Notifications of the kernel. They only say that something changed; read the new state with a
//! [`Handle`](crate::Handle).

use std::os::fd::{AsFd, BorrowedFd};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::error::{Error, Result};
use crate::link::message::{RTM_DELLINK, RTM_NEWLINK, RTM_SETLINK};
use crate::socket::Socket;

/// Multicast groups of include/uapi/linux/rtnetlink.h: links, neighbours, addresses and routes of both families, nexthops.
const GROUPS: [u32; 7] = [1, 3, 5, 7, 9, 11, 32];
/// `RTNLGRP_LINK`.
const LINKS: [u32; 1] = [1];
/// `RTNLGRP_LINK`, `RTNLGRP_TC`.
const LINKS_AND_QDISCS: [u32; 2] = [1, 4];
/// `NFNLGRP_NFTABLES`, include/uapi/linux/netfilter/nfnetlink.h.
const NFTABLES: u32 = 7;

/// Maximum number of datagrams that one call of [`Monitor::drain`] reads, so that a flood of events cannot block the
/// caller.
const AT_ONCE: usize = 256;

/// The changed object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The link with this index.
    Link(u32),
    /// An address of the link with this index.
    Address(u32),
    /// A neighbour or FDB entry of the link with this index.
    Neighbour(u32),
    /// A route with this protocol number.
    Route(u8),
    /// A nexthop with this protocol number.
    Nexthop(u8),
    /// The nftables ruleset.
    Ruleset,
    /// The receive buffer was full and events were lost: read everything again.
    Overrun,
}

/// A subscription to events. Poll it for reading, then call [`Monitor::drain`]. Equals `ip monitor` and `nft monitor`.
#[derive(Debug)]
pub struct Monitor {
    socket: Socket,
    parse: fn(u16, &[u8]) -> Option<Event>,
}

impl Monitor {
    /// Subscribes to links, addresses, neighbours, routes and nexthops in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If no socket can be opened.
    pub fn route() -> Result<Self> {
        Self::route_groups(&GROUPS)
    }

    /// Subscribes to links in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If no socket can be opened.
    pub fn links() -> Result<Self> {
        Self::route_groups(&LINKS)
    }

    /// As [`Monitor::links`]. A change of a queueing discipline is reported as one of its link.
    ///
    /// # Errors
    /// If no socket can be opened.
    pub fn links_and_qdiscs() -> Result<Self> {
        Self::route_groups(&LINKS_AND_QDISCS)
    }

    fn route_groups(groups: &[u32]) -> Result<Self> {
        let mut socket = Socket::open(netlink_sys::protocols::NETLINK_ROUTE)?;
        groups
            .iter()
            .try_for_each(|&group| socket.subscribe(group))?;
        socket.set_non_blocking()?;
        Ok(Self {
            socket,
            parse: route_event,
        })
    }

    /// Subscribes to changes of the nftables ruleset.
    ///
    /// # Errors
    /// If the kernel does not support netfilter netlink.
    pub fn nftables() -> Result<Self> {
        let mut socket = Socket::open(netlink_sys::protocols::NETLINK_NETFILTER)?;
        socket.subscribe(NFTABLES)?;
        socket.set_non_blocking()?;
        Ok(Self {
            socket,
            parse: |_, _| Some(Event::Ruleset),
        })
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
                is_deleted |= message.kind == RTM_DELLINK
                    && route_event(message.kind, message.payload) == Some(Event::Link(link));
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
        for _ in 0..AT_ONCE {
            let received = self.socket.receive(|message| {
                parse(message.kind, message.payload)
                    .into_iter()
                    .for_each(&mut each);
                Ok(())
            });
            match received.as_ref().map_err(Error::errno) {
                Ok(()) => {}
                Err(Some(Errno::EAGAIN)) => return Ok(()),
                Err(Some(Errno::ENOBUFS)) => each(Event::Overrun),
                Err(_) => return received,
            }
        }
        Ok(())
    }
}

impl AsFd for Monitor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// The event of a message, from its type and fixed header.
fn route_event(kind: u16, payload: &[u8]) -> Option<Event> {
    let index = || Some(u32::from_ne_bytes(payload.get(4..8)?.try_into().ok()?));
    match kind {
        RTM_NEWLINK..=RTM_SETLINK => index().map(Event::Link),
        // struct ifaddrmsg
        20..=22 => index().map(Event::Address),
        // struct rtmsg: the sixth byte is the protocol
        24..=26 => payload.get(5).copied().map(Event::Route),
        // struct ndmsg
        28..=30 => index().map(Event::Neighbour),
        // struct tcmsg
        36..=37 => index().map(Event::Link),
        // struct nhmsg: the third byte is the protocol
        104..=106 => payload.get(2).copied().map(Event::Nexthop),
        _ => None,
    }
}
