//! VLANs of a bridge port. The kernel requires `CONFIG_BRIDGE_VLAN_FILTERING`.
//!
//! In the family `AF_BRIDGE`, `RTM_SETLINK` adds VLANs to a port, and `RTM_DELLINK` removes them,
//! not the link.

use netlink_packet_route::AddressFamily;
use netlink_packet_route::link::{
    AfSpecBridge, BridgeVlanInfo, BridgeVlanInfoFlags, LinkAttribute, LinkExtentMask, LinkMessage,
};
use nix::libc::{IFLA_AF_SPEC, RTM_DELLINK, RTM_GETLINK, RTM_SETLINK};

use super::message::by_index;
use super::read::{ABOUT, LinkReply};
use crate::attributes::parse_nested;
use crate::error::Result;
use crate::request::{Request, emit};
use crate::socket::Socket;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortVlan {
    /// VLAN id, 1–4094.
    pub id: u16,
    /// Whether untagged incoming frames belong to this VLAN (PVID).
    pub pvid: bool,
    /// Whether outgoing frames of this VLAN are untagged.
    pub untagged: bool,
}

impl PortVlan {
    /// Adds the port to a VLAN, untagged and as its PVID. Equivalent to
    /// `bridge vlan add dev NAME vid ID pvid untagged`.
    pub fn add_pvid(index: u32, id: u16) -> Request {
        let vlan = info(
            id,
            BridgeVlanInfoFlags::Pvid | BridgeVlanInfoFlags::Untagged,
        );
        request(RTM_SETLINK, index, vec![vlan], "add", id)
    }

    /// Adds the port to a range of VLANs, tagged. Equivalent to
    /// `bridge vlan add dev NAME vid MIN-MAX`.
    pub fn add_tagged(index: u32, min: u16, max: u16) -> Request {
        let vlans = if min == max {
            vec![info(min, BridgeVlanInfoFlags::empty())]
        } else {
            vec![
                info(min, BridgeVlanInfoFlags::RangeBegin),
                info(max, BridgeVlanInfoFlags::RangeEnd),
            ]
        };
        request(RTM_SETLINK, index, vlans, "add", min)
    }

    /// Removes the port from a VLAN. Equivalent to `bridge vlan delete dev NAME vid ID`.
    pub fn delete(index: u32, id: u16) -> Request {
        request(
            RTM_DELLINK,
            index,
            vec![info(id, BridgeVlanInfoFlags::empty())],
            "delete",
            id,
        )
    }
}

fn info(vid: u16, flags: BridgeVlanInfoFlags) -> AfSpecBridge {
    AfSpecBridge::VlanInfo(BridgeVlanInfo { flags, vid })
}

/// The request that adds or deletes `vlans` of the port `index`. `verb` and the VLAN `id` appear in
/// errors.
fn request(
    kind: u16,
    index: u32,
    vlans: Vec<AfSpecBridge>,
    verb: &'static str,
    id: u16,
) -> Request {
    let mut message = by_index(index);
    message.header.interface_family = AddressFamily::Bridge;
    message.attributes.push(LinkAttribute::AfSpecBridge(vlans));
    Request::new(
        kind,
        0,
        &message,
        verb,
        format!("VLAN {id} of bridge port {index}"),
    )
}

/// Lists the VLANs of port `index`. The kernel dumps all ports, so we filter here.
pub(crate) fn list(socket: &mut Socket, index: u32) -> Result<Vec<PortVlan>> {
    let mut message = LinkMessage::default();
    message.header.interface_family = AddressFamily::Bridge;
    message
        .attributes
        .push(LinkAttribute::ExtMask(vec![LinkExtentMask::Brvlan]));
    let query = emit(&message);
    let replies = socket.dump(RTM_GETLINK, &query, "bridge VLANs", |_, payload| {
        let port = LinkReply::new(payload)?;
        let mut settings = Vec::new();
        port.try_each_attribute(|kind, value| {
            if kind == IFLA_AF_SPEC {
                settings = parse_nested::<AfSpecBridge>(ABOUT, value)?;
            }
            Ok(())
        })?;
        Ok((port.index == index).then_some(settings))
    })?;
    let settings = replies.into_iter().flatten();
    Ok(settings.filter_map(as_vlan).collect())
}

/// Returns `None` if the port setting is not a VLAN.
fn as_vlan(setting: AfSpecBridge) -> Option<PortVlan> {
    let AfSpecBridge::VlanInfo(vlan) = setting else {
        return None;
    };
    Some(PortVlan {
        id: vlan.vid,
        pvid: vlan.flags.contains(BridgeVlanInfoFlags::Pvid),
        untagged: vlan.flags.contains(BridgeVlanInfoFlags::Untagged),
    })
}
