//! Intermediate functional blocks (`ifb`): links to which packets are redirected only to be queued.

use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkMessage};

use super::message::{create, info};
use crate::request::Request;

/// An `ifb` link to create. It starts out down, because adding a queueing discipline to a link that
/// is up costs an RCU grace period.
#[derive(Debug)]
pub struct Ifb<'a> {
    pub name: &'a str,
    pub mtu: u32,
}

impl Ifb<'_> {
    /// Equivalent to `ip link add NAME mtu BYTES type ifb`.
    pub fn request(&self) -> Request {
        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::IfName(self.name.to_owned()),
            LinkAttribute::Mtu(self.mtu),
            info(InfoKind::Ifb, None),
        ];
        create(&message, format!("ifb {}", self.name))
    }
}
