//! ipvlan links: additional IP addresses on a parent link, with the same MAC.

use netlink_packet_route::link::{InfoData, InfoIpVlan, InfoKind, IpVlanMode};

use super::new::NewLink;
use crate::request::Request;

/// The layer at which the kernel assigns packets to ipvlans (`IPVLAN_MODE_…`,
/// include/uapi/linux/if_link.h).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IpvlanMode {
    /// Layer 2: ARP, NDP and broadcasts work as on other links.
    L2,
    /// Layer 3: no broadcasts.
    L3,
    /// Like `L3`, but packets also pass through the host's netfilter.
    L3s,
}

#[derive(Clone, Copy, Debug)]
pub struct Ipvlan<'a> {
    /// The link inherits its parent's MAC.
    pub link: NewLink<'a>,
    pub mode: IpvlanMode,
}

impl Ipvlan<'_> {
    /// Equivalent to `ip link add link BELOW name NAME netns NS mtu BYTES type ipvlan mode MODE`.
    pub fn request(&self) -> Request {
        let data = vec![InfoIpVlan::Mode(self.mode.into())];
        self.link
            .request("ipvlan", InfoKind::IpVlan, Some(InfoData::IpVlan(data)))
    }
}

impl IpvlanMode {
    /// Finds the mode in the kernel's attributes; `None` if it is missing or unknown.
    pub(super) fn read(settings: &[InfoIpVlan]) -> Option<Self> {
        settings.iter().find_map(|setting| match setting {
            InfoIpVlan::Mode(IpVlanMode::L2) => Some(Self::L2),
            InfoIpVlan::Mode(IpVlanMode::L3) => Some(Self::L3),
            InfoIpVlan::Mode(IpVlanMode::L3S) => Some(Self::L3s),
            _ => None,
        })
    }
}

impl From<IpvlanMode> for IpVlanMode {
    fn from(mode: IpvlanMode) -> Self {
        match mode {
            IpvlanMode::L2 => Self::L2,
            IpvlanMode::L3 => Self::L3,
            IpvlanMode::L3s => Self::L3S,
        }
    }
}
