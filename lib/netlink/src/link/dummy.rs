//! Dummy links, which drop all packets.

use netlink_packet_route::link::InfoKind;

use super::new::NewLink;
use crate::request::Request;

#[derive(Clone, Copy, Debug)]
pub struct Dummy<'a> {
    pub link: NewLink<'a>,
}

impl Dummy<'_> {
    /// Equivalent to `ip link add NAME netns NS address MAC type dummy`.
    pub fn request(&self) -> Request {
        self.link.request("dummy", InfoKind::Dummy, None)
    }
}
