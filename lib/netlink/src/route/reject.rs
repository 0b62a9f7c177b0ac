//! Routes that reject packets.

use ipnetwork::IpNetwork;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType,
};
use nix::libc::{
    RTA_DST, RTA_PRIORITY, RTA_TABLE, RTM_DELROUTE, RTM_GETROUTE, RTM_NEWROUTE, RTN_BLACKHOLE,
    RTN_PROHIBIT, RTN_UNREACHABLE,
};

use super::read::{ABOUT, HEADER_LENGTH, unspecified_address};
use super::unicast::MAIN_TABLE;
use crate::attributes::{ip, number, split_header, try_each_attribute};
use crate::error::Result;
use crate::request::{Request, emit};
use crate::socket::Socket;

/// How packets are rejected (`RTN_…`, include/uapi/linux/rtnetlink.h).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectType {
    /// The packets are dropped silently.
    Blackhole,
    /// The sender receives the ICMP error "host unreachable".
    Unreachable,
    /// The sender receives the ICMP error "administratively prohibited".
    Prohibit,
}

/// A blackhole, unreachable or prohibit route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RejectRoute {
    pub dst: IpNetwork,
    pub kind: RejectType,
    pub table: u32,
    /// Protocol number (`RTPROT_…`).
    pub protocol: u8,
    /// The metric. Among routes to the same destination, the lowest wins.
    pub priority: u32,
}

impl RejectType {
    /// Converts the type of a route; `None` if that type does not reject packets.
    fn of(route_type: u8) -> Option<Self> {
        match route_type {
            RTN_BLACKHOLE => Some(Self::Blackhole),
            RTN_UNREACHABLE => Some(Self::Unreachable),
            RTN_PROHIBIT => Some(Self::Prohibit),
            _ => None,
        }
    }

    /// The type as `ip route` writes it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Blackhole => "blackhole",
            Self::Unreachable => "unreachable",
            Self::Prohibit => "prohibit",
        }
    }
}

impl RejectRoute {
    /// Equivalent to `ip route add TYPE DST table T protocol P metric M`.
    pub fn create(&self) -> Request {
        let flags = NLM_F_CREATE | NLM_F_EXCL;
        let message = self.message();
        Request::new(RTM_NEWROUTE, flags, &message, "create", self.object())
    }

    /// Equivalent to `ip route delete TYPE DST table T protocol P metric M`.
    pub fn delete(&self) -> Request {
        Request::new(RTM_DELROUTE, 0, &self.message(), "delete", self.object())
    }

    fn object(&self) -> String {
        format!("{} route {}", self.kind.as_str(), self.dst)
    }

    fn message(&self) -> RouteMessage {
        let network = self.dst.network();
        let mut message = RouteMessage::default();
        message.header = RouteHeader {
            address_family: network.into(),
            destination_prefix_length: self.dst.prefix(),
            protocol: RouteProtocol::from(self.protocol),
            kind: match self.kind {
                RejectType::Blackhole => RouteType::BlackHole,
                RejectType::Unreachable => RouteType::Unreachable,
                RejectType::Prohibit => RouteType::Prohibit,
            },
            // The table number goes in RTA_TABLE, because the header field has only eight bits.
            table: RouteHeader::RT_TABLE_UNSPEC,
            ..RouteHeader::default()
        };
        message.attributes = vec![
            RouteAttribute::Destination(network.into()),
            RouteAttribute::Table(self.table),
            RouteAttribute::Priority(self.priority),
        ];
        message
    }
}

pub(crate) fn list(socket: &mut Socket) -> Result<Vec<RejectRoute>> {
    let message = emit(&RouteMessage::default());
    socket.dump(RTM_GETROUTE, &message, "routes", |_, payload| {
        parse(payload)
    })
}

/// Parses a route; `None` unless it is an IPv4 or IPv6 route that rejects packets.
pub(crate) fn parse(payload: &[u8]) -> Result<Option<RejectRoute>> {
    let (header, attributes) = split_header::<HEADER_LENGTH>(ABOUT, payload)?;
    let [
        family,
        prefix_length,
        _,
        _,
        table,
        protocol,
        _,
        route_type,
        ..,
    ] = *header;
    let Some(kind) = RejectType::of(route_type) else {
        return Ok(None);
    };
    // A default route has no `RTA_DST`.
    let Some(mut address) = unspecified_address(family) else {
        return Ok(None);
    };
    let mut table = u32::from(table);
    let mut priority = 0;
    try_each_attribute(ABOUT, attributes, &mut |kind, value| {
        match kind {
            RTA_DST => address = ip(value).unwrap_or(address),
            RTA_TABLE => table = number(value),
            RTA_PRIORITY => priority = number(value),
            _ => {}
        }
        Ok(())
    })?;
    // The kernel never accepts a prefix longer than the address.
    let Ok(dst) = IpNetwork::new(address, prefix_length) else {
        return Ok(None);
    };
    Ok(Some(RejectRoute {
        dst,
        kind,
        // 0 is `RT_TABLE_UNSPEC`, which stands for the main table.
        table: if table == 0 { MAIN_TABLE } else { table },
        protocol,
        priority,
    }))
}
