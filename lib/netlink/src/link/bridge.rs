//! Bridges.

use std::time::Duration;

use netlink_packet_route::link::{
    BridgeMulticastRouterType, BridgeStpState, InfoBridge, InfoData, InfoKind, LinkAttribute,
};
use nix::libc::RTM_NEWLINK;

use super::message::{by_index, by_name, create, info};
use crate::request::Request;

/// A bridge to create. It starts out down.
#[derive(Debug, Default)]
pub struct Bridge<'a> {
    pub name: &'a str,
    /// MTU in bytes; `None` for the kernel's default, 1500.
    pub mtu: Option<u32>,
    pub vlan_filtering: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BridgeInfo {
    pub vlan_filtering: bool,
    /// Whether IGMP and MLD snooping is enabled.
    pub multicast_snooping: bool,
    /// Whether the bridge sends IGMP and MLD queries.
    pub multicast_querier: bool,
    /// Whether the host receives all multicast traffic, regardless of the snooped groups.
    pub multicast_router: bool,
    /// The minimum time before the spanning tree protocol lets a new port forward; `None` without
    /// STP.
    pub stp_delay: Option<Duration>,
}

/// Timing of a bridge's IGMP and MLD queries (RFC 2236, section 8).
#[derive(Clone, Copy, Debug)]
pub struct QueryIntervals {
    /// How long listeners have to respond.
    pub response: Duration,
    /// The interval between a port's first two queries.
    pub startup: Duration,
}

impl Bridge<'_> {
    /// Equivalent to `ip link add NAME mtu M type bridge [vlan_filtering 1]`.
    pub fn request(&self) -> Request {
        let mut message = by_name(self.name);
        message.attributes.extend(self.mtu.map(LinkAttribute::Mtu));
        let data = self
            .vlan_filtering
            .then(|| InfoData::Bridge(vec![InfoBridge::VlanFiltering(true)]));
        message.attributes.push(info(InfoKind::Bridge, data));
        let object = format!("bridge {}", self.name);
        create(&message, object)
    }
}

impl BridgeInfo {
    pub(super) fn read(settings: &[InfoBridge]) -> Self {
        Self {
            vlan_filtering: settings.contains(&InfoBridge::VlanFiltering(true)),
            multicast_snooping: settings.contains(&InfoBridge::MulticastSnooping(true)),
            multicast_querier: settings.contains(&InfoBridge::MulticastQuerier(true)),
            multicast_router: settings.contains(&InfoBridge::MulticastRouter(
                BridgeMulticastRouterType::Permanent,
            )),
            stp_delay: stp_delay(settings),
        }
    }
}

/// With the kernel's STP, a port spends one forward delay listening and another learning. A
/// userspace daemon such as mstpd can enable a port immediately.
fn stp_delay(settings: &[InfoBridge]) -> Option<Duration> {
    if settings.contains(&InfoBridge::StpState(BridgeStpState::UserStp)) {
        return Some(Duration::ZERO);
    }
    if !settings.contains(&InfoBridge::StpState(BridgeStpState::KernelStp)) {
        return None;
    }
    settings.iter().find_map(|setting| match setting {
        InfoBridge::ForwardDelay(centiseconds) => {
            Some(2 * Duration::from_millis(10 * u64::from(*centiseconds)))
        }
        _ => None,
    })
}

impl QueryIntervals {
    /// The kernel's defaults for a new bridge.
    pub const DEFAULT: Self = Self {
        response: Duration::from_secs(10),
        startup: Duration::from_millis(31_250),
    };

    /// Equivalent to `ip link set dev NAME type bridge mcast_query_response_interval R
    /// mcast_startup_query_interval S`.
    pub fn request(&self, index: u32) -> Request {
        let centiseconds =
            |time: Duration| u64::try_from(time.as_millis() / 10).unwrap_or(u64::MAX);
        let settings = vec![
            InfoBridge::MulticastQueryResponseInterval(centiseconds(self.response)),
            InfoBridge::MulticastStartupQueryInterval(centiseconds(self.startup)),
        ];
        set(index, settings, "set the query intervals of")
    }
}

/// Enables or disables VLAN filtering. Equivalent to
/// `ip link set dev NAME type bridge vlan_filtering 0|1`. The kernel requires
/// `CONFIG_BRIDGE_VLAN_FILTERING`.
pub fn set_vlan_filtering(index: u32, on: bool) -> Request {
    set(
        index,
        vec![InfoBridge::VlanFiltering(on)],
        "set VLAN filtering of",
    )
}

/// Enables or disables IGMP and MLD snooping. Equivalent to
/// `ip link set dev NAME type bridge mcast_snooping 0|1`.
pub fn set_multicast_snooping(index: u32, on: bool) -> Request {
    set(
        index,
        vec![InfoBridge::MulticastSnooping(on)],
        "set multicast snooping of",
    )
}

/// Enables or disables IGMP and MLD queries, without which snooped groups expire. Equivalent to
/// `ip link set dev NAME type bridge mcast_querier 0|1`.
pub fn set_multicast_querier(index: u32, on: bool) -> Request {
    let settings = vec![InfoBridge::MulticastQuerier(on)];
    set(index, settings, "set the multicast querier of")
}

/// Passes all multicast to the host, or restores the default. Equivalent to
/// `ip link set dev NAME type bridge mcast_router 2|1`.
pub fn set_multicast_router(index: u32, on: bool) -> Request {
    let kind = if on {
        BridgeMulticastRouterType::Permanent
    } else {
        BridgeMulticastRouterType::TempQuery
    };
    set(
        index,
        vec![InfoBridge::MulticastRouter(kind)],
        "set the multicast router mode of",
    )
}

/// Builds a request that changes bridge settings. `verb` completes "cannot …" in errors.
fn set(index: u32, settings: Vec<InfoBridge>, verb: &'static str) -> Request {
    let mut message = by_index(index);
    let data = InfoData::Bridge(settings);
    message.attributes.push(info(InfoKind::Bridge, Some(data)));
    // `RTM_SETLINK` ignores kind-specific settings. `RTM_NEWLINK` without `NLM_F_CREATE` changes an
    // existing link.
    Request::new(RTM_NEWLINK, 0, &message, verb, format!("bridge {index}"))
}
