//! The part of the path on the destination's node, as the daemon there describes it.

mod query;

use std::net::IpAddr;
use std::time::Duration;

use node_api::channel::path_query::{InterfaceState, PathQuery, PathReply, PodState, RouteTarget};
use node_api::names::is_overlay_device;
use node_api::status::{Peer, PeerState};

use self::query::{AddressPair, QueryResult};
use super::result::Hop;
use super::tracer::{Step, Tracer};
use super::underlay::Egress;

impl Tracer<'_> {
    /// Queries the daemon of a peer through the overlay and over the underlay, to distinguish a blocked overlay from a stopped
    /// daemon.
    pub fn enter_peer(&mut self, egress: &Egress, src: IpAddr, name: &str, peer: &Peer) -> Step {
        let query = PathQuery {
            src,
            dst: egress.dst,
            is_vxlan: is_overlay_device(&egress.dev.name),
        };
        let [overlay, underlay] = self.query_peer(peer, &query);
        let is_unreachable = matches!(
            peer.state,
            PeerState::Unreachable | PeerState::Down | PeerState::Suspect
        );
        let hop = Hop::new(name, format!("pod {}", egress.dst), "").owned(true);
        let check_port = match peer.path.port(self.config) {
            Some(port) => format!("heddle doctor on {name}; is UDP port {port} open on the path?"),
            None => format!("heddle doctor on {name}"),
        };
        let hop = match (overlay, underlay) {
            (QueryResult::Reply(reply), _) => return self.through_peer(name, &query, &reply),
            (_, QueryResult::Reply(reply)) if !is_unreachable => {
                return self.through_peer(name, &query, &reply);
            }
            (_, QueryResult::Reply(_)) => hop.lost(
                format!("{name} responds on the underlay, but not through the overlay"),
                check_port,
            ),
            // The ICMP error came through the overlay, so that works.
            (QueryResult::NoDaemon, _) => Hop {
                effect: "unknown: no daemon is running there, but the path to the node works"
                    .into(),
                ..hop
            },
            (_, QueryResult::NoDaemon) if is_unreachable => hop.lost(
                format!("no daemon is running on {name}, and the overlay does not reach it"),
                format!("start the daemon on {name}, then run heddle doctor there"),
            ),
            _ if is_unreachable => {
                let reason = peer.reason.as_deref().unwrap_or("it does not respond");
                hop.lost(format!("{name} is {}: {reason}", peer.state), check_port)
            }
            _ => Hop {
                effect: "unknown: the daemon there does not respond; run heddle trace node there"
                    .into(),
                ..hop
            },
        };
        self.pass(hop)
    }

    fn query_peer(&self, peer: &Peer, query: &PathQuery) -> [QueryResult; 2] {
        let Some(status) = self.status else {
            return Default::default();
        };
        let base = |cidrs: &[ipnetwork::IpNetwork]| {
            let mut bases = cidrs.iter().map(ipnetwork::IpNetwork::network);
            bases.find(|ip| ip.is_ipv4() == query.dst.is_ipv4())
        };
        let overlay = base(&status.pod_cidrs).zip(base(&peer.pod_cidrs));
        let underlay = peer.endpoint.and_then(|other| {
            let mut own = status.endpoints.iter().copied();
            Some((own.find(|own| own.is_ipv4() == other.is_ipv4())?, other))
        });
        // On a direct path there is no overlay, and nodes respond from their address on the underlay.
        let paths = match query.is_vxlan {
            true => [overlay, underlay],
            false => [underlay, None],
        };
        query::query(
            paths.map(|path| {
                path.map(|(own, other)| AddressPair {
                    local: own,
                    remote: other,
                })
            }),
            self.config.probe_port,
            query,
            Duration::from_micros(peer.rtt_us.unwrap_or_default()),
        )
    }

    /// The hops on the peer, in the order of the packet, and the route of the response.
    fn through_peer(&mut self, name: &str, query: &PathQuery, reply: &PathReply) -> Step {
        let PathQuery { src, dst, .. } = *query;
        if !reply.passes_rp_filter {
            let hop = Hop::new(name, "sysctl rp_filter", "").lost(
                format!("the reverse path filter of {name} drops it: the response would take another path"),
                format!("sysctl -w net.ipv4.conf.all.rp_filter=2 on {name}; does its route to {src} exist?"),
            );
            self.pass(hop)?;
        }
        let hop = Hop::new(name, format!("route to {dst}"), "leads to its pods");
        let show_route = format!("ip route get {dst} on {name}");
        match reply.route {
            RouteTarget::Node => {
                let object = format!("address {dst}");
                self.pass(Hop::new(name, object, "belongs to the node: arrives"))?;
                return self.response_route(name, src, reply);
            }
            RouteTarget::Pods => self.pass(hop)?,
            RouteTarget::Elsewhere => self.pass(hop.lost(
                format!("the route of {name} does not lead to its pods, but to another node"),
                show_route,
            ))?,
            RouteTarget::Missing => {
                self.pass(hop.lost(format!("{name} has no route to its own pods"), show_route))?
            }
            RouteTarget::Rejected => self.pass(hop.lost(
                format!("a blackhole, unreachable or prohibit route of {name} drops it"),
                show_route,
            ))?,
        }
        let hop = Hop::new(name, "forwarding", "the node forwards");
        self.pass(match reply.forwards {
            true => hop,
            false => hop.lost(
                format!("{name} does not forward: forwarding is off for the node, or for an interface of this path"),
                format!("heddle doctor on {name} shows the sysctl, and --fix sets it"),
            ),
        })?;
        if reply.is_forward_dropped {
            let hop = Hop::new(name, "chain FORWARD", "").lost(
                format!("another program's firewall on {name} drops or rejects forwarded packets"),
                format!("heddle doctor on {name} shows the chain"),
            );
            self.pass(hop)?;
        }
        if let Some(bridge) = &reply.bridge {
            self.peer_interface(name, &format!("bridge {}", self.config.bridge), bridge)?;
        }
        let pod = Hop::new(name, format!("pod {dst}"), "arrives").owned(true);
        match &reply.pod {
            PodState::Interface(port) => {
                self.peer_interface(name, &format!("port of {dst}"), port)?
            }
            PodState::NotLeased => self.pass(pod.clone().lost(
                format!("no pod of {name} has {dst}: it is not leased"),
                format!("heddle pods on {name} lists the addresses of its pods"),
            ))?,
            PodState::LeaseOnly => self.pass(pod.clone().lost(
                format!("no pod of {name} has {dst}: its lease remains from a deleted pod"),
                format!("heddle gc on {name}"),
            ))?,
        }
        self.response_route(name, src, reply)?;
        self.pass(pod)
    }

    fn response_route(&mut self, name: &str, src: IpAddr, reply: &PathReply) -> Step {
        if reply.has_return_route {
            return Step::Continue(());
        }
        let hop = Hop::new(name, format!("route to {src}"), "").lost(
            format!("{name} has no route to the pods of this node, so responses are lost"),
            format!("heddle status on {name}: a running daemon restores the route"),
        );
        self.pass(hop)
    }

    fn peer_interface(&mut self, name: &str, object: &str, interface: &InterfaceState) -> Step {
        let hop = Hop {
            mtu: Some(interface.mtu),
            ..Hop::new(name, object, "").owned(interface.is_ours)
        };
        let reason = match interface {
            InterfaceState { is_up: false, .. } => "it is down",
            InterfaceState {
                has_carrier: false, ..
            } => "it has no carrier: its other end is down",
            InterfaceState {
                is_forwarding: false,
                ..
            } => "it is not in the forwarding state as a port of the bridge",
            _ => return self.pass(hop),
        };
        self.pass(hop.lost(reason, format!("ip link show on {name}")))
    }
}
