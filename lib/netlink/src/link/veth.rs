//! veth pairs with the two ends in different network namespaces.

use std::os::fd::{AsFd, AsRawFd};

use base::Mac;
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkMessage,
};

use super::message::{create, info};
use crate::netns::Netns;
use crate::request::Request;

/// A new veth pair, created in one message. The peer is created in another network namespace and is
/// down there: the kernel rejects a peer that is up with `ENOTCONN` (drivers/net/veth.c,
/// `veth_open`).
///
/// Each end has one queue. By default the kernel creates one for each possible CPU and then
/// disables all but one, which takes two RCU grace periods under the lock that all link changes
/// share (`veth_init_queues`).
#[derive(Debug)]
pub struct Veth<'a> {
    /// Name of the end that stays in the handle's namespace.
    pub name: &'a str,
    pub peer_name: &'a str,
    pub peer_netns: &'a Netns,
    /// MTU of both ends in bytes; `None` for the kernel's default, 1500.
    pub mtu: Option<u32>,
    pub mac: Mac,
    pub peer_mac: Mac,
    /// Index of the bridge to which this end is attached.
    pub master: Option<u32>,
    /// Whether this end is up from the start.
    pub up: bool,
}

const ONE_QUEUE: [LinkAttribute; 2] =
    [LinkAttribute::NumTxQueues(1), LinkAttribute::NumRxQueues(1)];

impl Veth<'_> {
    /// Equivalent to `ip link add NAME address MAC mtu M master BR up type veth peer name PEER
    /// netns NS address PEERMAC mtu M`. The request contains the file descriptor of `peer_netns`,
    /// which must stay open until the request is executed.
    pub fn request(&self) -> Request {
        let mut peer = LinkMessage::default();
        peer.attributes = vec![
            LinkAttribute::IfName(self.peer_name.to_owned()),
            LinkAttribute::NetNsFd(self.peer_netns.as_fd().as_raw_fd()),
            LinkAttribute::Address(self.peer_mac.bytes().to_vec()),
        ];
        peer.attributes.extend(ONE_QUEUE);
        peer.attributes.extend(self.mtu.map(LinkAttribute::Mtu));

        let mut message = LinkMessage::default();
        if self.up {
            message.header.flags = LinkFlags::Up;
            message.header.change_mask = LinkFlags::Up;
        }
        message.attributes = vec![
            LinkAttribute::IfName(self.name.to_owned()),
            LinkAttribute::Address(self.mac.bytes().to_vec()),
        ];
        message.attributes.extend(ONE_QUEUE);
        message.attributes.extend(self.mtu.map(LinkAttribute::Mtu));
        message
            .attributes
            .extend(self.master.map(LinkAttribute::Controller));
        message.attributes.push(info(
            InfoKind::Veth,
            Some(InfoData::Veth(InfoVeth::Peer(peer))),
        ));
        let object = format!("veth {} with peer {}", self.name, self.peer_name);
        create(&message, object)
    }
}
