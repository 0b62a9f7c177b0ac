//! VLAN links (IEEE 802.1Q), which send tagged frames on a parent link. For the VLANs of a bridge
//! port see [`super::PortVlan`].

use netlink_packet_route::link::{InfoData, InfoKind, InfoVlan};

use super::new::NewLink;
use crate::request::Request;

#[derive(Clone, Copy, Debug)]
pub struct Vlan<'a> {
    /// The link inherits its parent's MAC.
    pub link: NewLink<'a>,
    /// VLAN id, 0–4094.
    pub id: u16,
}

impl Vlan<'_> {
    /// Equivalent to `ip link add link BELOW name NAME netns NS mtu BYTES type vlan id ID`.
    pub fn request(&self) -> Request {
        let data = vec![InfoVlan::Id(self.id)];
        self.link
            .request("vlan", InfoKind::Vlan, Some(InfoData::Vlan(data)))
    }
}

pub(super) fn read(settings: &[InfoVlan]) -> Option<u16> {
    settings.iter().find_map(|setting| match setting {
        InfoVlan::Id(id) => Some(*id),
        _ => None,
    })
}
