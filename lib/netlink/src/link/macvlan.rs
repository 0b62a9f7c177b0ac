//! macvlan links: additional MAC addresses on a parent link.

use netlink_packet_route::link::{InfoData, InfoKind, InfoMacVlan, MacVlanMode};

use super::new::NewLink;
use crate::request::Request;

/// How macvlans on the same parent link can reach each other (`MACVLAN_MODE_…`,
/// include/uapi/linux/if_link.h).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MacvlanMode {
    /// They cannot reach each other.
    Private,
    /// They reach each other through an external switch (IEEE 802.1Qbg).
    Vepa,
    /// They reach each other directly.
    Bridge,
    /// The parent link has only this macvlan.
    Passthru,
}

#[derive(Clone, Copy, Debug)]
pub struct Macvlan<'a> {
    pub link: NewLink<'a>,
    pub mode: MacvlanMode,
    /// Length of the broadcast queue in packets (Linux 5.11); `None` for the kernel's
    /// default, 1000.
    pub broadcast_queue: Option<u32>,
}

impl Macvlan<'_> {
    /// Equivalent to `ip link add link BELOW name NAME netns NS address MAC mtu BYTES type macvlan
    /// mode MODE bcqueuelen N`.
    pub fn request(&self) -> Request {
        let mut data = vec![InfoMacVlan::Mode(self.mode.into())];
        data.extend(self.broadcast_queue.map(InfoMacVlan::BcQueueLen));
        self.link
            .request("macvlan", InfoKind::MacVlan, Some(InfoData::MacVlan(data)))
    }
}

impl MacvlanMode {
    /// Finds the mode in the kernel's attributes; `None` if it is missing or unknown.
    pub(super) fn read(settings: &[InfoMacVlan]) -> Option<Self> {
        settings.iter().find_map(|setting| match setting {
            InfoMacVlan::Mode(MacVlanMode::Private) => Some(Self::Private),
            InfoMacVlan::Mode(MacVlanMode::Vepa) => Some(Self::Vepa),
            InfoMacVlan::Mode(MacVlanMode::Bridge) => Some(Self::Bridge),
            InfoMacVlan::Mode(MacVlanMode::Passthrough) => Some(Self::Passthru),
            _ => None,
        })
    }
}

impl From<MacvlanMode> for MacVlanMode {
    fn from(mode: MacvlanMode) -> Self {
        match mode {
            MacvlanMode::Private => Self::Private,
            MacvlanMode::Vepa => Self::Vepa,
            MacvlanMode::Bridge => Self::Bridge,
            MacvlanMode::Passthru => Self::Passthrough,
        }
    }
}
