//! The part of the path on the destination's node, as the daemon there describes it.
//!
//! This node sends a [`PathQuery`] to the peer's daemon. Its [`PathReply`] is turned into hops.
//! Without a reply, the kind of failure on the overlay and on the underlay shows where the packet
//! is lost.

mod query;

use std::net::IpAddr;
use std::time::Duration;

use base::IpFamily;
use foreign_rules::TCP;
use node_api::channel::path_query::{InterfaceState, PathQuery, PathReply, PodState, RouteTarget};
use node_api::names::is_overlay_device;
use node_api::status::{Peer, PeerState, Status};

use self::query::{AddressPair, QueryResult};
use super::result::{Hop, HopKind};
use super::tracer::{Step, Tracer};
use super::underlay::Egress;
use crate::addresses::overlay_address;

/// The results of the same query on two paths.
#[derive(Default)]
struct QueryResults {
    /// On the path of the traced packet: the overlay, or the underlay for a direct path.
    overlay: QueryResult,
    /// Over the underlay, bypassing the tunnel. A direct path has no second query, so this is then
    /// a timeout.
    underlay: QueryResult,
}

impl Tracer<'_> {
    /// Queries the daemon of a peer through the overlay and over the underlay, to distinguish a
    /// blocked overlay from a stopped daemon.
    pub fn enter_peer(&mut self, egress: &Egress, src: IpAddr, name: &str, peer: &Peer) -> Step {
        let query = PathQuery {
            src,
            dst: egress.dst,
            is_vxlan: is_overlay_device(&egress.dev.name),
            tcp_port: self.packet.port.filter(|_| self.protocol() == TCP),
        };
        let QueryResults { overlay, underlay } = self.query_peer(peer, &query);
        let is_unreachable = matches!(
            peer.state,
            PeerState::Unreachable | PeerState::Down | PeerState::Suspect
        );
        let hop = Hop::new(name, format!("pod {}", egress.dst), "")
            .with_kind(HopKind::Delivery)
            .of_heddle();
        let check_port = match peer.path.port(self.config) {
            Some(port) => format!("heddle doctor on {name}; is UDP port {port} open on the path?"),
            None => format!("heddle doctor on {name}"),
        };
        let hop = match (overlay, underlay) {
            (QueryResult::Reply(reply), _) => return self.pass_peer(name, &query, &reply),
            // The daemon's probes get through the overlay, so only our query was lost there.
            (_, QueryResult::Reply(reply)) if !is_unreachable => {
                return self.pass_peer(name, &query, &reply);
            }
            (_, QueryResult::Reply(_)) => hop.lost(
                format!("{name} responds on the underlay, but not through the overlay"),
                check_port,
            ),
            (QueryResult::TooOld, _) => {
                hop.doubtful("unknown: the daemon there is too old; run heddle cluster status")
            }
            // The ICMP error or the handshake came through the overlay, so the overlay works.
            (QueryResult::NoDaemon, _) | (QueryResult::SilentDaemon, QueryResult::NoDaemon) => {
                hop.doubtful("unknown: no daemon is running there, but the path to the node works")
            }
            (QueryResult::SilentDaemon, _) => {
                hop.doubtful("unknown: no daemon responds there, but the path to the node works")
            }
            (_, QueryResult::NoDaemon) if is_unreachable => hop.lost(
                format!("no daemon is running on {name}, and the overlay does not reach it"),
                format!("start the daemon on {name}, then run heddle doctor there"),
            ),
            _ if is_unreachable => {
                let reason = peer.reason.as_deref().unwrap_or("it does not respond");
                hop.lost(format!("{name} is {}: {reason}", peer.state), check_port)
            }
            _ => hop.doubtful(format!(
                "unknown: the daemon there does not respond; run heddle trace node {} there",
                egress.dst
            )),
        };
        self.pass(hop)
    }

    /// Sends the query to the peer on each path for which both nodes have an address.
    fn query_peer(&self, peer: &Peer, query: &PathQuery) -> QueryResults {
        let Some(status) = self.status else {
            return QueryResults::default();
        };
        let in_overlay = overlay_addresses(status, peer, query.dst);
        let in_underlay = underlay_addresses(status, peer);
        // On a direct path there is no overlay, and nodes respond from their address on the
        // underlay.
        let paths = if query.is_vxlan {
            [in_overlay, in_underlay]
        } else {
            [in_underlay, None]
        };
        let rtt = Duration::from_micros(peer.rtt_us.unwrap_or(0));
        let port = self.config.probe_port;
        let [mut overlay, underlay] = query::query(paths, port, query, rtt);
        let has_reply = matches!(underlay, QueryResult::Reply(_));
        if let [Some(traced_path), _] = paths
            && overlay == QueryResult::Timeout
            && !has_reply
        {
            let path_works = query::kernel_responds(traced_path, port, rtt);
            if path_works {
                overlay = QueryResult::SilentDaemon;
            }
        }
        QueryResults { overlay, underlay }
    }

    /// Appends the hops on the peer `name` in the order that the packet passes them, and checks the
    /// return route.
    fn pass_peer(&mut self, name: &str, query: &PathQuery, reply: &PathReply) -> Step {
        let workload = self.workload();
        let PathQuery { src, dst, .. } = *query;
        if !reply.passes_rp_filter {
            let hop = Hop::new(name, "sysctl rp_filter", "").lost(
                format!("the reverse path filter of {name} drops it: the response would take another path"),
                format!("sysctl -w net.ipv4.conf.all.rp_filter=2 on {name}; does its route to {src} exist?"),
            );
            self.pass(hop)?;
        }
        let hop = Hop::new(name, format!("route to {dst}"), "leads to the local subnet");
        let show_route = format!("ip route get {dst} on {name}");
        match reply.route {
            RouteTarget::Node => {
                let object = format!("address {dst}");
                self.pass(Hop::new(name, object, "belongs to the node: arrives"))?;
                return self.require_response_route(name, src, reply);
            }
            RouteTarget::Pods => self.pass(hop)?,
            RouteTarget::Elsewhere => self.pass(hop.lost(
                format!(
                    "the route of {name} does not lead to its {workload}s, but to another node"
                ),
                show_route,
            ))?,
            RouteTarget::Missing => self.pass(hop.lost(
                format!("{name} has no route to its own {workload}s"),
                show_route,
            ))?,
            RouteTarget::Rejected => self.pass(hop.lost(
                format!("a blackhole, unreachable or prohibit route of {name} drops it"),
                show_route,
            ))?,
        }
        self.pass_peer_forwarding(name, query, reply)?;
        self.enter_pod_of_peer(name, query, reply)
    }

    /// Checks the forwarding sysctls and the firewall on the peer `name`.
    fn pass_peer_forwarding(&mut self, name: &str, query: &PathQuery, reply: &PathReply) -> Step {
        let hop = Hop::new(name, "forwarding", "enabled");
        if !reply.forwards {
            let reason = format!(
                "{name} does not forward packets: IP forwarding is off for the node or for an interface on this path"
            );
            let remedy = format!("heddle doctor on {name} shows the sysctl, and --fix sets it");
            return self.end_at(hop.lost(reason, remedy));
        }
        self.pass(hop)?;
        if reply.is_forward_dropped {
            let mut reason =
                format!("another program's firewall on {name} drops or rejects forwarded packets");
            let mut remedy = format!("heddle doctor on {name} shows the chain");
            if let Some(port) = query.tcp_port {
                reason += &format!(" to port {port}");
                remedy += ", unless its rule applies only to some ports";
            }
            self.pass(Hop::new(name, "chain FORWARD", "").lost(reason, remedy))?;
        }
        Step::Continue(())
    }

    /// Follows the packet from the bridge on the peer `name` into the destination pod.
    fn enter_pod_of_peer(&mut self, name: &str, query: &PathQuery, reply: &PathReply) -> Step {
        let workload = self.workload();
        let PathQuery { src, dst, .. } = *query;
        if let Some(bridge) = &reply.bridge {
            self.pass_peer_interface(
                name,
                &format!("bridge {}", self.config.bridge),
                HopKind::Other,
                bridge,
            )?;
        }
        let pod = Hop::new(name, format!("pod {dst}"), "arrives")
            .with_kind(HopKind::Delivery)
            .of_heddle();
        match &reply.pod {
            PodState::Interface(port) => {
                self.pass_peer_interface(name, &format!("port of {dst}"), HopKind::Delivery, port)?
            }
            PodState::NotLeased => self.pass(pod.clone().with_kind(HopKind::Vacancy).lost(
                format!("no {workload} of {name} has {dst}: it is not leased"),
                format!("heddle pods on {name} lists the addresses of its {workload}s"),
            ))?,
            PodState::LeaseOnly => self.pass(pod.clone().with_kind(HopKind::Vacancy).lost(
                format!(
                    "no {workload} of {name} has {dst}: its lease remains from a deleted {workload}"
                ),
                format!("heddle gc on {name}"),
            ))?,
        }
        self.require_response_route(name, src, reply)?;
        self.pass(pod)
    }

    /// Ends the trace if the peer `name` has no route back to `src`.
    fn require_response_route(&mut self, name: &str, src: IpAddr, reply: &PathReply) -> Step {
        let workload = self.workload();
        if reply.has_return_route {
            return Step::Continue(());
        }
        let hop = Hop::new(name, format!("route to {src}"), "").lost(
            format!("{name} has no route to the {workload}s of this node, so responses are lost"),
            format!("heddle status on {name}: a running daemon restores the route"),
        );
        self.pass(hop)
    }

    /// Appends the hop for an interface on the peer `name`. The packet is lost if the interface
    /// cannot pass frames.
    fn pass_peer_interface(
        &mut self,
        name: &str,
        object: &str,
        kind: HopKind,
        interface: &InterfaceState,
    ) -> Step {
        let hop = Hop {
            kind,
            mtu: Some(interface.mtu),
            ..Hop::new(name, object, "").with_ours(interface.is_ours)
        };
        let reason = if !interface.is_up {
            "it is down"
        } else if !interface.has_carrier {
            "it has no carrier: its other end is down"
        } else if !interface.is_forwarding {
            "it is not in the forwarding state as a port of the bridge"
        } else {
            return self.pass(hop);
        };
        self.pass(hop.lost(reason, format!("ip link show on {name}")))
    }
}

/// Both nodes' overlay addresses in `dst`'s family.
fn overlay_addresses(status: &Status, peer: &Peer, dst: IpAddr) -> Option<AddressPair> {
    Some(AddressPair {
        local: overlay_address(&status.pod_cidrs, IpFamily::of(dst))?,
        remote: overlay_address(&peer.pod_cidrs, IpFamily::of(dst))?,
    })
}

/// The peer's endpoint, and this node's endpoint of the same family.
fn underlay_addresses(status: &Status, peer: &Peer) -> Option<AddressPair> {
    let remote = peer.endpoint?;
    let local = status
        .endpoints
        .iter()
        .copied()
        .find(|own| own.is_ipv4() == remote.is_ipv4())?;
    Some(AddressPair { local, remote })
}
