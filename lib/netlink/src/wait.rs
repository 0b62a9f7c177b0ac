//! Waits for changes that the kernel makes in the background, using its notifications instead of
//! polling.

use std::net::IpAddr;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use netlink_packet_route::route::RouteAttribute;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::error::{Error, Result};
use crate::link::query::get_by_name;
use crate::route::read::lookup;
use crate::socket::Socket;

// include/uapi/linux/rtnetlink.h
/// `RTNLGRP_LINK`.
const LINK_EVENTS: u32 = 1;
/// `RTNLGRP_IPV6_ROUTE`.
const IPV6_ROUTE_EVENTS: u32 = 11;

pub(crate) fn until_forwarding(socket: &mut Socket, port: &str, timeout: Duration) -> Result<bool> {
    until(socket, LINK_EVENTS, timeout, |socket| {
        let link = get_by_name(socket, port)?;
        Ok(link
            .and_then(|link| link.port)
            .is_some_and(|port| port.forwarding))
    })
}

pub(crate) fn until_operational(
    socket: &mut Socket,
    name: &str,
    timeout: Duration,
) -> Result<bool> {
    until(socket, LINK_EVENTS, timeout, |socket| {
        Ok(get_by_name(socket, name)?.is_some_and(|link| link.operational))
    })
}

pub(crate) fn until_local_route(
    socket: &mut Socket,
    index: u32,
    address: IpAddr,
    timeout: Duration,
) -> Result<bool> {
    until(socket, IPV6_ROUTE_EVENTS, timeout, |socket| {
        let on_link = Some(RouteAttribute::Oif(index));
        Ok(lookup(socket, address, on_link)?.is_some_and(|route| route.local))
    })
}

/// Waits for `condition`, re-evaluating it after each event in the multicast `group`. Returns false
/// on timeout.
fn until(
    socket: &mut Socket,
    group: u32,
    timeout: Duration,
    condition: impl Fn(&mut Socket) -> Result<bool>,
) -> Result<bool> {
    if condition(socket)? {
        return Ok(true);
    }
    let deadline = Instant::now() + timeout;
    let mut events = Socket::open(netlink_sys::protocols::NETLINK_ROUTE)?;
    events.subscribe(group)?;
    // Check again before each wait: there is no event for a change before the subscription.
    while !condition(socket)? {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(false);
        }
        let has_event = wait_readable(&events, left)?;
        if !has_event {
            return Ok(false);
        }
        // The event's content doesn't matter, because the condition queries the kernel again.
        match events.receive(|_| Ok(())) {
            // Events were lost, possibly the expected one.
            Err(error) if error.errno() == Some(Errno::ENOBUFS) => {}
            outcome => outcome?,
        }
    }
    Ok(true)
}

/// Returns true when the socket is readable, false after `timeout`.
fn wait_readable(events: &Socket, timeout: Duration) -> Result<bool> {
    // `poll` can wait for at most 24 days.
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
    let mut descriptors = [PollFd::new(events.as_fd(), PollFlags::POLLIN)];
    let ready = poll(&mut descriptors, timeout)
        .map_err(|errno| Error::io("wait for events of the kernel")(errno.into()))?;
    Ok(ready > 0)
}
