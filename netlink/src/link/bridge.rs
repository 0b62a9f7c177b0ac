//! Bridges.

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::link::{InfoBridge, InfoData, InfoKind, LinkAttribute, LinkMessage};

use super::message::{RTM_NEWLINK, by_index, info};
use crate::request::Request;

/// A new bridge, which is down.
#[derive(Debug, Default)]
pub struct Bridge<'a> {
    /// Interface name.
    pub name: &'a str,
    /// MTU in bytes; `None` for the kernel's default, 1500.
    pub mtu: Option<u32>,
    /// Enable VLAN filtering.
    pub vlan_filtering: bool,
}

/// Properties of a bridge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BridgeInfo {
    /// Whether VLAN filtering is enabled.
    pub vlan_filtering: bool,
    /// Whether IGMP and MLD snooping is enabled.
    pub multicast_snooping: bool,
}

impl Bridge<'_> {
    /// Equals `ip link add NAME mtu M type bridge [vlan_filtering 1]`.
    pub fn request(&self) -> Request {
        let mut message = LinkMessage::default();
        message
            .attributes
            .push(LinkAttribute::IfName(self.name.to_owned()));
        message.attributes.extend(self.mtu.map(LinkAttribute::Mtu));
        let data = self
            .vlan_filtering
            .then(|| InfoData::Bridge(vec![InfoBridge::VlanFiltering(true)]));
        message.attributes.push(info(InfoKind::Bridge, data));
        let object = format!("bridge {}", self.name);
        Request::new(
            RTM_NEWLINK,
            NLM_F_CREATE | NLM_F_EXCL,
            &message,
            "create",
            object,
        )
    }
}

impl BridgeInfo {
    pub(super) fn read(settings: &[InfoBridge]) -> Self {
        Self {
            vlan_filtering: settings.contains(&InfoBridge::VlanFiltering(true)),
            multicast_snooping: settings.contains(&InfoBridge::MulticastSnooping(true)),
        }
    }
}

/// Enables or disables VLAN filtering. Equals `ip link set dev NAME type bridge vlan_filtering 0|1`. The kernel
/// requires `CONFIG_BRIDGE_VLAN_FILTERING`.
pub fn set_vlan_filtering(index: u32, on: bool) -> Request {
    set(
        index,
        InfoBridge::VlanFiltering(on),
        "set VLAN filtering of",
    )
}

/// Enables or disables IGMP and MLD snooping. Equals `ip link set dev NAME type bridge mcast_snooping 0|1`.
pub fn set_multicast_snooping(index: u32, on: bool) -> Request {
    set(
        index,
        InfoBridge::MulticastSnooping(on),
        "set multicast snooping of",
    )
}

fn set(index: u32, setting: InfoBridge, verb: &'static str) -> Request {
    let mut message = by_index(index);
    let data = InfoData::Bridge(vec![setting]);
    message.attributes.push(info(InfoKind::Bridge, Some(data)));
    Request::new(RTM_NEWLINK, 0, &message, verb, format!("bridge {index}"))
}
