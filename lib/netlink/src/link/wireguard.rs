//! WireGuard devices. [`crate::wireguard`] configures their keys and peers.

use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkFlags, LinkMessage};

use super::message::{create, info};
use crate::request::Request;

/// A new WireGuard device without keys and peers. It drops all packets.
#[derive(Clone, Copy, Debug)]
pub struct Wireguard<'a> {
    pub name: &'a str,
    pub mtu: u32,
}

impl Wireguard<'_> {
    /// Equivalent to `ip link add NAME up mtu M type wireguard`.
    pub fn request(&self) -> Request {
        let mut message = LinkMessage::default();
        message.header.flags = LinkFlags::Up;
        message.header.change_mask = LinkFlags::Up;
        message.attributes = vec![
            LinkAttribute::IfName(self.name.to_owned()),
            LinkAttribute::Mtu(self.mtu),
            info(InfoKind::Wireguard, None),
        ];
        create(&message, format!("WireGuard device {}", self.name))
    }
}
