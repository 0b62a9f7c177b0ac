//! Unicast routes: their attributes, and requests that change them.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::route::{
    RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteMetric, RouteProtocol, RouteScope,
    RouteType, RouteVia,
};
use nix::libc::{RTM_DELROUTE, RTM_NEWROUTE};

use crate::request::Request;

/// Main routing table (`RT_TABLE_MAIN`), the default.
pub const MAIN_TABLE: u32 = 254;

/// A unicast route, existing or new.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// Destination; host bits are ignored.
    pub dst: IpNetwork,
    /// The gateway. An IPv4 route can have an IPv6 gateway (RFC 8950).
    pub gw: Option<IpAddr>,
    /// Index of the outgoing link.
    pub dev: Option<u32>,
    /// Routing table; `None` for the main table.
    pub table: Option<u32>,
    /// Scope (`RT_SCOPE_…`). `None` picks `link` if there is no gateway and `universe` if there is.
    pub scope: Option<u8>,
    /// Path MTU in bytes.
    pub mtu: Option<u32>,
    /// Maximum segment size to advertise, in bytes.
    pub advmss: Option<u32>,
    /// The metric. Among routes to the same destination, the lowest wins.
    pub priority: Option<u32>,
    /// Preferred source address.
    pub src: Option<IpAddr>,
    /// Protocol number (`RTPROT_…`); `None` for `boot`, the default of `ip route`.
    pub protocol: Option<u8>,
    /// Treat the gateway as directly connected, even if no subnet of the link contains it
    /// (`RTNH_F_ONLINK`).
    pub onlink: bool,
    /// Id of a nexthop object, instead of `gw` and `dev`.
    pub nexthop_id: Option<u32>,
}

/// Selects the routes to list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RouteFilter {
    /// Only routes with this outgoing link.
    pub dev: Option<u32>,
    pub table: Option<u32>,
    pub protocol: Option<u8>,
}

impl RouteFilter {
    pub const MAIN: Self = Self::table(MAIN_TABLE);

    pub const fn table(table: u32) -> Self {
        Self {
            dev: None,
            table: Some(table),
            protocol: None,
        }
    }

    /// Selects the routes through a link, in all tables.
    pub fn link(index: u32) -> Self {
        Self {
            dev: Some(index),
            ..Self::default()
        }
    }
}

/// The kernel's routing decision for one destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolvedRoute {
    /// Index of the outgoing link.
    pub dev: u32,
    /// Gateway; `None` if the destination is directly connected.
    pub gw: Option<IpAddr>,
    pub src: Option<IpAddr>,
    /// Whether the destination is an address of this host.
    pub local: bool,
    /// Path MTU in bytes, if it differs from the link's MTU: from the route, or learned by path MTU
    /// discovery.
    pub mtu: Option<u32>,
}

impl Route {
    /// A route to `dst` without any other attribute.
    pub fn to(dst: IpNetwork) -> Self {
        Self {
            dst,
            gw: None,
            dev: None,
            table: None,
            scope: None,
            mtu: None,
            advmss: None,
            priority: None,
            src: None,
            protocol: None,
            onlink: false,
            nexthop_id: None,
        }
    }

    /// Adds the route as an additional equal-cost path if the destination exists with another
    /// gateway. An identical route is an error. Equivalent to `ip route prepend`, for IPv6
    /// `ip route append`.
    pub fn add_path(&self) -> Request {
        self.request(RTM_NEWROUTE, NLM_F_CREATE, "add")
    }

    /// Adds the route after any others with the same destination and metric, which keep precedence.
    /// Equivalent to `ip route append`.
    pub fn append(&self) -> Request {
        self.request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_APPEND, "append")
    }

    /// Adds the route; fails if the destination exists with the same metric. Equivalent to
    /// `ip route add`.
    pub fn create(&self) -> Request {
        self.request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_EXCL, "create")
    }

    /// Adds the route, or replaces the one with the same destination and metric. Equivalent to
    /// `ip route replace`.
    pub fn replace(&self) -> Request {
        self.request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, "replace")
    }

    /// Deletes the route. Equivalent to `ip route delete`.
    pub fn delete(&self) -> Request {
        self.request(RTM_DELROUTE, 0, "delete")
    }

    /// The gateway, if it has the same address family as the destination.
    pub fn gateway_of_own_family(&self) -> Option<IpAddr> {
        self.gw.filter(|gw| gw.is_ipv4() == self.dst.is_ipv4())
    }

    fn request(&self, kind: u16, flags: u16, verb: &'static str) -> Request {
        Request::new(kind, flags, &self.message(), verb, self.object())
    }

    fn object(&self) -> String {
        match (self.gw, self.nexthop_id) {
            (Some(gw), _) => format!("route {} via {gw}", self.dst),
            (None, Some(id)) => format!("route {} by nexthop {id}", self.dst),
            (None, None) => format!("route {}", self.dst),
        }
    }

    fn message(&self) -> RouteMessage {
        let network = self.dst.network();
        let mut message = RouteMessage::default();
        message.header = RouteHeader {
            address_family: network.into(),
            destination_prefix_length: self.dst.prefix(),
            protocol: self
                .protocol
                .map_or(RouteProtocol::Boot, RouteProtocol::from),
            scope: self
                .scope
                .map_or_else(|| self.default_scope(), RouteScope::from),
            kind: RouteType::Unicast,
            // The table number goes in RTA_TABLE, because the header field has only eight bits.
            table: RouteHeader::RT_TABLE_UNSPEC,
            ..RouteHeader::default()
        };
        // With a nexthop object, the flag belongs to that object, although the kernel also reports
        // it for the route.
        if self.onlink && self.nexthop_id.is_none() {
            message.header.flags = RouteFlags::Onlink;
        }
        let attributes = &mut message.attributes;
        if self.dst.prefix() > 0 {
            attributes.push(RouteAttribute::Destination(network.into()));
        }
        attributes.push(RouteAttribute::Table(self.table.unwrap_or(MAIN_TABLE)));
        // The kernel reports a nexthop object's gateway and link along with its id, but a request
        // may only contain one or the other.
        if self.nexthop_id.is_none() {
            attributes.extend(self.gateway_attribute());
            attributes.extend(self.dev.map(RouteAttribute::Oif));
        }
        attributes.extend(self.priority.map(RouteAttribute::Priority));
        if let Some(src) = self.src {
            attributes.push(RouteAttribute::PrefSource(src.into()));
        }
        attributes.extend(self.nexthop_id.map(RouteAttribute::NhId));
        let mut metrics = Vec::new();
        metrics.extend(self.mtu.map(RouteMetric::Mtu));
        metrics.extend(self.advmss.map(RouteMetric::Advmss));
        if !metrics.is_empty() {
            attributes.push(RouteAttribute::Metrics(metrics));
        }
        message
    }

    /// The attribute for the gateway, if the route has one. `RTA_GATEWAY` holds only addresses of
    /// the route's family.
    fn gateway_attribute(&self) -> Option<RouteAttribute> {
        Some(match self.gw? {
            IpAddr::V6(gw) if self.dst.is_ipv4() => RouteAttribute::Via(RouteVia::Inet6(gw)),
            gw => RouteAttribute::Gateway(gw.into()),
        })
    }

    /// The scope that `ip route` would choose.
    fn default_scope(&self) -> RouteScope {
        // IPv6 routes have no scope.
        let direct = self.gw.is_none() && self.nexthop_id.is_none() && self.dst.is_ipv4();
        if direct {
            RouteScope::Link
        } else {
            RouteScope::Universe
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::emit;
    use crate::route::read::parse;

    #[test]
    fn an_ipv4_route_keeps_its_ipv6_gateway() {
        let route = Route {
            gw: Some("fe80::1".parse().unwrap()),
            dev: Some(2),
            ..Route::to("192.0.2.7/32".parse().unwrap())
        };
        let message = route.message();
        let via = RouteAttribute::Via(RouteVia::Inet6("fe80::1".parse().unwrap()));
        assert!(message.attributes.contains(&via));

        let parsed = parse(&emit(&message)).unwrap();
        assert_eq!(parsed[0].gw, route.gw);
        assert_eq!(parsed[0].gateway_of_own_family(), None);
    }
}
