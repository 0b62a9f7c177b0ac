//! VXLAN devices (RFC 7348) whose FDB is configured, not learned.

use std::net::IpAddr;

use base::Mac;
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkMessage,
};

use super::message::{create, info};
use crate::request::Request;

/// A VXLAN device to create. It isn't bound to an underlay link, so deleting that link doesn't
/// delete the device.
#[derive(Debug)]
pub struct Vxlan<'a> {
    pub name: &'a str,
    pub info: VxlanInfo,
    pub mac: Mac,
    pub mtu: u32,
}

/// The properties of a VXLAN device that cannot be changed after its creation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VxlanInfo {
    /// VXLAN network identifier, 24 bits.
    pub vni: u32,
    /// Source address of the outer packets. All peers have the same address family.
    pub local: Option<IpAddr>,
    /// The UDP port, both on this node and on the peers.
    pub port: u16,
    /// Whether the device learns FDB entries from received packets.
    pub learning: bool,
}

impl Vxlan<'_> {
    /// Equivalent to `ip link add NAME up address MAC mtu M type vxlan id VNI local IP dstport PORT
    /// [no]learning`.
    pub fn request(&self) -> Request {
        let mut settings = vec![
            InfoVxlan::Id(self.info.vni),
            InfoVxlan::Port(self.info.port),
            InfoVxlan::Learning(self.info.learning),
        ];
        settings.extend(self.info.local.map(|local| match local {
            IpAddr::V4(v4) => InfoVxlan::Local(v4),
            IpAddr::V6(v6) => InfoVxlan::Local6(v6),
        }));
        let mut message = LinkMessage::default();
        message.header.flags = LinkFlags::Up;
        message.header.change_mask = LinkFlags::Up;
        message.attributes = vec![
            LinkAttribute::IfName(self.name.to_owned()),
            LinkAttribute::Address(self.mac.bytes().to_vec()),
            LinkAttribute::Mtu(self.mtu),
            info(InfoKind::Vxlan, Some(InfoData::Vxlan(settings))),
        ];
        create(&message, format!("VXLAN device {}", self.name))
    }
}

impl VxlanInfo {
    pub(super) fn read(settings: &[InfoVxlan]) -> Self {
        let mut properties = Self::default();
        for setting in settings {
            match setting {
                InfoVxlan::Id(vni) => properties.vni = *vni,
                InfoVxlan::Local(v4) => properties.local = Some((*v4).into()),
                InfoVxlan::Local6(v6) => properties.local = Some((*v6).into()),
                InfoVxlan::Port(port) => properties.port = *port,
                InfoVxlan::Learning(learning) => properties.learning = *learning,
                _ => {}
            }
        }
        properties
    }
}
