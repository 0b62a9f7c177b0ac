//! Path queries: `heddle trace` on one node asks the daemon of another node how it would forward a
//! packet.
//!
//! Queries use the UDP port of the probes. The daemon responds only to addresses of known nodes,
//! and only about the pod address in the query: a response names no interface, container or other
//! pod. A response is never longer than its query, so that it cannot be used to amplify a flood
//! with a forged source address.
//!
//! Queries are not encrypted, because nodes only have a shared key if they use gossip. An observer
//! learns no more than a ping would reveal. Receivers ignore trailing bytes, so a field can be
//! appended as long as zero means "absent". Any other change requires a new kind of query.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::Kind;

/// Length of a query in bytes, which no response exceeds.
pub const QUERY_LENGTH: usize = 128;

/// A packet that would arrive at the queried node. The order of the fields is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathQuery {
    pub src: IpAddr,
    pub dst: IpAddr,
    /// Whether it arrives through VXLAN, not directly on the underlay.
    pub is_vxlan: bool,
    /// The destination port, if the traced packet is TCP.
    pub tcp_port: Option<u16>,
}

/// How the queried node would forward the packet. It does not enter network namespaces of pods to
/// find out.
///
/// The order of the fields is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathReply {
    /// Whether `rp_filter` accepts the packet.
    pub passes_rp_filter: bool,
    /// Where the route to the destination leads.
    pub route: RouteTarget,
    pub forwards: bool,
    /// Whether another program's forward chain drops the packet.
    pub is_forward_dropped: bool,
    /// The pod bridge, if it exists.
    pub bridge: Option<InterfaceState>,
    /// The destination pod.
    pub pod: PodState,
    /// Whether Heddle has a route back to the source. True for sources outside the peers' pod
    /// CIDRs.
    pub has_return_route: bool,
}

/// Where a route leads. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteTarget {
    /// To an address of the node itself.
    Node,
    /// To the pod bridge.
    Pods,
    /// To another interface.
    Elsewhere,
    Missing,
    /// A blackhole, unreachable or prohibit route.
    Rejected,
}

/// The state of an interface. The order of the fields is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfaceState {
    /// In bytes.
    pub mtu: u32,
    /// Whether it is administratively up.
    pub is_up: bool,
    /// Whether it has a carrier. True for bridges, which take the carrier of their ports.
    pub has_carrier: bool,
    /// Whether it is in the forwarding state, if it is a bridge port; otherwise true.
    pub is_forwarding: bool,
    /// Whether Heddle created the interface.
    pub is_ours: bool,
}

/// What the node knows of a pod address. The order of the variants is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PodState {
    NotLeased,
    /// There is a lease, but no interface.
    LeaseOnly,
    /// The host end of the pod's veth pair.
    Interface(InterfaceState),
}

impl PathQuery {
    pub fn encode(&self, id: u64) -> Vec<u8> {
        let mut bytes = datagram(Kind::PathQuery, id, self);
        bytes.resize(QUERY_LENGTH, 0);
        bytes
    }

    /// The id and the query of a datagram. `None` if the datagram is anything else.
    pub fn decode(bytes: &[u8]) -> Option<(u64, Self)> {
        let (id, rest) = Kind::PathQuery.split(bytes)?;
        // A shorter query could get a longer response.
        if bytes.len() != QUERY_LENGTH {
            return None;
        }
        let (query, _padding) = postcard::take_from_bytes(rest).ok()?;
        Some((id, query))
    }
}

impl PathReply {
    pub fn encode(&self, id: u64) -> Vec<u8> {
        let mut bytes = datagram(Kind::PathReply, id, self);
        // The previous release expects one more flag, which it doesn't use.
        bytes.push(u8::from(true));
        bytes.truncate(QUERY_LENGTH);
        bytes
    }

    /// The response to the query with this id. `None` if the datagram is anything else.
    pub fn decode(bytes: &[u8], id: u64) -> Option<Self> {
        let (found, rest) = Kind::PathReply.split(bytes)?;
        if found != id {
            return None;
        }
        postcard::from_bytes(rest).ok()
    }
}

fn datagram(kind: Kind, id: u64, message: &impl Serialize) -> Vec<u8> {
    // postcard rejects only sequences of unknown length, and these messages have no sequences.
    let body = postcard::to_allocvec(message);
    debug_assert!(body.is_ok(), "{body:?}");
    [kind.header(id), body.unwrap_or_default()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_shorter_than_queries() {
        let query = PathQuery {
            src: "fd32::1".parse().unwrap(),
            dst: "fd32::2".parse().unwrap(),
            is_vxlan: true,
            tcp_port: Some(u16::MAX),
        };
        let encoded_query = query.encode(u64::MAX);
        assert_eq!(PathQuery::decode(&encoded_query), Some((u64::MAX, query)));
        assert_eq!(PathQuery::decode(&encoded_query[..QUERY_LENGTH - 1]), None);
        let interface = InterfaceState {
            mtu: u32::MAX,
            is_up: true,
            has_carrier: true,
            is_forwarding: true,
            is_ours: true,
        };
        let reply = PathReply {
            passes_rp_filter: true,
            route: RouteTarget::Rejected,
            forwards: true,
            is_forward_dropped: true,
            bridge: Some(interface),
            pod: PodState::Interface(interface),
            has_return_route: true,
        };
        let encoded = reply.encode(7);
        assert!(encoded.len() < encoded_query.len());
        assert_eq!(PathReply::decode(&encoded, 7), Some(reply));
        assert_eq!(PathReply::decode(&encoded, 8), None);
    }
}
