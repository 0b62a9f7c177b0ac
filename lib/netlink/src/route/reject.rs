//! Routes that reject packets.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType,
};

use super::read::{ABOUT, HEADER, RTA_DST, RTA_PRIORITY, RTA_TABLE, RTM_GETROUTE, any};
use super::unicast::{MAIN_TABLE, RTM_DELROUTE, RTM_NEWROUTE, family, route_address};
use crate::attributes::{each, ip, number, split};
use crate::error::Result;
use crate::request::{Request, emit};
use crate::socket::Socket;

/// How packets are rejected (`RTN_…`, include/uapi/linux/rtnetlink.h).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectType {
    /// They are dropped silently.
    Blackhole,
    /// The sender receives the ICMP error "host unreachable".
    Unreachable,
    /// The sender receives the ICMP error "administratively prohibited".
    Prohibit,
}

/// A blackhole, unreachable or prohibit route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RejectRoute {
    /// Destination.
    pub dst: IpNetwork,
    /// How packets to it are rejected.
    pub kind: RejectType,
    /// Routing table.
    pub table: u32,
    /// Protocol number (`RTPROT_…`).
    pub protocol: u8,
    /// Metric; of several routes to one destination, the kernel uses the one with the lowest metric.
    pub priority: u32,
}

impl RejectType {
    fn of(kind: u8) -> Option<Self> {
        match kind {
            6 => Some(Self::Blackhole),
            7 => Some(Self::Unreachable),
            8 => Some(Self::Prohibit),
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
    /// Equals `ip route add TYPE DST table T protocol P metric M`.
    pub fn create(&self) -> Request {
        let flags = NLM_F_CREATE | NLM_F_EXCL;
        let message = self.message();
        Request::new(RTM_NEWROUTE, flags, &message, "create", self.object())
    }

    /// Equals `ip route delete TYPE DST table T protocol P metric M`.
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
            address_family: family(network),
            destination_prefix_length: self.dst.prefix(),
            protocol: RouteProtocol::from(self.protocol),
            kind: match self.kind {
                RejectType::Blackhole => RouteType::BlackHole,
                RejectType::Unreachable => RouteType::Unreachable,
                RejectType::Prohibit => RouteType::Prohibit,
            },
            table: RouteHeader::RT_TABLE_UNSPEC,
            ..RouteHeader::default()
        };
        message.attributes = vec![
            RouteAttribute::Destination(route_address(network)),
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

pub(crate) fn parse(payload: &[u8]) -> Result<Option<RejectRoute>> {
    let (header, attributes) = split::<HEADER>(ABOUT, payload)?;
    let [family, length, _, _, table, protocol, _, kind, ..] = *header;
    let Some((kind, any)) = RejectType::of(kind).zip(any(family)) else {
        return Ok(None);
    };
    let (mut dst, mut table, mut priority): (IpAddr, u32, u32) = (any, table.into(), 0);
    each(ABOUT, attributes, &mut |kind, value| {
        match kind {
            RTA_DST => dst = ip(value).unwrap_or(dst),
            RTA_TABLE => table = number(value),
            RTA_PRIORITY => priority = number(value),
            _ => {}
        }
        Ok(())
    })?;
    let table = if table == 0 { MAIN_TABLE } else { table };
    let network = IpNetwork::new(dst, length).ok();
    Ok(network.map(|dst| RejectRoute {
        dst,
        kind,
        table,
        protocol,
        priority,
    }))
}
