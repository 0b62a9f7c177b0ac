//! Settings of a bridge port.

use netlink_packet_route::link::{
    BridgeMulticastRouterType, BridgePortState, InfoBridgePort, InfoPortData, InfoPortKind,
    LinkAttribute, LinkInfo,
};
use nix::libc::RTM_NEWLINK;

use super::message::{alias_attribute, by_name};
use crate::request::Request;

const MULTICAST_ONLY: [InfoBridgePort; 6] = [
    InfoBridgePort::Learning(false),
    InfoBridgePort::HairpinMode(false),
    InfoBridgePort::UnicastFlood(false),
    InfoBridgePort::BroadcastFlood(false),
    InfoBridgePort::MulticastFlood(true),
    InfoBridgePort::MulticastRouter(BridgeMulticastRouterType::Permanent),
];

/// Settings to apply to a bridge port; `None` keeps the current value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BridgePort<'a> {
    /// Alias, at most 255 bytes.
    pub alias: Option<&'a str>,
    /// Send frames back to the port on which they arrived.
    pub hairpin: Option<bool>,
    /// Do not forward frames between this port and other isolated ports.
    pub isolated: Option<bool>,
    /// Whether the bridge floods unicast frames with an unknown destination MAC to this port.
    pub flood: Option<bool>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PortInfo {
    pub forwarding: bool,
    pub hairpin: bool,
    pub isolated: bool,
    pub flood: bool,
    /// Whether the port has the settings of [`set_multicast_only`].
    pub multicast_only: bool,
}

impl BridgePort<'_> {
    /// Equivalent to `ip link set dev NAME alias A` and
    /// `bridge link set dev NAME [hairpin on|off] [isolated on|off] [flood on|off]`.
    pub fn request(&self, port: &str) -> Request {
        let mut settings = Vec::new();
        settings.extend(self.hairpin.map(InfoBridgePort::HairpinMode));
        settings.extend(self.isolated.map(InfoBridgePort::Isolated));
        settings.extend(self.flood.map(InfoBridgePort::UnicastFlood));
        set(port, self.alias, settings)
    }
}

/// Makes a port get all multicast frames and no others, and learn no addresses. Equivalent to
/// `bridge link set dev NAME learning off hairpin off flood off bcast_flood off mcast_flood on
/// mcast_router 2`.
pub fn set_multicast_only(port: &str) -> Request {
    set(port, None, MULTICAST_ONLY.into())
}

fn set(port: &str, alias: Option<&str>, settings: Vec<InfoBridgePort>) -> Request {
    let mut message = by_name(port);
    message.attributes.extend(alias.map(alias_attribute));
    message.attributes.push(LinkAttribute::LinkInfo(vec![
        LinkInfo::PortKind(InfoPortKind::Bridge),
        LinkInfo::PortData(InfoPortData::BridgePort(settings)),
    ]));
    // Not RTM_SETLINK, which ignores port settings (net/core/rtnetlink.c, rtnl_setlink).
    let object = format!("bridge port {port}");
    Request::new(RTM_NEWLINK, 0, &message, "set up", object)
}

impl PortInfo {
    pub(super) fn read(settings: &[InfoBridgePort]) -> Self {
        Self {
            forwarding: settings.contains(&InfoBridgePort::State(BridgePortState::Forwarding)),
            hairpin: settings.contains(&InfoBridgePort::HairpinMode(true)),
            isolated: settings.contains(&InfoBridgePort::Isolated(true)),
            flood: settings.contains(&InfoBridgePort::UnicastFlood(true)),
            multicast_only: MULTICAST_ONLY
                .iter()
                .all(|setting| settings.contains(setting)),
        }
    }
}
